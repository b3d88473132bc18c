//! The syntax of durations in options and settings. Not a stable API.

use std::time::Duration;

use jiff::{SignedDuration, Span, SpanRelativeTo};

use crate::java::numbers::integer;

/// Parses a duration in which a bare number counts milliseconds.
pub fn millis(text: &str) -> Result<Duration, String> {
    parse(text, 1)
}

/// Parses a duration in which a bare number counts seconds, and may have a fraction.
pub fn seconds(text: &str) -> Result<Duration, String> {
    // Scripts compute numbers such as `.5` and `1e-05`, which are not valid in front of other units.
    match text.trim_suffix('s').parse() {
        Ok(number) => Duration::try_from_secs_f64(number)
            .ok()
            // As in `parse`. The sum of a longer duration and the current time can overflow.
            .filter(|duration| *duration <= Duration::from_millis(u64::MAX))
            .ok_or_else(|| format!("duration {text} is negative or too long")),
        Err(_) => parse(text, 1000),
    }
}

/// Parses a duration in which a bare number counts hours.
pub fn hours(text: &str) -> Result<Duration, String> {
    parse(text, 3_600_000)
}

/// Parses a duration with units, which may be negative, as in `10m ago`. A day has 24 hours.
pub fn signed(text: &str) -> Option<SignedDuration> {
    let span: Span = text.replace(char::is_whitespace, " ").parse().ok()?;
    span.to_duration(SpanRelativeTo::days_are_24_hours()).ok()
}

/// Parses a duration of whole milliseconds. A bare number counts units of `unit_millis`.
fn parse(text: &str, unit_millis: u64) -> Result<Duration, String> {
    let text = text.trim();
    if let Ok(number) = integer::<u128>(text) {
        let millis = u64::try_from(number.saturating_mul(unit_millis.into()));
        let millis = millis.map_err(|_| format!("duration {text} is too long"))?;
        return Ok(Duration::from_millis(millis));
    }
    if text.starts_with('-') {
        return Err(format!("{text} must not be negative"));
    }
    // A comma would be read as a decimal point, which makes `1,000ms` one millisecond.
    let duration = signed(text).filter(|_| !text.contains(','));
    match duration.and_then(|duration| Duration::try_from(duration).ok()) {
        Some(duration) if duration.subsec_nanos().is_multiple_of(1_000_000) => Ok(duration),
        Some(_) => Err(format!("{text} is not a whole number of milliseconds")),
        None => Err(format!(
            "{text:?} is not a whole number, or a duration such as 500ms, 1.5s or 2m"
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn units_mean_the_same_in_every_option() {
        for (text, expected) in [
            ("500ms", 500),
            ("1.5s", 1500),
            ("+10 s", 10_000),
            ("010\u{a0}s", 10_000),
            ("2m", 120_000),
            ("2min", 120_000),
            ("1h 30m", 5_400_000),
            ("3d", 259_200_000),
        ] {
            for parse in [millis, seconds, hours] {
                assert_eq!(parse(text), Ok(Duration::from_millis(expected)), "{text}");
            }
        }
    }

    #[test]
    fn bare_number_has_the_unit_of_its_option() {
        assert_eq!(millis("9"), Ok(Duration::from_millis(9)));
        assert_eq!(hours("2"), Ok(Duration::from_secs(7200)));
        for text in ["0.5", ".5", "5e-1", ".50000000000000000000s"] {
            assert_eq!(seconds(text), Ok(Duration::from_millis(500)), "{text}");
        }
    }

    #[test]
    fn negative_ambiguous_and_oversized_durations_are_rejected() {
        let long = "99999999999999999999999";
        for text in [
            "", "s", "-1", "-1s", "1s ago", "1,000ms", "0.5ms", "1mo", "2M", "inf", "1e19", long,
        ] {
            for parse in [millis, seconds, hours] {
                assert!(parse(text).is_err(), "{text}");
            }
        }
        assert!(millis("2.000").is_err());
    }
}
