//! Generated deploys of a job on virtual time, in zones whose clocks change.

#![allow(
    clippy::unwrap_used,
    reason = "a panic in a helper fails the test that called it"
)]

use std::cell::RefCell;
use std::rc::Rc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use quorate_recipes::toolkit::now;
use quorate_recipes::{Client, Job, JobRun, Schedule};
use quorate_simulation::Simulation;
use tokio::time::sleep;

const MINUTE: Duration = Duration::from_mins(1);
/// The simulation starts with 2026. These zones change their clocks on 8 March, 29 March and 5 April.
const ZONES: [(&str, u64); 4] = [
    ("America/New_York", 66),
    ("America/Havana", 66),
    ("Europe/Berlin", 87),
    ("Australia/Lord_Howe", 94),
];
const START: Duration = Duration::from_secs(1_767_225_600);

fn draw_schedule(zone: &str) -> Schedule {
    let (minute, hour) = (15 * fastrand::u32(..4), fastrand::u32(..4));
    match fastrand::u32(..4) {
        0 => Duration::from_hours(fastrand::u64(5..30)).into(),
        1 => Schedule::cron(&format!("{minute} */6 * * *"), zone).unwrap(),
        _ => Schedule::cron(&format!("{minute} {hour} * * *"), zone).unwrap(),
    }
}

/// Returns the moments of a schedule after `from`, up to `to`.
fn moments(schedule: &Schedule, from: SystemTime, to: SystemTime) -> Vec<SystemTime> {
    let all = std::iter::successors(Some(from), |time| Some(schedule.next_after(*time)));
    all.skip(1).take_while(|moment| *moment <= to).collect()
}

/// Returns the runs that the contract demands of a host that lives from `started` to `stopped`.
fn expected(
    schedule: &Schedule,
    last: Option<SystemTime>,
    started: SystemTime,
    stopped: SystemTime,
    at_least_once: bool,
) -> Vec<SystemTime> {
    let past = moments(schedule, started - Duration::from_hours(100), started);
    let &[.., before, latest] = past.as_slice() else {
        panic!("no schedule has a period of 50 hours");
    };
    let distance = |a: SystemTime, b| a.max(b).duration_since(a.min(b)).unwrap();
    let is_replaced = |last| !at_least_once && distance(last, latest) < distance(last, before);
    let is_missed = |last| last < latest && !is_replaced(last);
    let missed = last.is_some_and(is_missed).then_some(latest);
    let later = moments(schedule, started, stopped);
    missed.into_iter().chain(later).collect()
}

/// Waits until 7 minutes after a quarter of an hour, so that no start or stop coincides with a moment.
async fn pass(client: &Client, quarters: u64) {
    let since = now(client).duration_since(UNIX_EPOCH).unwrap();
    let end = Duration::from_mins((since.as_secs() / 900 + 1 + quarters) * 15 + 7);
    sleep(end.saturating_sub(since)).await;
}

/// Runs one host of a deploy, which is often stopped during a run. Returns its last run.
async fn deploy(
    client: &Client,
    schedule: &Schedule,
    last: Option<SystemTime>,
) -> Option<SystemTime> {
    let mut job = Job::new(client, "/job");
    let at_least_once = fastrand::bool();
    if at_least_once {
        job = job.at_least_once();
    }
    let (started, mut stopped) = (now(client), UNIX_EPOCH);
    let finished = RefCell::new(Vec::new());
    let work = async |run: JobRun| {
        sleep(MINUTE * fastrand::u32(..14)).await;
        finished.borrow_mut().push(run.moment());
    };
    let stop = async {
        pass(client, fastrand::u64(1..150)).await;
        stopped = now(client);
    };
    job.every(schedule.clone(), work).until(stop).await.unwrap();
    let finished = finished.take();
    assert_eq!(
        finished,
        expected(schedule, last, started, stopped, at_least_once)
    );
    let last = finished.last().copied().or(last);
    assert_eq!(job.last_run().await.unwrap(), last);
    last
}

#[test]
fn deploys_neither_repeat_nor_lose_a_run() {
    let simulation = Simulation::new().seeds(8).faults([]);
    let simulation = simulation.session_timeout(Duration::from_hours(14 * 24));
    simulation.check(|sim| {
        let (zone, day) = fastrand::choice(ZONES).unwrap();
        let is_done = Rc::new(RefCell::new(false));
        let awaited = Rc::clone(&is_done);
        sim.eventually(move |_| *awaited.borrow());
        sim.processes(1, async move |process| {
            if *is_done.borrow() {
                process.over().await;
                return Ok(());
            }
            let client = process.client();
            let begin = UNIX_EPOCH + START + Duration::from_hours(24 * (day - 3));
            sleep(begin.duration_since(now(&client))?).await;
            let (mut schedule, mut last) = (draw_schedule(zone), None);
            for _ in 0..8 {
                // No host runs meanwhile.
                pass(&client, fastrand::u64(..2) * fastrand::u64(..200)).await;
                if fastrand::bool() {
                    schedule = draw_schedule(zone);
                }
                last = deploy(&client, &schedule, last).await;
            }
            is_done.replace(true);
            Ok(())
        });
    });
}
