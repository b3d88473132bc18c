//! The values that worlds refer to by id, and the results of the servers' steps.
//!
//! Millions of worlds combine far fewer states of single servers. A step depends only on that state
//! and the event, so a peer runs it once, and every other world looks up the result.

use std::collections::HashMap;
use std::rc::Rc;

use foldhash::fast::FixedState;
use zab::Packet;
use zab::election::Notification;

use crate::disk::History;
use crate::server::{Effect, Event, Server, Setup, Status};
use crate::table::{Id, Table};

pub(crate) struct Catalog {
    pub(crate) values: Values,
    setup: Setup,
    servers: Table<Server>,
    /// The status of each of the servers, by id.
    statuses: Vec<Status>,
    steps: HashMap<(Id, Event), Step, FixedState>,
}

#[derive(Default)]
pub(crate) struct Values {
    pub(crate) parcels: Table<Parcel>,
    pub(crate) votes: Table<Notification>,
    pub(crate) histories: Table<History>,
}

/// A packet, and the snapshot that follows it if it is SNAP.
#[derive(Clone, Hash)]
pub(crate) struct Parcel {
    pub(crate) packet: Packet,
    pub(crate) tree: Option<Id>,
}

/// The result of an event.
#[derive(Clone)]
pub(crate) struct Step {
    pub(crate) server: Id,
    pub(crate) effects: Rc<[Effect]>,
}

impl Catalog {
    pub(crate) fn new(setup: Setup) -> Catalog {
        Catalog {
            values: Values::default(),
            setup,
            servers: Table::default(),
            statuses: Vec::new(),
            steps: HashMap::default(),
        }
    }

    pub(crate) fn add(&mut self, server: Server) -> Id {
        let id = self.servers.intern(server);
        if self.statuses.len() < self.servers.len() {
            let status = self.servers[id].status(&mut self.values);
            self.statuses.push(status);
        }
        id
    }

    pub(crate) fn status(&self, server: Id) -> &Status {
        &self.statuses[server as usize]
    }

    pub(crate) fn server_states(&self) -> usize {
        self.servers.len()
    }

    pub(crate) fn step(&mut self, server: Id, event: Event) -> Step {
        if let Some(step) = self.steps.get(&(server, event)) {
            return step.clone();
        }
        let mut next = self.servers[server].clone();
        let effects = next.step(event, self.setup, &mut self.values);
        let step = Step {
            server: self.add(next),
            effects: effects.into(),
        };
        self.steps.insert((server, event), step.clone());
        step
    }
}
