//! What the ensemble owes its clients and its operator. Each violation starts with its kind.

use quorate_server::tree::Tree;
use quorate_server::zab::{QuorumPeer, Role};

use super::{HOSTS, Operator, TIMEOUT, with_wildcard};
use crate::ensemble_simulator::Micros;
use crate::ensemble_simulator::checker::Z;
use crate::ensemble_simulator::plan::{MILLI, SECOND};

/// How long a state must last. It exceeds every wait of an election with the default settings.
const OBSERVATION: Micros = 14 * SECOND;

impl Operator {
    /// Requires that these hosts come to serve the right data, under the only leader, which has the
    /// intended members and commits a write.
    #[track_caller]
    pub fn expect_service(&mut self, hosts: &[usize]) {
        self.expect_service_within(TIMEOUT, hosts);
    }

    /// Like [`Operator::expect_service`], with a deadline.
    #[track_caller]
    pub fn expect_service_within(&mut self, time: Micros, hosts: &[usize]) {
        self.reaches(time, |it| it.obstacle(hosts).is_none());
        if let Some(obstacle) = self.obstacle(hosts) {
            panic!("{obstacle}: {}", self.describe());
        }
        self.write(hosts[0]);
        // A member may lag.
        self.reaches(OBSERVATION, |it| it.wrong_data().is_none());
        self.expect_right_data();
    }

    /// Requires that no server comes to serve wrong data. It is correct not to serve at all.
    #[track_caller]
    pub fn expect_no_loss(&mut self) {
        self.pass(OBSERVATION);
        self.expect_right_data();
    }

    /// Requires that at most one server comes to lead.
    #[track_caller]
    pub fn expect_no_rival(&mut self) {
        self.pass(OBSERVATION);
        assert!(
            self.leaders().count() <= 1,
            "two leaders: {}",
            self.describe()
        );
    }

    /// Requires that all writes stay on a host's disk.
    #[track_caller]
    pub fn expect_last_copy(&mut self, host: usize) {
        self.pass(OBSERVATION);
        let lost = self.missing_from(&self.stored_tree(host));
        assert!(
            lost.is_none(),
            "lost write: {host} had the last copy: {}",
            self.describe()
        );
    }

    /// Requires that the writes to a rival stay on a host's disk, until the operator chooses a side.
    #[track_caller]
    pub fn expect_rival_writes_on(&mut self, host: usize) {
        self.pass(OBSERVATION);
        let tree = self.stored_tree(host);
        assert!(
            self.site.discarded.iter().all(|it| tree.get(it).is_some()),
            "lost write: {host} had the only copy: {}",
            self.describe()
        );
    }

    /// Requires that these hosts serve without an interruption.
    #[track_caller]
    pub fn expect_no_outage(&mut self, hosts: &[usize]) {
        let has_stopped = self.reaches(OBSERVATION, |it| {
            !hosts.iter().all(|host| it.is_serving(*host))
        });
        assert!(!has_stopped, "outage: {}", self.describe());
    }

    /// Requires that a host does not win an election, for which it has too few valid votes.
    #[track_caller]
    pub fn expect_not_elected(&mut self, host: usize) {
        let has_won = self.reaches(OBSERVATION, |it| {
            it.peer(host, QuorumPeer::role) == Some(Role::Leading)
        });
        assert!(!has_won, "false quorum: {}", self.describe());
    }

    /// Writes to every leader. Only one may commit, and it must have all acknowledged writes.
    /// Returns whether one has committed.
    pub(super) fn probe(&mut self) -> bool {
        let leaders = Vec::from_iter(self.leaders());
        if let [first, second, ..] = leaders[..] {
            // A deposed leader may not have noticed yet, but it cannot commit after its successor.
            let mut turns = [first, second, first].into_iter();
            let are_rivals = turns.all(|host| self.commits_as_leader(host));
            assert!(!are_rivals, "two leaders: {}", self.describe());
        }
        let mut has_committed = false;
        for leader in leaders {
            if let Some(path) = self.create(leader) {
                self.site.kept.insert(path);
                if let Some(wrong) = self.wrong_data_on(leader) {
                    panic!("{wrong}: {}", self.describe());
                }
                has_committed = true;
            }
        }
        has_committed
    }

    /// A leader that has become a follower meanwhile would forward the write.
    fn commits_as_leader(&mut self, host: usize) -> bool {
        self.create(host).is_some() && self.leaders().any(|it| it == host)
    }

    /// Requires that a leader comes to commit a write.
    #[track_caller]
    pub(super) fn expect_leader(&mut self) {
        assert!(self.finds_leader(), "no leader: {}", self.describe());
    }

    /// Returns whether a leader comes to commit a write.
    pub(super) fn finds_leader(&mut self) -> bool {
        let deadline = self.world.now + TIMEOUT;
        while !self.probe() {
            if self.world.now >= deadline {
                return false;
            }
            self.pass(100 * MILLI);
        }
        true
    }

    #[track_caller]
    pub(super) fn expect_right_data(&self) {
        if let Some(wrong) = self.wrong_data() {
            panic!("{wrong}: {}", self.describe());
        }
    }

    fn obstacle(&self, hosts: &[usize]) -> Option<&'static str> {
        let mut leaders = self.leaders();
        let Some(leader) = leaders.next() else {
            return Some("no service");
        };
        let term = |host| self.peer(host, |it| (it.is_serving(), it.leader(), it.epoch()));
        if leaders.next().is_some() {
            Some("two leaders")
        } else if hosts.iter().any(|host| term(*host) != term(leader)) {
            Some("no service")
        } else {
            let intended = &self.site.intended;
            let right = [&intended.members, &with_wildcard(leader, intended).members];
            let is_wrong = self.peer(leader, |it| !right.contains(&&it.membership().0.members))?;
            is_wrong.then_some("wrong members")
        }
    }

    pub(super) fn leaders(&self) -> impl Iterator<Item = usize> {
        (1..=HOSTS).filter(|host| self.peer(*host, QuorumPeer::is_active_leader) == Some(true))
    }

    pub(super) fn wrong_data(&self) -> Option<String> {
        (1..=HOSTS)
            .filter(|host| self.is_serving(*host))
            .find_map(|host| self.wrong_data_on(host))
    }

    pub(super) fn wrong_data_on(&self, host: usize) -> Option<String> {
        let tree = self.world.members[self.at(host)]
            .process
            .as_ref()?
            .service
            .tree();
        if let Some(path) = self.missing_from(&tree) {
            return Some(format!("lost write: {host} serves without {path}"));
        }
        let path = self
            .site
            .discarded
            .iter()
            .find(|path| tree.get(path).is_some())?;
        Some(format!("discarded write: {host} serves {path}"))
    }

    pub(super) fn missing_from(&self, tree: &Tree) -> Option<&String> {
        self.site.kept.iter().find(|path| tree.get(path).is_none())
    }

    /// Describes each running server on a line.
    pub(super) fn describe(&self) -> String {
        let line = |peer: &QuorumPeer| {
            let config = peer.membership().0;
            let voters = Vec::from_iter(config.members.voters().map(|(sid, _)| sid.0));
            let (id, role, zxid, version) = (
                peer.id(),
                peer.role(),
                Z(peer.last_zxid()),
                Z(config.version),
            );
            let superseded = peer
                .superseded()
                .map(|it| format!(", {it:?}"))
                .unwrap_or_default();
            format!("\n  {id}: {role:?} at {zxid}, voters {voters:?} of {version}{superseded}")
        };
        (1..=HOSTS)
            .filter_map(|host| self.peer(host, line))
            .collect()
    }
}
