//! The deadline of a held session: no leader expires the session before it.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use quorate_proto::{SessionId, Txn, TxnEntry};
use quorate_recipes::Client;
use quorate_simulation::world::{Host, broken};
use quorate_simulation::{Checked, FaultKind};
use tokio::time::Instant;

use super::super::CLAIMS_RENEWALS;
use super::{Main, Recipe, Round, Scenario, check_open, rounds};

pub(super) const DEADLINE: Recipe = Recipe {
    name: "deadline",
    bypasses: &[CLAIMS_RENEWALS],
    make: |_| Rc::new(Deadlines::default()),
};

/// The latest deadline that each session has reported.
#[derive(Default)]
struct Deadlines(RefCell<BTreeMap<SessionId, Instant>>);

impl Scenario for Deadlines {
    fn bears_only(&self) -> Option<&[FaultKind]> {
        Some(FaultKind::DEFAULT)
    }

    fn main(self: Rc<Self>, host: Host) -> Main {
        rounds(&self, host, 0, Self::hold)
    }

    fn committed(&self, entry: &TxnEntry<'_>) -> Checked {
        let session = entry.header.session_id;
        let is_expiry = matches!(entry.txn, Txn::CloseSession(_)) && entry.header.cxid == 0;
        if is_expiry && self.0.borrow().get(&session) > Some(&Instant::now()) {
            return broken("deadline", format!("{session} expired before its deadline"));
        }
        Ok(())
    }
}

impl Deadlines {
    async fn hold(&self, host: &Host, client: &Client) -> Round {
        let _hold = client.hold_session();
        while !host.is_over() {
            check_open(client)?;
            if let Some((session, deadline)) = client.session().zip(client.session_deadline()) {
                self.0.borrow_mut().insert(session.id(), deadline);
            }
            host.work(100).await;
        }
        Ok(())
    }
}
