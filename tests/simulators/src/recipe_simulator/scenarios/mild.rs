//! Holders under mild faults only: latency, jitter, stalls within the documented tolerances, and
//! the loss of one server (spec: client behaviour, section 1.2).

use std::rc::Rc;

use super::lock_requests::unless_busy;
use fastrand::Rng;
use quorate_recipes::{Client, Election, Error, Lock, Semaphore, SimpleLock};
use quorate_simulation::ensemble::Millis;
use quorate_simulation::faults::{Component, Fault, FaultProfile, Plan};
use quorate_simulation::world::{Host, broken};

use super::{Fail, Main, Recipe, Round, Scenario};

pub(super) const MILD: Recipe = Recipe {
    name: "mild",
    bypasses: &[],
    make: |_| Rc::new(Stalls::Short),
};

pub(super) const LONG_STALLS: Recipe = Recipe {
    name: "long-stalls",
    bypasses: &[],
    make: |_| Rc::new(Stalls::Long),
};

pub(super) const LASTING_PARTITION: Recipe = Recipe {
    name: "lasting-partition",
    bypasses: &[],
    make: |_| Rc::new(Stalls::Partition),
};

const STALLS_PER_RUN: usize = 4;

#[derive(PartialEq, Eq)]
enum Stalls {
    /// Clients wait for the stall to end. No request fails, no connection closes, and no guard is
    /// lost.
    Short,
    /// Clients may fail over during a stall of 60 % of their session timeout. No guard is lost.
    Long,
    /// One server is partitioned from its peers until the run ends. No guard is lost.
    Partition,
}

impl Scenario for Stalls {
    fn plan(&self, rng: &mut Rng) -> Option<Plan> {
        let (session, delay) = self.draw_timing(rng);
        let mut plan = Plan::draw_with_session(rng, self.slots(), session);
        plan.profile = FaultProfile {
            delay,
            counts_syncs: true,
            repeats_replies: true,
            numbers_events: true,
            ..plan.profile.calm()
        };
        plan.faults.clear();
        plan.trouble = session / 2;
        if *self == Stalls::Partition {
            let alone = Fault::Isolate(rng.usize(..plan.servers), rng.bool());
            let begins = plan.trouble + rng.u64(..session);
            plan.faults.push((begins, 4 * session, alone));
            plan.trouble = begins + 4 * session;
            return Some(plan);
        }
        let longest = self.longest_stall(&plan);
        for _ in 0..STALLS_PER_RUN {
            let begins = plan.trouble + rng.u64(..session / 5);
            let lasts = rng.u64(..2 * longest).min(longest);
            let (slot, server) = (rng.usize(..self.slots()), rng.usize(..plan.servers));
            let fault = match rng.u32(..6) {
                0 => Fault::Pause(slot),
                1 => Fault::Stall(Component::ClientLinks(slot)),
                2 => Fault::Stall(Component::PeerLinks),
                3 => Fault::Stall(Component::Disks),
                _ => Fault::Stall(Component::Server(server)),
            };
            plan.faults.push((begins, lasts, fault));
            plan.trouble = begins + lasts + session / 2;
        }
        Some(plan)
    }

    fn main(self: Rc<Self>, host: Host) -> Main {
        Box::pin(async move { self.lead(&host).await.map_err(|fail| fail.violation(&host)) })
    }
}

impl Stalls {
    /// Draws the session timeout, and the range of a message's latency.
    fn draw_timing(&self, rng: &mut Rng) -> (Millis, (Millis, Millis)) {
        let session = match (self, rng.u32(..4)) {
            // The model confirms a leader instantly, so its four messages stand for the six of a
            // `sync` on links with a round trip of 250 ± 50 ms.
            (Stalls::Short, 0) => return (6_000, (150, 225)),
            (Stalls::Short, 1 | 2) => rng.u64(2_000..8_000),
            _ => rng.u64(8_000..40_000),
        };
        (session, (1, rng.u64(1..session / 125)))
    }

    fn longest_stall(&self, plan: &Plan) -> Millis {
        let session = plan.session;
        // To the leader and back, after a commit.
        let heartbeat = 5 * plan.profile.delay.1 + plan.profile.lag;
        let within_lease = session * 3 / 5 - (session / 10).max(heartbeat);
        match self {
            Stalls::Short => within_lease.min((session / 4).max(5_000)) - heartbeat - 1,
            _ => session * 6 / 10,
        }
    }

    /// Keeps a leadership for the whole run. The process in slot 0 is otherwise idle.
    async fn lead(&self, host: &Host) -> Round {
        let (client, slot) = (host.client(), host.process.slot);
        let election = Election::new(&client, format!("/leader-{slot}"));
        let leadership = election.campaign().await?;
        let states = client.watch_state();
        while !host.is_over() {
            if slot > 0 {
                match work(host, &client).await {
                    Err(Fail::Error(Error::Client(error)))
                        if *self != Stalls::Short && error.is_transient() => {}
                    worked => worked?,
                }
            }
            host.work(host.world.session / 4).await;
            if leadership.state().is_lost() {
                broken::<()>("guard", format!("{host:?} lost its leadership"))?;
            }
            if *self == Stalls::Short && states.has_changed().unwrap_or(true) {
                broken::<()>("connection", format!("{host:?} lost its connection"))?;
            }
        }
        leadership.release().await?;
        Ok(host.leave(client).await?)
    }
}

/// Tries a resource that no other process uses. However slow the attempt is, it must succeed.
async fn try_free(host: &Host, client: &Client) -> Round {
    let path = |kind| format!("/{kind}-{}", host.process.slot);
    let (kind, guard) = match fastrand::u8(..4) {
        0 => ("lock", Lock::new(client, path("lock")).try_acquire().await),
        1 => (
            "simple lock",
            SimpleLock::new(client, path("simple")).try_acquire().await,
        ),
        _ => (
            "semaphore",
            Semaphore::new(client, path("permits"), 1)
                .try_acquire()
                .await,
        ),
    };
    match unless_busy(guard)? {
        Some(guard) => Ok(guard.release().await?),
        None => Ok(broken(
            "free",
            format!("{host:?} was refused a free {kind}"),
        )?),
    }
}

/// Tries a free resource, and then writes and reads under a contended lock, without retries.
async fn work(host: &Host, client: &Client) -> Round {
    try_free(host, client).await?;
    let guard = Lock::new(client, "/lock").acquire().await?;
    client.set_data("/", "", None).await?;
    client.get_data("/").await?;
    host.work(host.world.session / 8).await;
    Ok(guard.release().await?)
}
