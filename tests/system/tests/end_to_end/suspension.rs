//! A client machine that was suspended: its timers stopped, but the servers' clocks kept running.

use std::pin::pin;
use std::time::Duration;

use futures::FutureExt;
use quorate_client::simulation::pretend_suspension;
use quorate_recipes::{Client, Lock, LostReason};
use quorate_server::Ensemble;
use quorate_testkit::relay::Relay;
use tokio::runtime::{Builder, Runtime};
use tokio::time::{Instant, pause};

const SESSION: Duration = Duration::from_secs(30);

#[test]
fn lock_loss_is_reported_soon_after_resume_from_suspend() {
    let servers = Runtime::new().unwrap();
    let ensemble = servers.block_on(Ensemble::start(1)).unwrap();
    let relay = Relay::to(ensemble.connect_string());
    let machine = Builder::new_current_thread().enable_all().build().unwrap();
    machine.block_on(async {
        let client = Client::builder().session_timeout(SESSION);
        let client = client.connect(relay.address()).await.unwrap();
        let guard = Lock::new(&client, "/lock").acquire().await.unwrap();
        let mut lost = pin!(guard.lost());
        assert!((&mut lost).now_or_never().is_none());
        // The network comes back later than the machine, so only timers can detect the loss.
        relay.cut();
        pause();
        let woken = Instant::now();
        pretend_suspension(Duration::from_secs(3600));
        assert_eq!(lost.await, LostReason::Unconfirmed);
        let late = woken.elapsed();
        assert!(late <= SESSION / 10 + Duration::from_millis(10), "{late:?}");
    });
}
