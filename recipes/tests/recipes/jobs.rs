//! Scheduled jobs.

use std::assert_matches;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use futures::FutureExt;
use futures::future::join_all;
use parking_lot::Mutex;
use quorate_recipes::CreateMode::Persistent;
use quorate_recipes::client::{Acl, OPEN_ACL, Perms};
use quorate_recipes::{Client, Error, FencingToken, HoldState, Job, JobRun};
use quorate_testkit::{soon, spawn, spawn_with, until};
use tokio::sync::mpsc;

use crate::support::{
    LONG, OPERATIONS, dropped_at_every_await, expire, nothing_left, one_client, relayed, server,
    set_acl, two_clients, with_every_fault,
};

const PATH: &str = "/jobs/report";

/// Returns a moment in the distant past.
fn moment(number: u64) -> SystemTime {
    UNIX_EPOCH + Duration::from_secs(number)
}

fn job(client: &Client) -> Job {
    Job::new(client, PATH)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn job_runs_on_one_host_per_moment() {
    const HOSTS: usize = 8;
    const MOMENTS: u64 = 10;
    let server = server().await;
    for job in [Job::clone, |job: &Job| job.clone().at_least_once()] {
        let runs = Arc::new(Mutex::new(Vec::<(SystemTime, FencingToken)>::new()));
        let mut hosts = Vec::new();
        for _ in 0..HOSTS {
            let (client, runs) = (server.client(LONG).await, Arc::clone(&runs));
            let job = job(&self::job(&client));
            hosts.push(spawn(async move {
                let mut done = 0;
                for number in 1..=MOMENTS {
                    let work = async |run: JobRun| {
                        runs.lock().push((run.moment(), run.fencing_token()));
                    };
                    let run = job.run_at(moment(number), work).await.unwrap();
                    done += usize::from(run.is_some());
                }
                done
            }));
        }
        let done = soon("all moments", join_all(hosts)).await;
        let done: usize = done.into_iter().map(Result::unwrap).sum();
        let runs = runs.lock().clone();
        assert_eq!(done, runs.len());
        // A host that is late skips moments before the latest run.
        assert!(runs.is_sorted_by(|a, b| a.0 < b.0 && a.1 < b.1), "{runs:?}");
        assert_eq!(runs.last().unwrap().0, moment(MOMENTS));
        let client = server.client(LONG).await;
        assert_eq!(
            self::job(&client).last_run().await.unwrap(),
            Some(moment(MOMENTS))
        );
        client
            .delete(&format!("{PATH}/last_run"), None)
            .await
            .unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn job_reruns_after_a_crash_only_if_at_least_once() {
    let (server, client) = one_client().await;
    for again in [false, true] {
        let dying = server.client(LONG).await;
        let [first, second] = [&dying, &client].map(|client| {
            let job = job(client);
            if again { job.at_least_once() } else { job }
        });
        let now = moment(1 + u64::from(again));
        let tokens = Arc::new(Mutex::new(Vec::new()));
        let running = spawn_with!(
            tokens,
            first
                .run_at(now, async |run| {
                    tokens.lock().push(run.fencing_token());
                    std::future::pending::<()>().await;
                })
                .await
        );
        until("a run", async || tokens.lock().len() == 1).await;
        let next = spawn_with!(
            tokens,
            second
                .run_at(now, async |run| tokens.lock().push(run.fencing_token()))
                .await
        );
        if again {
            until("an heir", async || {
                job(&client).hosts().await.unwrap().len() == 2
            })
            .await;
            assert!(!next.is_finished());
        }
        expire(&server, dying.detach().await.unwrap()).await;
        let next = soon("the other host", next).await.unwrap().unwrap();
        assert_eq!(next.is_some(), again);
        let lost = soon("the end of the first", running).await.unwrap();
        assert!(lost.unwrap_err().is_session_over());
        let tokens = tokens.lock().clone();
        assert_eq!(tokens.len(), 1 + usize::from(again));
        assert!(tokens.is_sorted_by(|a, b| a < b), "{tokens:?}");
        assert_eq!(job(&client).last_run().await.unwrap(), Some(now));
    }
}

/// Each moment runs at most once, across hosts and session expiries.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn job_survives_session_expiry() {
    const INTERVAL: Duration = Duration::from_millis(100);
    let (server, one, other) = two_clients().await;
    let runs = Arc::new(Mutex::new(Vec::new()));
    let hosts = [&one, &other].map(|client| {
        let (job, runs) = (job(client), Arc::clone(&runs));
        spawn(async move {
            job.every(INTERVAL, async |run| runs.lock().push(run.moment()))
                .await
        })
    });
    for client in [&one, &other, &one] {
        let before = runs.lock().len();
        until("some runs", async || runs.lock().len() > before + 3).await;
        expire(&server, client.session().unwrap()).await;
    }
    one.close().await.unwrap();
    let before = runs.lock().len();
    until("runs of the other", async || runs.lock().len() > before + 3).await;
    other.close().await.unwrap();
    for host in hosts {
        let ended = soon("the end of a host", host).await.unwrap();
        assert!(ended.is_session_over(), "{ended}");
    }
    let runs = runs.lock();
    assert!(runs.is_sorted_by(|a, b| a < b), "{runs:?}");
    let millis = |time: &SystemTime| time.duration_since(UNIX_EPOCH).unwrap().as_millis();
    assert!(runs.iter().all(|run| millis(run) % 100 == 0), "{runs:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn job_catches_up_on_a_missed_moment() {
    const YEAR: Duration = Duration::from_secs(365 * 24 * 3600);
    let (_server, client) = one_client().await;
    let path = format!("{PATH}/last_run");
    client.create("/jobs", "", Persistent).await.unwrap();
    client.create(PATH, "", Persistent).await.unwrap();
    client
        .create(&path, "2001-01-01T00:00:00Z", Persistent)
        .await
        .unwrap();
    let runs = Arc::new(AtomicUsize::new(0));
    let (job, counted) = (job(&client), Arc::clone(&runs));
    let running = spawn_with!(job, {
        let count = async |_| {
            counted.fetch_add(1, Ordering::Relaxed);
        };
        job.every(YEAR, count).await
    });
    until("a run", async || runs.load(Ordering::Relaxed) == 1).await;
    nothing_left(&client).await;
    let last = job.last_run().await.unwrap().unwrap();
    assert!(last <= SystemTime::now() && SystemTime::now() < last + YEAR);
    running.abort();
    // An invalid timestamp is an error that names the znode.
    client.set_data(&path, "midnight", None).await.unwrap();
    let refused = job.run_at(SystemTime::now(), async |_| ()).await;
    assert_matches!(&refused, Err(Error::Mismatch { path: found, .. }) if *found == path);
}

#[tokio::test(flavor = "multi_thread")]
async fn job_skips_the_moments_that_pass_during_the_run_of_another_host() {
    const INTERVAL: Duration = Duration::from_millis(20);
    let (_server, one, other) = two_clients().await;
    for job in [job, |client: &Client| {
        Job::new(client, "/again").at_least_once()
    }] {
        let (first, second) = (job(&one), job(&other));
        let (runs, mut started) = mpsc::unbounded_channel();
        let long_run = async |_| {
            let (second, runs) = (second.clone(), runs.clone());
            let host = spawn(async move {
                second
                    .every(INTERVAL, async |run| runs.send(run.moment()).unwrap())
                    .await
            });
            until("a waiting host", async || {
                first.hosts().await.unwrap().len() == 2
            })
            .await;
            other.sync("/").await.unwrap();
            let (queued, now) = (first.hosts().await.unwrap()[1].since, SystemTime::now());
            until("later moments", async || {
                SystemTime::now() > now + INTERVAL * 10
            })
            .await;
            (host, queued)
        };
        let (host, queued) = *first
            .run_at(moment(1), |run| long_run(run).map(Box::new))
            .await
            .unwrap()
            .unwrap();
        assert!(soon("the next run", started.recv()).await.unwrap() > queued + INTERVAL);
        host.abort();
        host.await.unwrap_err();
    }
}

/// A machine without a clock battery may boot with any date.
#[tokio::test(flavor = "multi_thread")]
async fn job_ignores_a_run_recorded_in_the_future() {
    let (_server, client) = one_client().await;
    let path = format!("{PATH}/last_run");
    client.create("/jobs", "", Persistent).await.unwrap();
    client.create(PATH, "", Persistent).await.unwrap();
    client
        .create(&path, "2099-01-01T00:00:00Z", Persistent)
        .await
        .unwrap();
    let runs = Arc::new(AtomicUsize::new(0));
    let (job, counted) = (job(&client), Arc::clone(&runs));
    let running = spawn_with!(job, {
        let count = async |_| {
            counted.fetch_add(1, Ordering::Relaxed);
        };
        job.every(Duration::from_millis(100), count).await
    });
    until("some runs", async || runs.load(Ordering::Relaxed) > 3).await;
    assert!(job.last_run().await.unwrap().unwrap() <= SystemTime::now());
    running.abort();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn job_runs_once_despite_lost_requests_and_replies() {
    let (_server, relay, client) = relayed().await;
    let mut number = 0;
    for job in [job(&client), job(&client).at_least_once()] {
        let happened = with_every_fault(&relay, &OPERATIONS, async |fault| {
            number += 1;
            let runs = AtomicUsize::new(0);
            let count = async |_| runs.fetch_add(1, Ordering::Relaxed);
            let run = job.run_at(moment(number), count).await;
            assert_eq!(run.unwrap(), Some(0), "{fault:?}");
            assert_eq!(runs.into_inner(), 1, "{fault:?}");
            let again = job.run_at(moment(number), async |_| ()).await;
            assert_eq!(again.unwrap(), None, "{fault:?}");
            nothing_left(&client).await;
        })
        .await;
        assert!(happened >= 6, "{happened}");
    }
    dropped_at_every_await(&client, async || {
        number += 1;
        job(&client).run_at(moment(number), async |_| ()).await
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn cancelled_job_keeps_its_lock_until_the_run_is_dropped() {
    let (_server, one, other) = two_clients().await;
    let (runs, mut started) = mpsc::unbounded_channel();
    let first = job(&one).at_least_once();
    let work = async |run| {
        runs.send(run).unwrap();
        std::future::pending::<()>().await;
    };
    let run = tokio::select! {
        result = first.run_at(moment(1), work) => panic!("{result:?}"),
        run = soon("the run", started.recv()) => run.unwrap(),
    };
    assert_eq!(run.state(), HoldState::Held);
    assert_eq!(first.hosts().await.unwrap().len(), 1);
    drop(run);
    let second = job(&other).at_least_once();
    let repeated = soon("the repetition", second.run_at(moment(1), async |_| ())).await;
    assert_eq!(repeated.unwrap(), Some(()));
}

#[tokio::test(flavor = "multi_thread")]
async fn job_retries_its_first_moment_after_a_rejection() {
    const YEAR: Duration = Duration::from_secs(365 * 24 * 3600);
    let (_server, client) = one_client().await;
    let runs = Mutex::new(Vec::new());
    let work = async |run: JobRun| {
        runs.lock().push(run.moment());
        let acl = [Acl::world(Perms::READ | Perms::DELETE | Perms::ADMIN)];
        set_acl(&client, PATH, &acl).await;
    };
    let first = SystemTime::now() + Duration::from_secs(1);
    let offset = first.duration_since(UNIX_EPOCH).unwrap();
    let job = job(&client).at_least_once().offset(offset);
    let operator = async {
        until("a run", async || runs.lock().len() == 1).await;
        // The run cannot be recorded.
        nothing_left(&client).await;
        set_acl(&client, PATH, OPEN_ACL).await;
        until("a second run", async || runs.lock().len() == 2).await;
    };
    tokio::select! {
        error = job.every(YEAR, work) => panic!("{error}"),
        () = operator => assert_eq!(*runs.lock(), [first, first]),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_run_is_repeated_only_by_a_job_that_runs_at_least_once() {
    let (_server, client) = one_client().await;
    // The inner error is that of a thread whose handle the work has awaited.
    let failure: Result<Result<(), &str>, &str> = Ok(Err("the database is down"));
    for (number, job, repeated) in [
        (1, job(&client), None),
        (2, job(&client).at_least_once(), Some(7)),
    ] {
        let failed = job.run_at(moment(number), async |_| failure).await;
        assert_eq!(failed.unwrap(), Some(failure));
        let again = job.run_at(moment(number), async |_| 7).await;
        assert_eq!(again.unwrap(), repeated);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn periodic_job_repeats_a_failed_moment() {
    const YEAR: Duration = Duration::from_secs(365 * 24 * 3600);
    let (_server, client) = one_client().await;
    let job = job(&client).at_least_once();
    job.run_at(moment(1), async |_| ()).await.unwrap();
    let runs = Mutex::new(Vec::new());
    let work = async |run: JobRun| {
        runs.lock().push(run.moment());
        if runs.lock().len() == 1 {
            Err("the database is down")
        } else {
            Ok(())
        }
    };
    let is_recorded = async || job.last_run().await.unwrap() > Some(moment(1));
    tokio::select! {
        error = job.every(YEAR, work) => panic!("{error}"),
        () = until("the record", is_recorded) => {}
    }
    let last = job.last_run().await.unwrap().unwrap();
    assert_eq!(*runs.lock(), [last, last]);
}

#[tokio::test(flavor = "multi_thread")]
async fn job_has_failed_if_any_part_of_its_output_has() {
    let (_server, client) = one_client().await;
    let job = job(&client).at_least_once();
    let (done, failed) = (Ok(()), Err("failed"));
    job.run_at(moment(1), async |_| (done, failed))
        .await
        .unwrap();
    let nested = async |_| vec![(done, done), (done, failed)];
    job.run_at(moment(1), nested).await.unwrap();
    assert_eq!(job.last_run().await.unwrap(), None);
    job.run_at(moment(1), async |_| vec![done; 2])
        .await
        .unwrap();
    assert_eq!(job.last_run().await.unwrap(), Some(moment(1)));
}

#[tokio::test(flavor = "multi_thread")]
async fn job_keeps_its_schedule_after_a_panic() {
    let (_server, client) = one_client().await;
    for job in [job(&client), job(&client).at_least_once()] {
        let runs = AtomicUsize::new(0);
        // The first run panics before its future exists, and the second in it.
        let work = |_| {
            let run = runs.fetch_add(1, Ordering::Relaxed);
            assert!(run > 0, "on purpose");
            async move { assert!(run > 1, "on purpose") }
        };
        tokio::select! {
            error = job.every(Duration::from_millis(50), work) => panic!("{error}"),
            () = until("a third run", async || runs.load(Ordering::Relaxed) > 2) => {}
        }
    }
}
