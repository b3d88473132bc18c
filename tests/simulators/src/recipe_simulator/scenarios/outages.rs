//! Registered processes during a total outage that exceeds the session timeout. No registration is
//! lost, because restarted servers reset all session timeouts.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;

use quorate_proto::{Txn, TxnEntry};
use quorate_recipes::PersistentNode;
use quorate_simulation::world::{Host, broken};
use quorate_simulation::{Checked, FaultKind};
use tokio::time::Duration;

use super::{Bypass, Main, Recipe, Round, Scenario, participants, parts};

pub(super) const OUTAGE: Recipe = Recipe {
    name: "outage",
    bypasses: &["gives-up-its-session"],
    make: |bypass| {
        let (processes, present) = (participants(1..=6), RefCell::default());
        Rc::new(Outages {
            bypass,
            processes,
            present,
        })
    },
};

struct Outages {
    bypass: Bypass,
    processes: usize,
    /// The registrations that must survive.
    present: RefCell<BTreeSet<String>>,
}

impl Scenario for Outages {
    fn bears_only(&self) -> Option<&[FaultKind]> {
        Some(&[FaultKind::Outage])
    }

    fn slots(&self) -> usize {
        self.processes
    }

    fn main(self: Rc<Self>, host: Host) -> Main {
        Box::pin(async move {
            while !host.is_over() {
                let stayed = self.stay(&host).await;
                stayed.map_err(|fail| fail.violation(&host))?;
            }
            Ok(())
        })
    }

    fn committed(&self, entry: &TxnEntry<'_>) -> Checked {
        let present = self.present.borrow();
        for part in parts(entry) {
            let gone = match part {
                Txn::Delete(delete) => vec![delete.path],
                Txn::CloseSession(Some(paths)) => paths.clone(),
                _ => continue,
            };
            if let Some(path) = gone.iter().find(|path| present.contains(**path)) {
                let what = format!("{path} is gone, and its process has lived on");
                return broken("unregistered", what);
            }
        }
        Ok(())
    }
}

impl Outages {
    /// Stays registered until the run ends, or until its client gives up.
    async fn stay(&self, host: &Host) -> Round {
        let client = host.lasting_client();
        let path = format!("/here/{}", host.process.slot);
        let node = PersistentNode::new(&client, &path, "");
        host.waits_in("present", node.present()).await?;
        self.present.borrow_mut().insert(path.clone());
        let longest = Duration::from_millis(host.world.session) * 4 / 3;
        let gives_up = || {
            let silence = client.last_heartbeat().map(|last| last.elapsed());
            self.bypass.is_some() && silence.is_some_and(|silence| silence > longest)
        };
        while !host.is_over() && !gives_up() {
            host.work(200).await;
        }
        if host.is_over() {
            self.present.borrow_mut().remove(&path);
            node.close().await?;
            host.leave(client).await?;
        }
        Ok(())
    }
}
