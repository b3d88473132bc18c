//! The events that the programs print, and the figures that follow from them.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::UNIX_EPOCH;

/// A period in seconds since the Unix epoch.
pub(crate) type Window = Range<f64>;

/// A holder reports twice a second. A resource without a report for this long is not served.
pub(crate) const MAX_REPORT_GAP: f64 = 1.0;

/// Returns the time on the clock of the events.
pub(crate) fn now() -> f64 {
    UNIX_EPOCH.elapsed().unwrap().as_secs_f64()
}

/// The events of one program, oldest first.
pub(crate) struct Events(Vec<Event>);

struct Event {
    time: f64,
    kind: String,
    subject: String,
    /// The fencing token of a `held` event.
    detail: String,
}

impl Events {
    /// Reads the lines of the form `@ MICROSECONDS KIND SUBJECT [DETAIL]`.
    pub(crate) fn parse(logs: &[String]) -> Self {
        let lines = logs.iter().flat_map(|log| log.split_inclusive('\n'));
        // A process may still be writing its last line.
        let complete = lines.filter_map(|line| line.strip_suffix('\n'));
        let mut events: Vec<Event> = complete.filter_map(Event::parse).collect();
        events.sort_by(|a, b| a.time.total_cmp(&b.time));
        Events(events)
    }

    fn of(&self, kind: &str) -> impl Iterator<Item = &Event> {
        self.0.iter().filter(move |event| event.kind == kind)
    }

    /// Returns the distinct subjects of all events of a kind.
    pub(crate) fn subjects(&self, kind: &str) -> BTreeSet<&str> {
        self.of(kind).map(|event| &*event.subject).collect()
    }

    /// Returns the subject of each event of a kind in the window.
    pub(crate) fn within(&self, kind: &str, window: &Window) -> Vec<&str> {
        let events = self.of(kind).filter(|event| window.contains(&event.time));
        events.map(|event| &*event.subject).collect()
    }

    /// Like [`Events::within`], for a kind whose subjects are numbers.
    pub(crate) fn numbers(&self, kind: &str, window: &Window) -> Vec<f64> {
        let subjects = self.within(kind, window).into_iter();
        subjects.map(|number| number.parse().unwrap()).collect()
    }

    /// Returns the durations of the calls in the window. A failed call lasts until the program's next
    /// successful one, or a build that gives up early would look faster than one that waits.
    pub(crate) fn call_durations(&self, window: &Window) -> Vec<f64> {
        let mut durations = self.numbers("called", window);
        for failure in self.of("unanswered").filter(|it| window.contains(&it.time)) {
            let next = self.of("answered").find(|it| it.time > failure.time);
            let end = next.map_or(window.end, |it| it.time.min(window.end));
            durations.push(failure.subject.parse::<f64>().unwrap() + end - failure.time);
        }
        durations
    }

    /// Returns the longest time without an event of a kind, as the mean over its subjects.
    pub(crate) fn longest_gap(&self, kind: &str, window: &Window) -> f64 {
        let longest = |subject| max(&self.gaps(kind, subject, window));
        let gaps: Vec<f64> = self.subjects(kind).into_iter().map(longest).collect();
        mean(&gaps).unwrap_or(window.end - window.start)
    }

    /// Returns the percentage of the window in which a resource had no holder, as the mean over
    /// the resources.
    pub(crate) fn unheld_share(&self, window: &Window) -> f64 {
        let share = |resource| {
            let gaps = self.gaps("held", resource, window).into_iter();
            let unheld = gaps
                .filter(|gap| *gap > MAX_REPORT_GAP)
                .fold(0.0, |a, b| a + b);
            100.0 * unheld / (window.end - window.start)
        };
        let shares: Vec<f64> = self.subjects("held").into_iter().map(share).collect();
        mean(&shares).unwrap_or(100.0)
    }

    /// Returns the durations into which a subject's events divide the window.
    fn gaps(&self, kind: &str, subject: &str, window: &Window) -> Vec<f64> {
        let events = self.of(kind).filter(|event| event.subject == subject);
        let mut times = vec![window.start];
        times.extend(
            events
                .map(|event| event.time)
                .filter(|time| window.contains(time)),
        );
        times.push(window.end);
        times.windows(2).map(|pair| pair[1] - pair[0]).collect()
    }

    /// Counts the grants that reported holding a resource after another grant had begun.
    pub(crate) fn overlaps(&self) -> usize {
        let mut tokens: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
        let mut overlapping = BTreeSet::new();
        for event in self.of("held") {
            let tokens = tokens.entry(&event.subject).or_default();
            if !tokens.contains(&&*event.detail) {
                tokens.push(&event.detail);
            } else if tokens.last() != Some(&&*event.detail) {
                overlapping.insert((&event.subject, &event.detail));
            }
        }
        overlapping.len()
    }

    /// Counts the reports of a resource whose fencing token is lower than that of the previous one.
    pub(crate) fn stale_tokens(&self) -> usize {
        let mut latest = BTreeMap::new();
        let is_stale = |event: &&Event| {
            let token: u64 = event.detail.parse().unwrap();
            latest.insert(event.subject.clone(), token) > Some(token)
        };
        self.of("held").filter(is_stale).count()
    }

    /// Counts the events of a kind before which their subject had fewer than `count` events of the
    /// kind `cause`.
    pub(crate) fn premature(&self, kind: &str, cause: &str, count: usize) -> usize {
        let is_premature = |event: &&Event| {
            let precedes = |it: &&Event| it.subject == event.subject && it.time <= event.time;
            self.of(cause).filter(precedes).count() < count
        };
        self.of(kind).filter(is_premature).count()
    }
}

impl Event {
    fn parse(line: &str) -> Option<Self> {
        let mut words = line.strip_prefix("@ ")?.splitn(4, ' ');
        Some(Event {
            time: words.next()?.parse::<f64>().ok()? / 1e6,
            kind: words.next()?.to_owned(),
            subject: words.next()?.to_owned(),
            detail: words.next().unwrap_or_default().to_owned(),
        })
    }
}

/// Returns the mean, unless there are no values.
pub(crate) fn mean(values: &[f64]) -> Option<f64> {
    (!values.is_empty()).then(|| values.iter().sum::<f64>() / values.len() as f64)
}

/// Returns the largest value, or zero.
pub(crate) fn max(values: &[f64]) -> f64 {
    values.iter().copied().fold(0.0, f64::max)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the log of a process that holds `/lock` at these seconds.
    fn holder(token: u32, seconds: &[f64]) -> String {
        let line = |second: &f64| format!("@ {} held /lock {token}\n", second * 1e6);
        seconds.iter().map(line).collect()
    }

    #[test]
    fn holders_overlap_only_if_one_reports_after_its_successor() {
        let successor = holder(2, &[3.0, 5.0]);
        let in_turn = Events::parse(&[holder(1, &[1.0, 2.0]), successor.clone()]);
        assert_eq!(in_turn.overlaps(), 0);
        let overlapping = Events::parse(&[holder(1, &[1.0, 4.0]), successor]);
        assert_eq!(overlapping.overlaps(), 1);
    }

    #[test]
    fn token_is_stale_if_it_is_lower_than_its_predecessor() {
        let stale = |token| Events::parse(&[holder(9, &[1.0]), holder(token, &[2.0, 3.0])]);
        assert_eq!(stale(10).stale_tokens(), 0);
        assert_eq!(stale(8).stale_tokens(), 1);
    }

    #[test]
    fn event_is_premature_until_all_its_causes_have_happened() {
        let log = "@ 1 arrived 0\n@ 2 arrived 1\n@ 3 entered 0\n@ 4 arrived 0\n@ 5 entered 0\n";
        let events = Events::parse(&[log.to_owned()]);
        assert_eq!(events.premature("entered", "arrived", 2), 1);
    }

    #[test]
    fn gaps_extend_to_the_edges_of_the_window() {
        let events = Events::parse(&[holder(1, &[0.5, 1.0, 1.5, 2.0])]);
        assert_eq!(events.longest_gap("held", &(1.0..5.0)), 3.0);
        assert_eq!(events.unheld_share(&(1.0..5.0)), 75.0);
    }

    #[test]
    fn failed_call_lasts_until_the_next_successful_one() {
        let log = "@ 3000000 called 2\n@ 3000000 unanswered 2\n@ 7000000 answered 0.1\n";
        let events = Events::parse(&[log.to_owned()]);
        assert_eq!(max(&events.call_durations(&(0.0..9.0))), 6.0);
        assert_eq!(max(&events.call_durations(&(0.0..5.0))), 4.0);
    }

    #[test]
    fn silence_is_the_worst_outcome() {
        let events = Events::parse(&["Error: no server\n@ 2000000 held /lo".to_owned()]);
        assert_eq!(events.longest_gap("held", &(1.0..5.0)), 4.0);
        assert_eq!(events.unheld_share(&(1.0..5.0)), 100.0);
    }
}
