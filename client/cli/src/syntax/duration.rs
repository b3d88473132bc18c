//! The bounds of the durations in options.

use std::time::Duration;

use quorate_proto::duration;

/// Parses a session timeout into milliseconds.
pub(crate) fn millis(text: &str) -> Result<u32, String> {
    u32::try_from(duration::millis(text)?.as_millis())
        .ok()
        .filter(|millis| *millis > 0)
        .ok_or_else(|| format!("expected a timeout from 1 to {} ms", u32::MAX))
}

/// Parses the length of a phase of `bench`, which is at least `MIN_SECONDS` and at most an hour.
pub(crate) fn phase<const MIN_SECONDS: u64>(text: &str) -> Result<Duration, String> {
    let bounds = Duration::from_secs(MIN_SECONDS)..=Duration::from_secs(3600);
    Some(duration::seconds(text)?)
        .filter(|length| bounds.contains(length))
        .ok_or_else(|| format!("expected a duration from {MIN_SECONDS}s to 1h"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_bounded() {
        assert_eq!(millis("1.5s"), Ok(1500));
        assert!(millis("0").is_err() && millis("4294968s").is_err());
        assert_eq!(phase::<1>("1h"), Ok(Duration::from_secs(3600)));
        assert!(phase::<1>("999ms").is_err() && phase::<0>("3601").is_err());
    }
}
