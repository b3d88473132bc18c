//! A member of a double barrier that a round has counted enters, even after its deadline. Otherwise
//! it withdraws, and no round counts it.

use std::time::Duration;

use quorate_recipes::DoubleBarrier;
use quorate_simulation::faults::Latency;
use tokio::{join, try_join};

use super::{PATH, Server, advance, configure, connect, simulate};

const TIMEOUT: u64 = 3_000;
const ROUND_TRIP: u64 = 60;

#[test]
fn both_members_enter_or_neither_whenever_the_last_one_arrives() {
    let mut entries = Vec::new();
    for is_reused in [false, true] {
        for arrival in (TIMEOUT - 6 * ROUND_TRIP..TIMEOUT + 2 * ROUND_TRIP).step_by(15) {
            let [first, last] = who_enters(arrival, is_reused);
            assert_eq!(first, last, "after {arrival} ms; reused: {is_reused}");
            entries.push(first);
        }
    }
    assert!(entries.contains(&true) && entries.contains(&false));
}

/// Returns which of two members enter, if the last one starts `arrival` milliseconds after the first.
fn who_enters(arrival: u64, is_reused: bool) -> [bool; 2] {
    simulate(async move |host| {
        let first = DoubleBarrier::new(&connect(host, Server::Follower).await?, PATH, 2);
        let last = DoubleBarrier::new(&connect(host, Server::Leader).await?, PATH, 2);
        let step = async |barrier: &DoubleBarrier, step| {
            let entering = barrier.enter_timeout(step, Duration::from_millis(TIMEOUT));
            entering.await?.leave().await.map(drop)
        };
        if is_reused {
            try_join!(step(&first, 0), step(&last, 0))?;
        }
        let latency = Latency {
            client: ROUND_TRIP / 2,
            peer: 1,
            fsync: 2,
        };
        configure(host, |profile| profile.latency = latency);
        let (first, last) = join!(step(&first, 1), async {
            advance(arrival).await;
            step(&last, 1).await
        });
        Ok([first.is_ok(), last.is_ok()])
    })
    .unwrap()
}
