//! Simulated servers respond to the probe of a client that has only one address.

use std::assert_matches;
use std::rc::Rc;
use std::time::Duration;

use futures::future::LocalBoxFuture;
use quorate_client::simulation::World as _;
use quorate_server::admin::srvr::{field, mode};
use quorate_simulation::faults::{Component, Fault, Plan};
use quorate_simulation::world::Host;
use quorate_simulation::{Checked, Scenario, run_plan};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::sleep;

const SERVER: &str = "s0:2181";

#[test]
fn srvr_shows_a_write_that_waits_for_the_disks() {
    for replaces_watches in [false, true] {
        let mut rng = fastrand::Rng::with_seed(0);
        let mut plan = Plan::draw_with_session(&mut rng, 1, 30_000);
        plan.profile = plan.profile.calm();
        plan.profile.replaces_watches = replaces_watches;
        plan.faults = vec![(3_000, 6_000, Fault::Stall(Component::Disks))];
        plan.trouble = 9_000;
        let outcome = run_plan(plan, rng, Rc::new(StalledWrite), Box::new(()), false);
        assert!(outcome.violation.is_none(), "{outcome:?}");
    }
}

/// Probes a server during and after a stalled write.
struct StalledWrite;

impl Scenario for StalledWrite {
    fn slots(&self) -> usize {
        1
    }

    fn main(self: Rc<Self>, host: Host) -> LocalBoxFuture<'static, Checked> {
        Box::pin(async move {
            let client = host.builder().connect(SERVER).await.expect("a session");
            sleep(Duration::from_secs(3)).await;
            let write = client.set_data("/", "", None);
            sleep(Duration::from_secs(1)).await;
            let during = srvr(&host).await;
            write.await.expect("the stall ends");
            let after = srvr(&host).await;

            assert_matches!(mode(&during), Some("leader" | "follower"));
            assert_eq!(field(&during, "Outstanding:"), Some("1"));
            assert_eq!(field(&after, "Outstanding:"), Some("0"));
            assert_ne!(field(&during, "Zxid: 0x"), field(&after, "Zxid: 0x"));
            Ok(())
        })
    }
}

async fn srvr(host: &Host) -> String {
    let stream = host.connect(SERVER.to_owned()).await;
    let mut stream = stream.expect("the server is up");
    stream.write_all(b"srvr").await.expect("a connection");
    let mut response = String::new();
    stream.read_to_string(&mut response).await.expect("text");
    response
}
