//! A mock environment that records a member's actions instead of executing them.

use std::io;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_proto::Zxid;

use crate::config::{Config, Ensemble, Members};
use crate::member::{DiskWork, LinkEnd, MemberDriver, MemberEnv, SnapshotSender, Socket};
use crate::pipeline::{Clock, QuorumHandle, Service};
use crate::tree::Tree;
use crate::zab::election::Notification;
use crate::zab::*;

/// An action of a member.
#[derive(Debug)]
pub(super) enum Action {
    /// It starts executing an output of its peer.
    Execute(Output),
    Vote(ServerId, Notification),
    Dial(Link, ServerId),
    Disk(DiskWork),
    ReadLog(Link, Zxid, Zxid),
    SendSnapshot(Link),
    Send(Link, Packet),
    /// Its service sends a packet.
    ServiceSend(Link, Packet),
    Close(Link),
}

#[derive(Debug, Default)]
struct Recorder(Mutex<Vec<Action>>);

impl QuorumHandle for Recorder {
    fn send(&self, link: Link, packets: &[Packet]) {
        let answers = packets.iter().cloned();
        let answers = answers.map(|packet| Action::ServiceSend(link, packet));
        self.0.lock().extend(answers);
    }

    fn proposals(&self) {}
}

/// One end of a link that passes packets without serializing them.
#[derive(Debug)]
pub(super) struct Wire {
    link: Link,
    actions: Arc<Recorder>,
}

impl Socket for Wire {
    fn write(&self, bytes: &[u8]) -> io::Result<usize> {
        Ok(bytes.len())
    }

    fn write_later(&self) {}

    fn takes(&self, packet: impl FnOnce() -> Packet) {
        self.actions
            .0
            .lock()
            .push(Action::Send(self.link, packet()));
    }
}

/// See the [module](self).
pub(super) struct MockEnv {
    actions: Arc<Recorder>,
    service: Arc<Service>,
    pub(super) now: Millis,
    /// Whether [`Input::Drained`] is suppressed.
    pub(super) clogged: bool,
}

impl MockEnv {
    pub(super) fn new(sid: i64, now: Millis) -> Self {
        let actions = Arc::<Recorder>::default();
        let mut config = Config::new("/nowhere");
        config.ensemble = Some(Ensemble::new(ServerId(sid), Members::default()));
        // The service applies nothing, so keep it from timing out.
        (config.tick_time, config.sync_limit) = (Duration::from_secs(1 << 20), 5);
        let clock = Clock::simulated(Arc::new(AtomicU64::new(1)));
        let handle = Arc::clone(&actions);
        MockEnv {
            actions,
            service: Service::new(config, Tree::new(), clock, handle, None),
            now,
            clogged: false,
        }
    }

    pub(super) fn member(&self, settings: Settings, recovered: Recovered) -> MemberDriver<Wire> {
        let links = Arc::default();
        MemberDriver::new(settings, recovered, &self.service, links, 0, self.now)
    }

    /// Takes the recorded actions.
    pub(super) fn actions(&self) -> Vec<Action> {
        std::mem::take(&mut *self.actions.0.lock())
    }

    /// Creates its end of a link.
    pub(super) fn end(&self, link: Link) -> Arc<LinkEnd<Wire>> {
        let actions = Arc::clone(&self.actions);
        LinkEnd::new(link, Wire { link, actions })
    }

    fn note(&self, action: Action) {
        self.actions.0.lock().push(action);
    }
}

impl Drop for MockEnv {
    fn drop(&mut self) {
        // Break the reference cycle between the apply queue and the service.
        self.service.apply_queue.abandon();
    }
}

impl MemberEnv for MockEnv {
    type Socket = Wire;

    fn now(&self) -> Millis {
        self.now
    }

    fn wake_at(&self, _: Option<Millis>) {}

    fn vote(&self, to: ServerId, notification: Notification) {
        self.note(Action::Vote(to, notification));
    }

    fn dial(&self, link: Link, to: ServerId) {
        self.note(Action::Dial(link, to));
    }

    fn work(&self, work: DiskWork) {
        self.note(Action::Disk(work));
    }

    fn read_log(&self, link: Link, after: Zxid, upto: Zxid) {
        self.note(Action::ReadLog(link, after, upto));
    }

    fn send_snapshot(&self, tree: SnapshotSender<Wire>) {
        self.note(Action::SendSnapshot(tree.link.id));
    }

    fn reach(&self, _: &[Arc<Membership>]) {}

    fn installed(&self, _: Link) {}

    fn may_apply(&self) -> bool {
        false
    }

    fn closing(&self, link: &LinkEnd<Wire>, _: &'static str) {
        self.note(Action::Close(link.id));
    }

    fn before_step(&self, _: &QuorumPeer, input: Input, _: &mut Vec<Output>) -> Option<Input> {
        let is_lost = self.clogged && matches!(input, Input::Drained { .. });
        (!is_lost).then_some(input)
    }

    fn before_output(&self, output: &Output) {
        self.note(Action::Execute(output.clone()));
    }
}
