//! The requests of an operator's runs. Each has a session of its own.

use quorate_proto::{CreateMode, Zxid};
use quorate_server::zab::Membership;

use super::{Operator, TIMEOUT, require};
use crate::ensemble_simulator::model::{Answer, Op};
use crate::ensemble_simulator::plan::{MILLI, SECOND};
use crate::ensemble_simulator::service::{Ask, Tell};

impl Operator {
    /// Creates a znode through a server, as soon as that is possible. The ensemble must keep it.
    #[track_caller]
    pub fn write(&mut self, host: usize) {
        let path = self.retry(host, |operator| operator.create(host));
        self.site.kept.insert(path);
    }

    /// Creates a znode in a rival ensemble, whose history must not prevail.
    #[track_caller]
    pub fn write_to_rival(&mut self, host: usize) {
        let path = self.retry(host, |operator| operator.create(host));
        self.site.discarded.insert(path);
    }

    /// Opens a session, and writes nothing, as a health check does.
    #[track_caller]
    pub fn open_session(&mut self, host: usize) {
        self.retry(host, |operator| operator.connect(host));
    }

    /// Changes the members with `reconfig`.
    #[track_caller]
    pub fn reconfigure(&mut self, host: usize, config: &Membership) {
        self.site.intended = config.clone();
        self.retry(host, |operator| operator.call(host, reconfig_to(config)));
    }

    /// Requests a `reconfig` of the leader, and returns before any other server knows of it.
    #[track_caller]
    pub fn propose(&mut self, leader: usize, config: &Membership) {
        self.retry(leader, |operator| operator.connect(leader));
        self.send(leader, Ask::Request(1, reconfig_to(config)));
    }

    /// Requests a `reconfig` once, and does not wait for the result.
    pub(super) fn try_reconfigure(&mut self, host: usize, config: &Membership) {
        if self.connect(host).is_some() {
            self.send(host, Ask::Request(1, reconfig_to(config)));
        }
    }

    /// Returns the path of a new znode, if the server acknowledges it.
    pub(super) fn create(&mut self, host: usize) -> Option<String> {
        self.world.next_data += 1;
        let (data, mode) = (self.world.next_data, CreateMode::Persistent);
        let path = format!("/{data}");
        self.call(
            host,
            Op::Create {
                path: path.clone(),
                data,
                mode,
            },
        )?;
        self.world.history.writes += 1;
        Some(path)
    }

    #[track_caller]
    fn retry<T>(&mut self, host: usize, attempt: impl Fn(&mut Self) -> Option<T>) -> T {
        let deadline = self.world.now + TIMEOUT;
        loop {
            let result = attempt(self);
            // After a success, this lets all connected members apply it.
            self.pass(200 * MILLI);
            if let Some(result) = result {
                return result;
            }
            assert!(
                self.world.now < deadline,
                "no service: requests to {host} fail: {}",
                self.describe()
            );
        }
    }

    fn call(&mut self, host: usize, op: Op) -> Option<()> {
        self.connect(host)?;
        let reply = self.exchange(host, Ask::Request(1, op))?;
        self.send(host, Ask::Request(2, Op::Close));
        matches!(reply, Tell::Reply(_, _, Answer::Done | Answer::Created(_))).then_some(())
    }

    fn connect(&mut self, host: usize) -> Option<()> {
        if !self.is_serving(host) {
            return None;
        }
        self.world.next_conn += 1;
        let handshake = Ask::Connect(None, Zxid(0), self.world.plan.session_timeout());
        matches!(self.exchange(host, handshake)?, Tell::Connected(..)).then_some(())
    }

    fn exchange(&mut self, host: usize, ask: Ask) -> Option<Tell> {
        let reply = |operator: &Self| {
            let mut replies = operator.world.replies.iter();
            replies
                .find(|(conn, _)| *conn == operator.world.next_conn)
                .map(|(_, tell)| tell.clone())
        };
        self.world.replies.clear();
        self.send(host, ask);
        self.reaches(SECOND, |operator| reply(operator).is_some());
        reply(self)
    }

    /// Sends a message on the newest connection.
    fn send(&mut self, host: usize, ask: Ask) {
        let conn = self.world.next_conn;
        self.world
            .note(|| format!("a client of {host} asks {ask:?}"));
        require(
            self.world
                .serve(self.at(host), |service| service.ask(conn, ask)),
        );
    }
}

fn reconfig_to(config: &Membership) -> Op {
    Op::Reconfig {
        joining: None,
        leaving: None,
        members: Some(config.members.to_string()),
    }
}
