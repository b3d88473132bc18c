//! A point in the history of an ensemble, as the command line specifies it.

use std::{fmt, num::ParseIntError, str::FromStr};

use jiff::{Timestamp, ZonedDateTime, civil};
use quorate_proto::{TxnHeader, Zxid, duration};

/// A point in the history of an ensemble.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Moment {
    Zxid(Zxid),
    /// A time on the leader's clock.
    Time(Timestamp),
}

impl Moment {
    /// Parses a zxid, a timestamp, a local date and time, a time of today, or a duration before
    /// `now`.
    fn parse(text: &str, now: &ZonedDateTime) -> Result<Moment, String> {
        if let Ok(zxid) = parse_zxid(text) {
            return Ok(Moment::Zxid(zxid));
        }
        let local = |time: civil::DateTime| time.to_zoned_datetime(now.time_zone().clone());
        let time = if let Ok(time) = text.parse::<Timestamp>() {
            Ok(time)
        } else if let Ok(time) = text.parse() {
            local(time).map(|time| time.timestamp())
        } else if let Ok(time) = text.parse() {
            local(now.date().to_datetime(time)).map(|time| time.timestamp())
        } else if let Some(ago) = duration::signed(text) {
            now.timestamp().checked_add(ago)
        } else {
            return Err(
                "expected a zxid such as 0x100000a42, or a time such as 14:05, \
                 '2026-03-01 14:05:30', 2026-03-01T13:05:30Z or '10m ago'"
                    .to_owned(),
            );
        };
        match time.map_err(|error| error.to_string())? {
            time if time > now.timestamp() => Err(format!(
                "that is in the future: the local time is {}",
                now.strftime("%F %T %Z")
            )),
            time => Ok(Moment::Time(time)),
        }
    }

    /// Returns true if the transaction took place before this moment.
    pub(crate) fn is_after(self, txn: &TxnHeader) -> bool {
        match self {
            Moment::Zxid(zxid) => txn.zxid < zxid,
            Moment::Time(time) => txn.time < time.as_millisecond(),
        }
    }

    /// Returns true if the transaction took place after this moment.
    pub(crate) fn is_before(self, txn: &TxnHeader) -> bool {
        match self {
            Moment::Zxid(zxid) => txn.zxid > zxid,
            Moment::Time(time) => txn.time > time.as_millisecond(),
        }
    }
}

impl FromStr for Moment {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        Moment::parse(text, &ZonedDateTime::now())
    }
}

impl fmt::Display for Moment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Moment::Zxid(zxid) => write!(f, "{zxid:#x}"),
            Moment::Time(time) => write!(f, "{time}"),
        }
    }
}

/// Parses a zxid: decimal, or hexadecimal with `0x`.
pub(crate) fn parse_zxid(text: &str) -> Result<Zxid, ParseIntError> {
    let number = match text.strip_prefix("0x") {
        Some(digits) => i64::from_str_radix(digits, 16),
        None => text.parse(),
    };
    number.map(Zxid)
}

#[cfg(test)]
mod tests {
    use jiff::tz::{TimeZone, offset};

    use super::*;

    #[test]
    fn moment_is_a_zxid_or_a_time_in_the_past() {
        let now: Timestamp = "2026-03-01T13:30:00Z".parse().unwrap();
        let now = now.to_zoned_datetime(TimeZone::fixed(offset(1)));
        let parse = |text| Moment::parse(text, &now).map(|moment| moment.to_string());
        for (text, moment) in [
            ("1405", "0x57d"),
            ("0x100000a42", "0x100000a42"),
            ("14:05", "2026-03-01T13:05:00Z"),
            ("14:05:30.25", "2026-03-01T13:05:30.25Z"),
            ("2026-02-28 23:50", "2026-02-28T22:50:00Z"),
            ("2026-03-01T13:05:30.001Z", "2026-03-01T13:05:30.001Z"),
            ("10m ago", "2026-03-01T13:20:00Z"),
            ("1d ago", "2026-02-28T13:30:00Z"),
        ] {
            assert_eq!(parse(text).as_deref(), Ok(moment), "{text}");
        }
        for (text, error) in [("14:31", "future"), ("10m", "future"), ("noon", "expected")] {
            assert!(parse(text).unwrap_err().contains(error), "{text}");
        }
    }
}
