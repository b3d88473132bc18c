//! Deploys of a scheduled job: stops, interrupted runs and changed schedules.

use std::future::{pending, ready};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use parking_lot::Mutex;
use quorate_recipes::{Client, Job, JobRun, Schedule};
use quorate_testkit::relay::Relay;
use quorate_testkit::{soon, until};
use tokio::sync::Notify;
use tracing::Level;

use crate::logs::Log;
use crate::support::{connect, expire, one_client};

const PATH: &str = "/jobs/report";
const SHORT: Duration = Duration::from_millis(20);
const HOUR: Duration = Duration::from_hours(1);

async fn record(client: &Client) -> String {
    let (data, _) = client.get_data(&format!("{PATH}/last_run")).await.unwrap();
    String::from_utf8(data.into()).unwrap()
}

async fn is_unfinished(client: &Client) -> bool {
    record(client).await.ends_with("Z[run=unfinished]")
}

#[tokio::test]
async fn stop_lets_the_current_run_finish_and_starts_no_other() {
    let (_server, client) = one_client().await;
    let at_most_once = Job::new(&client, PATH);
    for job in [at_most_once.clone(), at_most_once.at_least_once()] {
        let (stop, runs) = (Notify::new(), Mutex::new(Vec::new()));
        let work = async |run: JobRun| {
            stop.notify_one();
            let next = run.moment() + 2 * SHORT;
            until("the next moment", async || SystemTime::now() > next).await;
            runs.lock().push(run.moment());
        };
        let stopped = job.every(SHORT, work).until(stop.notified());
        soon("the stop", stopped).await.unwrap();
        let last = job.last_run().await.unwrap().unwrap();
        assert_eq!(*runs.lock(), [last]);
        assert!(!is_unfinished(&client).await);
        assert!(job.hosts().await.unwrap().is_empty());
    }
}

#[tokio::test]
async fn stop_does_not_wait_for_another_host_or_a_missed_moment() {
    let (_server, client) = one_client().await;
    let job = Job::new(&client, PATH).at_least_once();
    job.run_at(UNIX_EPOCH, async |_| ()).await.unwrap();
    let never = async |_| -> () { panic!("a run has started") };
    job.every(HOUR, never).until(ready(())).await.unwrap();

    let other_host = async |_| {
        let queued = until("a waiter", async || job.hosts().await.unwrap().len() == 2);
        let stopped = job.every(HOUR, never).until(Box::pin(queued));
        stopped.await.unwrap();
    };
    let ran = soon("the stop", job.run_at(UNIX_EPOCH + HOUR, other_host)).await;
    assert_eq!(ran.unwrap(), Some(()));
    assert_eq!(job.last_run().await.unwrap(), Some(UNIX_EPOCH + HOUR));
}

#[tokio::test]
#[ignore = "slow"]
async fn stop_does_not_wait_out_an_outage() {
    let (server, _) = one_client().await;
    for at_least_once in [false, true] {
        let relay = Relay::to(server.address());
        let client = connect(relay.address(), Duration::from_secs(4)).await;
        let job = Job::new(&client, format!("{PATH}-{at_least_once}"));
        let job = if at_least_once {
            job.at_least_once()
        } else {
            job
        };
        let stop = Notify::new();
        let work = async |_| {
            relay.cut();
            stop.notify_one();
        };
        let stopped = job.every(SHORT, work).until(stop.notified());
        soon("the stop", stopped).await.unwrap();
    }
}

#[tokio::test]
async fn run_that_finishes_in_an_outage_is_marked_afterwards() {
    let (server, observer) = one_client().await;
    let relay = Relay::to(server.address());
    let client = connect(relay.address(), Duration::from_secs(40)).await;
    let log = Log::capture(Level::WARN);
    let job = Job::new(&client, PATH);
    let ran = soon("the run", job.run_at(UNIX_EPOCH, async |_| relay.cut())).await;
    assert_eq!(ran.unwrap(), Some(()));
    assert!(!log.text().contains("guard lost"), "{}", log.text());
    assert!(is_unfinished(&observer).await);
    relay.heal();
    until("the mark", async || !is_unfinished(&observer).await).await;
}

#[tokio::test]
async fn stop_records_its_run_across_a_reconnect() {
    let (server, observer) = one_client().await;
    let relay = Relay::to(server.address());
    let client = connect(relay.address(), Duration::from_secs(40)).await;
    let job = Job::new(&client, PATH);
    let stop = Notify::new();
    let work = async |_| {
        relay.interrupt();
        stop.notify_one();
    };
    let stopped = job.every(SHORT, work).until(stop.notified());
    soon("the stop", stopped).await.unwrap();
    client.close().await.unwrap();
    assert!(!is_unfinished(&observer).await);
}

#[tokio::test]
async fn interrupted_or_failed_run_is_logged_and_stays_marked() {
    let (_server, client) = one_client().await;
    let log = Log::capture(Level::WARN);
    let (job, started) = (Job::new(&client, PATH), Notify::new());
    let work = async |_| {
        started.notify_one();
        pending::<()>().await;
    };
    tokio::select! {
        error = job.every(SHORT, work) => panic!("{error}"),
        () = started.notified() => {}
    }
    assert!(log.text().contains("job run interrupted"), "{}", log.text());
    assert!(is_unfinished(&client).await);

    let warnings = || {
        log.text()
            .matches("the previous job run has failed")
            .count()
    };
    let last = job.last_run().await.unwrap().unwrap();
    for (number, output, warned) in [(1, Err("no disk"), 1), (2, Ok(()), 2), (3, Ok(()), 2)] {
        let ran = job.run_at(last + SHORT * number, async |_| output).await;
        assert_eq!(ran.unwrap(), Some(output));
        assert_eq!(is_unfinished(&client).await, output.is_err());
        assert_eq!(warnings(), warned);
    }
}

#[tokio::test]
async fn later_schedule_does_not_repeat_a_daily_run() {
    let (_server, client) = one_client().await;
    let log = Log::capture(Level::WARN);
    let job = Job::new(&client, PATH);
    let hours = UNIX_EPOCH.elapsed().unwrap().as_secs() / 3600;
    let last = UNIX_EPOCH + Duration::from_hours(hours - 10);
    job.run_at(last, async |_| ()).await.unwrap();

    let moved = Schedule::cron(&format!("0 {} * * *", (hours - 9) % 24), "UTC").unwrap();
    let skipped = until("the log", async || log.text().contains("job run skipped"));
    let stopped = job.every(moved, async |_| ()).until(skipped);
    stopped.await.unwrap();
    assert_eq!(job.last_run().await.unwrap(), Some(last));
}

#[tokio::test]
async fn job_that_runs_at_least_once_skips_no_moment_of_a_new_schedule() {
    let (_server, client) = one_client().await;
    let (job, ran) = (Job::new(&client, PATH).at_least_once(), Notify::new());
    let hours = UNIX_EPOCH.elapsed().unwrap().as_secs() / 3600;
    let last = UNIX_EPOCH + Duration::from_hours(hours - 10);
    job.run_at(last, async |_| ()).await.unwrap();

    let moved = Schedule::cron(&format!("0 {} * * *", (hours - 9) % 24), "UTC").unwrap();
    let runs = job.every(moved, async |_| ran.notify_one());
    soon("a run", runs.until(ran.notified())).await.unwrap();
    assert_eq!(job.last_run().await.unwrap(), Some(last + HOUR));
}

#[tokio::test]
async fn cron_job_runs_at_its_seconds() {
    let (_server, client) = one_client().await;
    let schedule = Schedule::cron("* * * * * *", "Asia/Kathmandu").unwrap();
    let job = Job::new(&client, PATH).offset(SHORT);
    let (sender, mut moments) = tokio::sync::mpsc::unbounded_channel();
    let mut first = None;
    let runs = job.every_mut(schedule, async move |run| sender.send(run.moment()));
    let stopped = runs.until(async { first = moments.recv().await });
    soon("a run", stopped).await.unwrap();
    let since_epoch = first.unwrap().duration_since(UNIX_EPOCH).unwrap();
    assert_eq!(since_epoch.subsec_nanos(), SHORT.subsec_nanos());
}

#[tokio::test]
async fn interrupted_first_run_is_repeated_by_a_later_host() {
    let (_server, client) = one_client().await;
    let (job, started) = (Job::new(&client, PATH).at_least_once(), Notify::new());
    let work = async |_| {
        started.notify_one();
        pending::<()>().await;
    };
    tokio::select! {
        ran = job.run_at(UNIX_EPOCH, work) => panic!("{ran:?}"),
        () = started.notified() => {}
    }
    let runs = job.every(10_000 * HOUR, async |_| started.notify_one());
    soon("a run", runs.until(started.notified())).await.unwrap();
    assert!(job.last_run().await.unwrap().is_some());
}

#[tokio::test]
async fn waiting_job_outlasts_an_expiry_and_ends_with_its_client() {
    let (server, relay, client) = crate::support::relayed().await;
    let job = Job::new(&client, PATH);
    let closing = async {
        let reads =
            |it: &quorate_testkit::relay::Traffic| it.answers(quorate_proto::OpCode::GetData);
        relay.until(|traffic| reads(traffic) > 0).await;
        client.sync("/").await.unwrap();
        expire(&server, client.session().unwrap()).await;
        until("the next session", async || client.sync("/").await.is_ok()).await;
        job.hosts().await.unwrap();
        assert_eq!(client.exists(PATH).await.unwrap(), None);
        client.close().await.unwrap();
    };
    let runs = soon("the end", job.every(10_000 * HOUR, async |_| ()));
    let (error, ()) = tokio::join!(runs, closing);
    assert!(error.to_string().contains("closed"), "{error}");
}
