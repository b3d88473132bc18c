//! Planned stops while a thread still has a guard.
//!
//! Whichever kind of guard a process holds, wherever it has moved it, and however it stops on purpose,
//! the znode stays until that guard is dropped or its time to stop has passed. No successor can start
//! while the znode exists.

use std::any::Any;
use std::rc::Rc;
use std::time::Duration;

use futures::future::join;
use quorate_recipes::client::__private::time_to_stop;
use quorate_recipes::coordination::{Cluster, ServedTask, Worker, WorkerInfo};
use quorate_recipes::{
    Candidacy, Client, Election, Guard, HoldState, Layout, Partitioner, Queue, Share,
};
use quorate_simulation::executor::lock;
use quorate_simulation::world::{Host, broken};
use quorate_simulation::{Checked, Scenario};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::calls::Period;
use super::lock_requests::{Kind, PATH, Wait};
use super::setups::Setup;
use super::{Bypass, Fail, LOOK, Main, Recipe, Round, check_open, participants};

pub(super) const STOP: Recipe = Recipe {
    name: "stop",
    bypasses: &["keeps-no-guard"],
    make: |bypass| {
        Rc::new(Stops {
            source: SOURCES[fastrand::usize(..SOURCES.len())],
            bypass,
            slots: participants(1..=3),
        })
    },
};

/// Where a process gets its guard.
#[derive(Debug, Clone, Copy)]
enum Source {
    Request(Kind),
    Candidacy,
    Item,
    Share,
    Worker,
}

const SOURCES: &[Source] = &[
    Source::Request(Kind::Lock),
    Source::Request(Kind::MultiLock),
    Source::Request(Kind::Reentrant),
    Source::Request(Kind::Simple),
    Source::Request(Kind::ReadWrite),
    Source::Request(Kind::Semaphore),
    Source::Request(Kind::Election),
    Source::Candidacy,
    Source::Item,
    Source::Share,
    Source::Worker,
];

struct Stops {
    source: Source,
    bypass: Bypass,
    slots: usize,
}

/// What a process moves into its thread.
struct Moved {
    /// A guard, a clone of one, or a value that contains one.
    value: Box<dyn Any>,
    node: String,
    state: watch::Receiver<HoldState>,
    valid_until: Option<Instant>,
}

impl Moved {
    /// Moves either `value`, or a clone of its guard.
    fn new<T: 'static>(value: T, guard: fn(&T) -> &Guard) -> Self {
        let clone = guard(&value).clone();
        Moved {
            node: clone.node().to_owned(),
            state: clone.watch_state(),
            valid_until: clone.valid_until(),
            value: if fastrand::bool() {
                Box::new(value)
            } else {
                Box::new(clone)
            },
        }
    }
}

/// The background recipe that the guard comes from.
enum Owner {
    None,
    Candidacy(Candidacy),
    Share(Share),
    Worker(Worker),
}

impl Scenario for Stops {
    fn slots(&self) -> usize {
        self.slots
    }

    /// An operator's delete ends a znode early.
    fn bears_operators(&self) -> bool {
        false
    }

    fn main(self: Rc<Self>, host: Host) -> Main {
        Box::pin(async move {
            loop {
                let is_last = host.is_over();
                let client = host.client();
                let period = Period::begin(&host, &client);
                match self.round(&host, &client).await {
                    Ok(()) if is_last => return Ok(()),
                    Ok(()) => {}
                    Err(Fail::Error(error)) if period.explains(&error) => host.work(300).await,
                    Err(fail) => return Err(fail.violation(&host)),
                }
            }
        })
    }
}

impl Stops {
    async fn round(&self, host: &Host, client: &Client) -> Round {
        let (mut moved, owner) = host.waits_in("acquire", self.acquire(host, client)).await?;
        if self.bypass == Some("keeps-no-guard") {
            moved.value = Box::new(());
        }
        let now = Instant::now();
        let is_held = host.world.honest && !moved.state.borrow().is_lost();
        // The session may expire after the guard's deadline, whatever the process does.
        let owed = match moved.valid_until.filter(|_| is_held) {
            Some(deadline) => time_to_stop(client).min(deadline - now),
            None => Duration::ZERO,
        };
        let owed_until = true_time(host) + owed;
        let stopping = stop(host, client, owner);
        let ((), worked) = join(stopping, thread(host, moved, owed_until)).await;
        // If the close fails, the session expires instead.
        drop(host.waits_in("close", client.close()).await);
        Ok(worked?)
    }

    async fn acquire(&self, host: &Host, client: &Client) -> Round<(Moved, Owner)> {
        Ok(match self.source {
            Source::Request(kind) => {
                let place = Setup::Plain.place(host, client, None).await?;
                let held = Box::pin(kind.request(&place, Layout::Curator, Wait::Forever)).await?;
                let held = held.expect("the request waits forever");
                (Moved::new(held, |it| it.guards()[0]), Owner::None)
            }
            Source::Candidacy => {
                let mut candidacy = Election::new(client, PATH).stand();
                let leadership = candidacy.leading().await?;
                (Moved::new(leadership, |it| it), Owner::Candidacy(candidacy))
            }
            Source::Item => {
                let queue = Queue::<String>::new(client, PATH);
                queue.put(&"job".to_owned()).await?;
                (Moved::new(queue.take().await?, |it| it), Owner::None)
            }
            Source::Share => {
                let partitioner = Partitioner::new(client, PATH, ["only"]);
                let mut share = partitioner.join(&host.process.slot.to_string()).await?;
                while share.guards().is_empty() {
                    share.changed().await?;
                }
                let moved = Moved::new(share.guards(), |it| &it["only"]);
                (moved, Owner::Share(share))
            }
            Source::Worker => Box::pin(start_worker(host, client)).await?,
        })
    }
}

/// Starts a worker in a cluster of its own, and returns its task or its guard.
async fn start_worker(host: &Host, client: &Client) -> Round<(Moved, Owner)> {
    let cluster = Cluster::new(client, format!("/cluster-{}", fastrand::u64(..)));
    cluster.add_task("only").await?;
    let serve = |task: ServedTask| async move {
        task.ready();
        task.revoked().await;
        Ok::<(), !>(())
    };
    let info = WorkerInfo::new(host.process.slot.to_string());
    let worker = Worker::start(&cluster, &info, Duration::MAX, serve).await?;
    let assigned = async {
        loop {
            check_open(client)?;
            match worker.task("only") {
                Some(task) => return Round::Ok(task),
                None => sleep(LOOK).await,
            }
        }
    };
    let task = tokio::select! {
        biased;
        task = assigned => task?,
        error = cluster.master("master").run() => return Err(error.into()),
    };
    let mut moved = Moved::new(worker.guard(), |it| it);
    if fastrand::bool() && !task.state().is_lost() {
        moved.value = Box::new(task);
    }
    Ok((moved, Owner::Worker(worker)))
}

/// Stops in one of the ways that apply. A failure leaves the session to expire.
async fn stop(host: &Host, client: &Client, owner: Owner) {
    match (owner, fastrand::u32(..4)) {
        (Owner::Candidacy(candidacy), 0 | 1) => drop(candidacy.resign().await),
        (Owner::Worker(worker), 0) => worker.leave(),
        (Owner::Worker(worker), 1) => drop(worker),
        (Owner::Share(share), 0) => drop(share),
        (_owner, 2) if !host.is_over() => drop(client.detach().await),
        (_owner, _) => drop(client.close().await),
    }
}

/// Works in steps, which may outlast the time to stop, and then drops the guard.
async fn thread(host: &Host, moved: Moved, owed_until: Duration) -> Checked {
    for _ in 0..fastrand::u32(1..6) {
        host.work(host.world.session / 5).await;
        let is_gone = host.truth(|tree| tree.get(&moved.node).is_none());
        if is_gone && true_time(host) < owed_until {
            return broken(
                "exclusion",
                format!("{host:?} still works under {}", moved.node),
            );
        }
    }
    drop(moved.value);
    Ok(())
}

/// Returns the servers' time, which also advances while the process's machine is suspended.
fn true_time(host: &Host) -> Duration {
    Duration::from_millis(lock(&host.world.ensemble).now())
}
