//! The deadline of a session counts the time for which the machine was suspended.

use std::time::Duration;

use quorate_client::simulation::pretend_suspension;
use tokio::time::Instant;

use super::{advance, configure, simulate};

#[test]
fn lease_counts_a_suspension_during_the_handshake() {
    let suspension = Duration::from_secs(5);
    let lost = lease_after(Duration::ZERO) - lease_after(suspension);
    // The client also compares two real clocks, whose readings differ slightly.
    assert!(lost.abs_diff(suspension).as_millis() < 100, "{lost:?}");
}

/// Suspends the machine while the response to a handshake is in flight, and returns the time that
/// is left until the deadline of the new session.
fn lease_after(suspension: Duration) -> Duration {
    simulate(async move |host| {
        configure(host, |profile| profile.latency.client = 50);
        let client = host.client();
        // The connection takes one round trip, and the handshake another.
        advance(175).await;
        assert!(client.session().is_none());
        pretend_suspension(suspension);
        client.connected().await?;
        Ok(client.session_deadline().unwrap() - Instant::now())
    })
    .unwrap()
}
