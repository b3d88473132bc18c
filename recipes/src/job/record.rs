//! The record of a job's last run.

use std::time::{Duration, SystemTime};

use jiff::Timestamp;

/// Follows the moment until the run has succeeded. Release 0.11 ignores such an annotation (RFC 9557).
const UNFINISHED: &str = "[run=unfinished]";
/// The tolerated clock skew between leaders. A recorded run further in the future than this was
/// made with a wrong clock, and is ignored.
const CLOCK_TOLERANCE: Duration = Duration::from_secs(60);

/// The data of the znode `last_run`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Record {
    pub(super) moment: SystemTime,
    /// `false` if the run is in progress, has failed or was interrupted.
    pub(super) is_finished: bool,
}

impl Record {
    pub(super) fn decode(data: &[u8]) -> Option<Self> {
        let text = str::from_utf8(data).ok()?;
        Some(Record {
            moment: text.parse::<Timestamp>().ok()?.try_into().ok()?,
            is_finished: !text.ends_with(UNFINISHED),
        })
    }

    pub(super) fn encode(self) -> String {
        format_time(self.moment) + if self.is_finished { "" } else { UNFINISHED }
    }
}

pub(super) fn format_time(moment: SystemTime) -> String {
    let moment = Timestamp::try_from(moment).unwrap_or(Timestamp::MAX);
    moment.to_string()
}

/// Returns whether the job has run for `moment` or a later one, given the last run and the time.
pub(super) fn has_run_for(moment: SystemTime, last: Option<SystemTime>, now: SystemTime) -> bool {
    let is_credible = |last: SystemTime| {
        let ahead = last.duration_since(now).unwrap_or_default();
        ahead <= CLOCK_TOLERANCE
    };
    last.is_some_and(|last| last == moment || (last > moment && is_credible(last)))
}

#[cfg(test)]
mod tests {
    use std::time::UNIX_EPOCH;

    use super::*;

    #[test]
    fn run_recorded_far_in_the_future_is_ignored() {
        let at = |seconds| UNIX_EPOCH + Duration::from_secs(seconds);
        let now = at(10_000);
        for (last, over) in [
            (9_000, false),
            (9_500, true),
            (10_060, true),
            (10_061, false),
        ] {
            assert_eq!(has_run_for(at(9_500), Some(at(last)), now), over, "{last}");
        }
        assert!(has_run_for(at(20_000), Some(at(20_000)), now));
        assert!(!has_run_for(at(9_500), None, now));
    }

    #[test]
    fn record_round_trips() {
        let moment = UNIX_EPOCH + Duration::from_nanos(1_767_225_599_000_000_001);
        for is_finished in [false, true] {
            let record = Record {
                moment,
                is_finished,
            };
            assert_eq!(Record::decode(record.encode().as_bytes()), Some(record));
        }
    }
}
