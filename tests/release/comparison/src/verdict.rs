//! Decides whether the new build is worse in a row.

use crate::events::max;
use crate::outcomes::{Measurement, Outcome};
use crate::programs::Program;

/// The number of rounds in which a row must be worse. If an outcome is a coin toss for both builds,
/// the chance of a false report is one in 4 to the power of this number.
pub(crate) const ROUNDS: usize = 5;

/// One outcome of one program in one trial, with a value per round for each build.
pub(crate) struct Row {
    pub(crate) program: Program,
    pub(crate) outcome: Outcome,
    pub(crate) base: Vec<f64>,
    pub(crate) new: Vec<f64>,
}

impl Row {
    /// Returns whether even the best value of the new build is worse than the worst of the base, by
    /// more than the outcome's tolerance. Once this is false, no further round can make it true.
    pub(crate) fn is_worse(&self) -> bool {
        let tolerated = self.outcome.tolerated(max(&self.base));
        self.new.iter().all(|value| *value > tolerated)
    }
}

/// The rows of one trial.
#[derive(Default)]
pub(crate) struct Rows(Vec<Row>);

impl Rows {
    /// Adds the measurements of a round, which are in the same order in every run of the trial.
    pub(crate) fn add_round(&mut self, base: &[Measurement], new: &[Measurement]) {
        if self.0.is_empty() {
            self.0.extend(base.iter().map(|measurement| Row {
                program: measurement.program,
                outcome: measurement.outcome,
                base: Vec::new(),
                new: Vec::new(),
            }));
        }
        for (index, row) in self.0.iter_mut().enumerate() {
            row.base.push(base[index].value);
            row.new.push(new[index].value);
        }
    }

    pub(crate) fn rounds(&self) -> usize {
        self.0.first().map_or(0, |row| row.base.len())
    }

    /// Returns whether the trial needs no further round.
    pub(crate) fn is_decided(&self) -> bool {
        match self.rounds() {
            0 => false,
            ROUNDS.. => true,
            _ => !self.0.iter().any(Row::is_worse),
        }
    }

    pub(crate) fn all(&self) -> &[Row] {
        &self.0
    }

    /// Returns the rows that were worse in all of the required rounds.
    pub(crate) fn worse(&self) -> impl Iterator<Item = &Row> {
        let is_confirmed = |row: &&Row| row.base.len() >= ROUNDS && row.is_worse();
        self.0.iter().filter(is_confirmed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the rows after these rounds, each of which has a value of the base and a new one.
    fn rows(outcome: Outcome, rounds: &[(f64, f64)]) -> Rows {
        let measurement = |value| Measurement {
            program: Program::Lock,
            outcome,
            value,
        };
        let mut rows = Rows::default();
        for &(base, new) in rounds {
            rows.add_round(&[measurement(base)], &[measurement(new)]);
        }
        rows
    }

    #[test]
    fn difference_is_reported_only_after_all_rounds() {
        for rounds in 0..=ROUNDS {
            let rows = rows(Outcome::FailedCalls, &vec![(0.0, 5.0); rounds]);
            assert_eq!(rows.is_decided(), rounds == ROUNDS);
            assert_eq!(rows.worse().count(), usize::from(rounds == ROUNDS));
        }
    }

    #[test]
    fn improvement_or_tolerated_difference_needs_one_round() {
        for round in [(5.0, 0.0), (0.0, 2.0), (10.0, 14.0)] {
            let rows = rows(Outcome::FailedCalls, &[round]);
            assert!(rows.is_decided());
            assert_eq!(rows.worse().count(), 0);
        }
    }

    #[test]
    fn ranges_that_overlap_are_noise_even_if_each_round_is_worse() {
        let rows = rows(Outcome::FailedCalls, &[(0.0, 5.0), (5.0, 10.0)]);
        assert!(rows.is_decided());
        assert_eq!(rows.worse().count(), 0);
    }

    #[test]
    fn safety_has_no_tolerance() {
        for outcome in [Outcome::Overlaps, Outcome::MissingZnodes] {
            assert_eq!(rows(outcome, &[(0.0, 1.0); ROUNDS]).worse().count(), 1);
        }
    }
}
