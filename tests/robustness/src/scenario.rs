//! The choice between the two kinds of plan.

use std::fmt;
use std::path::Path;

use super::check::Violation;
use super::operator::{self, OperatorPlan};
use super::plan::Plan;
use super::run;

/// A plan of either kind.
#[derive(Debug)]
pub enum Scenario {
    /// Overlapping faults.
    Faults(Plan),
    /// Operator actions and mistakes, overlapping with faults.
    Operator(OperatorPlan),
}

impl Scenario {
    /// Runs the plan, and returns a summary or the violations.
    pub(super) fn run(&self, server: &Path) -> Result<String, Vec<Violation>> {
        match self {
            Scenario::Faults(plan) => run::run(plan, server),
            Scenario::Operator(plan) => operator::run(plan, server),
        }
    }
}

impl fmt::Display for Scenario {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Scenario::Faults(plan) => plan.fmt(f),
            Scenario::Operator(plan) => plan.fmt(f),
        }
    }
}
