//! The state of a cluster's worker (spec: recipes, section 3.14), as the console and the shell show
//! it.

/// How a record in `backoff` restricts the workers with its id.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Restriction {
    /// The workers receive no more tasks.
    BackedOff,
    /// The workers receive one more task as a trial.
    Probation,
}

impl Restriction {
    /// Returns the restriction of a record with this `stage` and `until_millis`, if any. The times
    /// are in milliseconds since the Unix epoch.
    pub fn from_record(stage: Option<&str>, until_millis: u64, now_millis: u64) -> Option<Self> {
        match stage {
            Some("backed_off") => Some(Restriction::BackedOff),
            Some("probation") => Some(Restriction::Probation),
            // A stored record may lack the stage.
            None if until_millis > now_millis => Some(Restriction::BackedOff),
            _ => None,
        }
    }
}

/// Names the state of a worker. The console's API returns these names.
pub fn state(
    is_drained: bool,
    restriction: Option<Restriction>,
    is_starting: bool,
) -> &'static str {
    match restriction {
        _ if is_drained => "drained",
        Some(Restriction::BackedOff) => "backed off",
        Some(Restriction::Probation) => "on probation",
        None if is_starting => "starting",
        None => "live",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stage_outranks_the_clock() {
        let now = 5;
        for (stage, until, expected) in [
            (Some("backed_off"), 4, "backed off"),
            (Some("probation"), 6, "on probation"),
            (Some("recovered"), 6, "live"),
            (None, 6, "backed off"),
            (None, 5, "live"),
        ] {
            let restriction = Restriction::from_record(stage, until, now);
            assert_eq!(state(false, restriction, false), expected, "{stage:?}");
        }
    }
}
