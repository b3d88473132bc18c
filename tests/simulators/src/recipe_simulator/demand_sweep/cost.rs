//! What a call or a participant costs the ensemble.

use std::fmt;

/// A measured cost, and the most that it may be.
#[derive(Debug, Clone, Copy)]
pub struct Cost {
    pub(super) unit: &'static str,
    pub(super) amount: f64,
    pub(super) limit: f64,
}

impl Cost {
    /// Returns whether the cost is within its limit.
    pub fn is_acceptable(&self) -> bool {
        self.amount <= self.limit
    }
}

impl fmt::Display for Cost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{:.1} {} (limit {:.1})",
            self.amount, self.unit, self.limit
        )
    }
}
