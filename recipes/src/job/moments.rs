//! How a host chooses the moment of its next run.
//!
//! Of the moments that pass without a run, only the latest is run. A moment that passed before this
//! host started is skipped if the last run is nearer to it than to the moment before. A moment that
//! arrives later always runs.

use std::time::{Duration, SystemTime};

use super::schedule::Schedule;

/// The moments from which a host chooses its next run.
#[derive(Clone, Copy)]
pub(super) enum Moments<'a> {
    At(SystemTime),
    Every(Series<'a>),
}

/// A schedule, and what a host knew when it started to wait for its next moment.
#[derive(Clone, Copy)]
pub(super) struct Series<'a> {
    pub(super) schedule: &'a Schedule,
    /// When the host began to follow this schedule.
    pub(super) started: SystemTime,
    /// The recorded run.
    pub(super) last: Option<SystemTime>,
    /// Without a recorded run, only the moments after this time count as missed.
    pub(super) waiting_since: SystemTime,
}

impl Moments<'_> {
    /// Returns the latest moment that was missed before `now`, or else the next one.
    pub(super) fn next(self, now: SystemTime) -> SystemTime {
        match self {
            Moments::At(moment) => moment,
            Moments::Every(series) => series
                .missed(now)
                .filter(|moment| !series.is_replaced(*moment))
                .unwrap_or_else(|| series.schedule.next_after(now)),
        }
    }
}

impl Series<'_> {
    /// Returns the latest moment if it is skipped because a run of another schedule stands for it.
    pub(super) fn skipped(self, now: SystemTime) -> Option<SystemTime> {
        self.missed(now).filter(|moment| self.is_replaced(*moment))
    }

    fn missed(self, now: SystemTime) -> Option<SystemTime> {
        let latest = self.schedule.latest(now);
        (self.last.unwrap_or(self.waiting_since) < latest).then_some(latest)
    }

    /// Returns whether the last run stands for a missed moment. Nothing that is stored tells a
    /// schedule that has moved by an hour from one that has moved back by 23.
    fn is_replaced(self, moment: SystemTime) -> bool {
        let is_near = |last| self.schedule.is_nearest(moment, last);
        moment <= self.started && self.last.is_some_and(is_near)
    }
}

/// Returns the time from `now` until `moment`, or `None` if it is due. Znode timestamps have
/// millisecond resolution, so less than a millisecond counts as due.
pub(super) fn time_until(moment: SystemTime, now: SystemTime) -> Option<Duration> {
    let left = moment.duration_since(now).ok()?;
    (left >= Duration::from_millis(1)).then_some(left)
}

#[cfg(test)]
mod tests {
    use std::time::UNIX_EPOCH;

    use super::*;

    #[test]
    fn moment_is_due_at_millisecond_resolution() {
        let moment = UNIX_EPOCH + Duration::from_nanos(2_000_999_999);
        let at = |millis| UNIX_EPOCH + Duration::from_millis(millis);
        assert_eq!(time_until(moment, at(2000)), None);
        assert_eq!(time_until(moment, at(9000)), None);
        let left = time_until(moment, at(1000)).unwrap();
        assert_eq!(left.as_millis(), 1000);
    }

    #[test]
    fn moved_daily_job_skips_only_a_past_time_that_is_near_its_last_run() {
        // Hours since the start of the day of the last run.
        let at = |hour: u64| UNIX_EPOCH + Duration::from_hours(2400 + hour);
        for (case, last, hour, started, now, expected) in [
            ("later, deployed at noon", 2, 3, 12, 12, 27),
            ("later, deployed before the new time", 2, 4, 3, 5, 4),
            ("later, then down for a day", 2, 3, 36, 36, 27),
            ("earlier, deployed between both times", 3, 1, 26, 26, 25),
            ("by half a day", 2, 14, 15, 15, 14),
            ("unchanged", 2, 2, 12, 12, 26),
            ("unchanged, after an outage", 2, 2, 80, 80, 74),
        ] {
            let daily = Schedule::from(Duration::from_hours(24));
            for schedule in [
                daily.delayed_by(Duration::from_hours(hour)),
                Schedule::cron(&format!("0 {hour} * * *"), "UTC").unwrap(),
            ] {
                let series = Series {
                    schedule: &schedule,
                    started: at(started),
                    last: Some(at(last)),
                    waiting_since: at(started),
                };
                assert_eq!(Moments::Every(series).next(at(now)), at(expected), "{case}");
            }
        }
    }
}
