//! Work that is run on a guard, and cancelled at any point while a clone of the guard lives on.

use std::cell::Cell;
use std::rc::Rc;

use futures::future::join;
use quorate_recipes::{Client, Guard, HoldState, Layout, LostReason};
use quorate_simulation::faults::Rejection;
use quorate_simulation::world::{Host, broken};
use tokio::sync::oneshot;

use super::calls::cancel;
use super::grants::Grants;
use super::lock_requests::{Held, Kind, PATH, Wait};
use super::setups::Setup;
use super::short_timeouts::after_short_timeouts;
use super::{Bypass, Main, Recipe, Round, Scenario, participants, rounds};

pub(super) const GUARD_RUN: Recipe = Recipe {
    name: "guard-run",
    bypasses: &["keeps-no-clone"],
    make: |bypass| {
        let kind = KINDS[fastrand::usize(..KINDS.len())];
        let grants = match kind {
            Kind::Simple => Grants::of(1).by_name(),
            Kind::ReadWrite => Grants::of(usize::MAX),
            _ => Grants::of(1),
        };
        Rc::new(Runs {
            kind,
            bypass,
            slots: participants(2..=5),
            grants,
        })
    },
};

/// The kinds that have exclusive grants.
const KINDS: &[Kind] = &[
    Kind::Lock,
    Kind::MultiLock,
    Kind::Reentrant,
    Kind::Simple,
    Kind::ReadWrite,
    Kind::Election,
];

struct Runs {
    kind: Kind,
    bypass: Bypass,
    slots: usize,
    grants: Grants,
}

/// What the work passes to the thread that it starts.
struct Handover {
    clone: Option<Guard>,
    token: i64,
    /// Dropped when the thread ends.
    _running: oneshot::Sender<()>,
}

impl Scenario for Runs {
    fn slots(&self) -> usize {
        self.slots
    }

    fn rejections(&self) -> &[Rejection] {
        Rejection::ALL
    }

    fn main(self: Rc<Self>, host: Host) -> Main {
        rounds(&self, host, 300, Self::round)
    }

    /// All holders of the simple lock use the same znode name.
    fn bears_operators(&self) -> bool {
        self.kind != Kind::Simple
    }
}

impl Runs {
    async fn round(&self, host: &Host, client: &Client) -> Round {
        let place = Setup::Plain.place(host, client, self.bypass).await?;
        let request = |wait| Box::pin(self.kind.request(&place, Layout::Curator, wait));
        let timed = |time| request(Wait::For(time));
        let acquire = after_short_timeouts(host, timed, request(Wait::Forever));
        let Some(held) = host.waits_in("acquire", acquire).await? else {
            return Ok(());
        };
        let is_exclusive = self.kind != Kind::ReadWrite || matches!(held, Held::Writing(_));
        let (start, started) = oneshot::channel();
        let run = Box::pin(self.run(host, held, is_exclusive, start));
        let (ran, worked) = join(run, self.thread(host, is_exclusive, started)).await;
        worked.and(ran)
    }

    /// Runs work that starts the thread, and usually cancels it.
    async fn run(
        &self,
        host: &Host,
        held: Held,
        is_exclusive: bool,
        start: oneshot::Sender<Handover>,
    ) -> Round {
        let guards: Vec<_> = held.guards().into_iter().map(Guard::watch_state).collect();
        let is_lost = || guards.iter().any(|state| state.borrow().is_lost());
        let finished_in_time = Cell::new(false);
        let work = async |guard: &Guard| {
            let token = guard.fencing_token().get();
            self.grants
                .granted(host, guard.node(), token, is_exclusive)?;
            let (running, ended) = oneshot::channel();
            drop(start.send(Handover {
                clone: (self.bypass != Some("keeps-no-clone")).then(|| guard.clone()),
                token,
                _running: running,
            }));
            if fastrand::bool() {
                // Fails when the thread ends.
                let _ = ended.await;
            } else {
                host.work(400).await;
            }
            finished_in_time.set(!guard.state().is_lost() && !is_lost());
            Round::Ok(())
        };
        let ran = if host.is_over() || fastrand::u32(..4) == 0 {
            Some(host.waits_in("run", run_on(held, work)).await)
        } else {
            cancel(host, "run", run_on(held, work)).await
        };
        if let Some(Err(error)) = &ran
            && finished_in_time.get()
        {
            broken::<()>("status", format!("finished work has failed with {error}"))?;
        }
        ran.transpose()?.unwrap_or(Ok(()))
    }

    /// Writes to the resource like a thread, which cancellation does not stop. Only a loss does.
    async fn thread(
        &self,
        host: &Host,
        is_exclusive: bool,
        started: oneshot::Receiver<Handover>,
    ) -> Round {
        let Ok(handover) = started.await else {
            return Ok(());
        };
        for _ in 0..fastrand::u32(1..6) {
            host.work(1_000).await;
            if let Some(guard) = &handover.clone {
                if matches!(guard.state(), HoldState::Lost(reason) if reason != LostReason::Released)
                {
                    break;
                }
                self.grants.still_held(host, guard.node())?;
            }
            if is_exclusive {
                self.grants.write_outside(host, handover.token)?;
            }
        }
        Ok(())
    }
}

/// Calls the `run` method of any guard. `work` receives the guard of [`PATH`].
async fn run_on<T>(held: Held, work: impl AsyncFnOnce(&Guard) -> T) -> quorate_recipes::Result<T> {
    match held {
        Held::One(guard) => guard.run(async |guard| work(&guard).await).await,
        Held::Several(guards) => {
            let main = guards.guards().iter().position(|it| it.path() == PATH);
            let main = main.unwrap_or_default();
            guards
                .run(async |all| work(&all.guards()[main]).await)
                .await
        }
        Held::Writing(guard) => guard.run(async |guard| work(&guard).await).await,
        Held::Share(_, outer, inner) => {
            drop(outer);
            inner.run(async |guard| work(&guard).await).await
        }
        Held::Leading(leadership) => leadership.run(async |guard| work(&guard).await).await,
    }
}
