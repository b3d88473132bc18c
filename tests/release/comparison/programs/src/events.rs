//! Prints events as lines of the form `@ MICROSECONDS KIND SUBJECT [DETAIL]`.

use std::fmt::Display;
use std::pin::pin;
use std::time::{Duration, Instant, UNIX_EPOCH};

use quorate_recipes::{FencingToken, HoldState};
use tokio::time::{sleep, timeout};

/// The time between two events for one held resource or one call.
pub(crate) const REPORT_INTERVAL: Duration = Duration::from_millis(500);

/// Returns the microseconds since the Unix epoch, which all processes share.
pub(crate) fn now() -> u128 {
    UNIX_EPOCH.elapsed().unwrap_or_default().as_micros()
}

/// Prints an event that happens now.
pub(crate) fn report(kind: &str, subject: impl Display) {
    report_at(now(), kind, subject);
}

#[expect(clippy::print_stdout, reason = "the events are the program's output")]
fn report_at(time: u128, kind: &str, subject: impl Display) {
    println!("@ {time} {kind} {subject}");
}

/// Reports the duration of a call, and its error if it fails. A slow call also reports its duration
/// so far, or one that hangs would go unnoticed.
pub(crate) async fn timed<T, E: Display>(call: impl Future<Output = Result<T, E>>) -> Option<T> {
    let started = Instant::now();
    let mut call = pin!(call);
    loop {
        let result = timeout(REPORT_INTERVAL, &mut call).await;
        let seconds = started.elapsed().as_secs_f64();
        report("called", seconds);
        if let Ok(result) = result {
            report(
                if result.is_ok() {
                    "answered"
                } else {
                    "unanswered"
                },
                seconds,
            );
            return checked(result);
        }
    }
}

/// Reports the error of a call whose duration depends on other programs.
pub(crate) fn checked<T, E: Display>(result: Result<T, E>) -> Option<T> {
    result.inspect_err(|error| report("failed", error)).ok()
}

/// Reports regularly that this process holds `resource`, and returns when it has lost it.
pub(crate) async fn while_held(resource: &str, token: FencingToken, state: impl Fn() -> HoldState) {
    while report_holding(resource, token, &state) {
        sleep(REPORT_INTERVAL).await;
    }
}

/// Reports that this process holds `resource` or has lost it, and returns whether it holds it.
pub(crate) fn report_holding(
    resource: &str,
    token: FencingToken,
    state: impl Fn() -> HoldState,
) -> bool {
    // The time is read first, so a pause between the two steps cannot feign an overlap.
    let time = now();
    if state().is_lost() {
        report("lost", resource);
        return false;
    }
    report_at(time, "held", format_args!("{resource} {token}"));
    true
}
