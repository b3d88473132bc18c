//! Service shutdown.

use std::assert_matches;

use super::*;
use crate::error::ServerError;
use crate::pipeline::Phase;
use crate::runtime::start_applier;

/// A service's threads stop each other. The original cause is kept, whichever thread wins the race.
#[test]
fn shutdown_cause_is_preserved() {
    for _ in 0..100 {
        let service = lone_service();
        let applier = start_applier(&service).unwrap();
        service.stopped(Some(ServerError::Panicked));
        applier.join().unwrap();
        let phase = service.status.subscribe_phase();
        assert_matches!(*phase.borrow(), Phase::Stopped(Some(_)));
    }
}

/// The thread that truncates the log or installs a snapshot waits for the applier, and would hang.
#[test]
fn wait_until_applied_returns_after_the_applier_stops() {
    let service = lone_service();
    let applier = start_applier(&service).unwrap();
    service.stopped(None);
    applier.join().unwrap();
    let request = std::thread::spawn(move || service.apply_queue.wait_until_applied());
    wait_until("the end of the wait", || request.is_finished());
}
