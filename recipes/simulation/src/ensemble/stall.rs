//! Stalls: the events of one component wait, and then occur in their original order.

use super::{Ensemble, Event};
use crate::faults::Component;

impl Ensemble {
    /// Stalls a component.
    pub(crate) fn start_stall(&mut self, component: Component) {
        self.stalled = Some(component);
    }

    /// Ends the stall.
    pub(crate) fn end_stall(&mut self) {
        self.note(|| "the stall ends");
        self.stalled = None;
        self.queue.append(&mut self.postponed);
    }

    /// Returns whether a server is stalled.
    pub(super) fn is_stalled(&self, server: usize) -> bool {
        matches!(self.stalled, Some(Component::Server(stalled)) if stalled == server)
    }

    /// Returns whether an event needs the stalled component.
    pub(super) fn is_postponed(&self, event: &Event) -> bool {
        let Some(component) = self.stalled else {
            return false;
        };
        match (component, event) {
            (
                Component::ClientLinks(slot),
                Event::Up(id, _) | Event::UpEnds(id) | Event::Down(id, _) | Event::DownEnds(id),
            ) => self.conns.get(id).is_some_and(|it| it.process.slot == slot),
            (Component::PeerLinks, Event::Message(..) | Event::Commit(_))
            | (Component::Disks, Event::Commit(_)) => true,
            (Component::Server(server), Event::Up(id, _) | Event::UpEnds(id)) => {
                self.conns.get(id).is_some_and(|it| it.server == server)
            }
            (Component::Server(server), Event::Message(at, ..) | Event::Apply(at)) => *at == server,
            (
                Component::Server(server),
                Event::Commit(_) | Event::Ping | Event::RemoveContainers,
            ) => self.leader == Some(server),
            _ => false,
        }
    }
}
