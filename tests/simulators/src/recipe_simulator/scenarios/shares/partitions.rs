//! Members of a partitioner that join, leave and are dropped while their items are in use.

use std::rc::Rc;

use futures::FutureExt;
use futures::future::select;
use quorate_recipes::{Client, CreateMode, Guard, Partitioner};
use quorate_simulation::faults::Rejection;
use quorate_simulation::world::Host;
use tokio::time::timeout;

use super::model::{Grant, Handle, Owners, Users};
use super::{PATH, THINGS};
use crate::recipe_simulator::scenarios::calls::maybe_cancel;
use crate::recipe_simulator::scenarios::{
    Bypass, LOOK, Main, Round, Scenario, participants, rounds,
};

pub(super) struct Partitions {
    bypass: Bypass,
    members: usize,
    owners: Owners,
    /// How many of the resources the members other than the first know.
    known: usize,
}

impl Scenario for Partitions {
    fn slots(&self) -> usize {
        self.members
    }

    fn rejections(&self) -> &[Rejection] {
        Rejection::ALL
    }

    fn main(self: Rc<Self>, host: Host) -> Main {
        rounds(&self, host, 200, Self::round)
    }
}

impl Partitions {
    pub(super) fn scenario(bypass: Bypass, known: usize) -> Rc<dyn Scenario> {
        let members = participants(1..=5);
        // The first member keeps the resources that no other knows.
        let owners = Owners::new(members, (THINGS.len() - known).max(1));
        Rc::new(Partitions {
            bypass,
            members,
            owners,
            known,
        })
    }

    async fn round(&self, host: &Host, client: &Client) -> Round {
        if self.bypass == Some("takes-everything") {
            return self.take_everything(host, client).await;
        }
        let mut users = Users::new(host, &self.owners);
        let outcome = self.take_part(host, client, &mut users).await;
        users.finish().await?;
        outcome
    }

    async fn take_part(&self, host: &Host, client: &Client, users: &mut Users<'_, Guard>) -> Round {
        let (last, slot) = (host.is_over(), host.process.slot);
        let known = if slot == 0 { THINGS.len() } else { self.known };
        let partitioner = Partitioner::new(client, PATH, THINGS.into_iter().take(known));
        let id = format!("member-{slot}");
        let Some(share) = maybe_cancel(host, "join", partitioner.join(&id)).await else {
            return Ok(());
        };
        let mut share = share?;
        loop {
            users.update(&share.guards())?;
            if (last && self.owners.may_leave(host)) || (!last && fastrand::u8(..12) == 0) {
                break;
            }
            match users.during(timeout(LOOK, share.changed())).await {
                Ok(changed) => changed?,
                Err(_) => users.check_unchanged(&share.guards())?,
            }
        }
        if fastrand::bool() {
            let leave = maybe_cancel(host, "leave", share.leave());
            users.during(leave).await.transpose()?;
        }
        Ok(())
    }

    async fn take_everything(&self, host: &Host, client: &Client) -> Round {
        host.prepare(client, PATH).await?;
        let name = format!("{PATH}/mine-");
        let created = client.create(&name, "", CreateMode::EphemeralSequential);
        let created = created.await?;
        let grant = Grant {
            node: created.path,
            tokens: vec![created.stat.czxid],
        };
        for thing in THINGS {
            self.owners.take(host, thing, grant.clone())?;
        }
        host.work(500).await;
        Ok(())
    }
}

impl Handle for Guard {
    fn grant(&self) -> Grant {
        Grant {
            node: self.node().to_owned(),
            tokens: vec![self.fencing_token().get()],
        }
    }

    fn stopped(&self) -> impl Future<Output = ()> + 'static {
        select(self.revoked().boxed(), self.lost().boxed()).map(drop)
    }
}
