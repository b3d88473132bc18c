//! Limits the rate of log lines about rejected writes.

/// Lets through one log line per second, so that clients cannot flood the log.
#[derive(Debug, Default)]
pub(super) struct LogLimit {
    /// The wall-clock time of the last line, in milliseconds.
    last: Option<i64>,
}

impl LogLimit {
    pub(super) fn allows(&mut self, now: i64) -> bool {
        let is_due = self.last.is_none_or(|last| last.abs_diff(now) >= 1000);
        if is_due {
            self.last = Some(now);
        }
        is_due
    }
}
