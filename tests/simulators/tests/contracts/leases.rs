//! The time that a lease has left when `obtain` returns, after a stall at any instant of the call.

use std::time::{Duration, SystemTime};

use quorate_recipes::Lease;
use quorate_simulation::executor::lock;
use quorate_simulation::world::Host;
use quorate_simulators::recipe_simulator::script::{configure, pause_connections, run_script};
use tokio::time::sleep;

use super::PATH;

const SECOND: Duration = Duration::from_secs(1);

fn server_time(host: &Host) -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_millis(lock(&host.world.ensemble).time_of_day())
}

#[test]
fn obtained_lease_has_its_time_left_and_little_more() {
    for seed in 0..300 {
        let times = run_script(seed, (), async |host| {
            configure(host, |profile| (profile.delay, profile.lag) = ((5, 5), 0));
            let client = host.lasting_client();
            client.connected().await?;
            let lease = Lease::new(&client, PATH, "holder");
            let time = SECOND * fastrand::u32(2..20);
            let stall = async {
                sleep(Duration::from_millis(fastrand::u64(..150))).await;
                pause_connections(host, fastrand::u64(..15_000));
            };
            let obtain = async { lease.obtain(time).await.map(|()| server_time(host)) };
            let (returned, ()) = tokio::join!(biased; obtain, stall);
            // The stored text shows the end even if it has passed.
            let record = format!("{PATH}/lease_holder");
            let record = host.truth(|tree| Some(tree.get(&record)?.data()?.to_vec()));
            let record: serde_json::Value = serde_json::from_slice(&record.unwrap()).unwrap();
            let end = format!("{}Z", record["end"].as_str().unwrap());
            let end = SystemTime::try_from(end.parse::<jiff::Timestamp>().unwrap()).unwrap();
            Ok((time, end.duration_since(returned?).unwrap_or_default()))
        });
        let (time, left) = times.unwrap();
        // The end is rounded up, and a repeated write adds a second.
        let allowed = time - SECOND..=time + 2 * SECOND;
        assert!(allowed.contains(&left), "seed {seed}: {left:?} of {time:?}");
    }
}
