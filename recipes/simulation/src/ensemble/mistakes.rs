//! Operator errors that are reverted later: revoked permissions, exhausted quotas and stray znodes.

use quorate_proto::jute::Encode as _;
use quorate_proto::{Acl, CreateRequest, ErrorCode, OpCode, Perms, SetAclRequest, Zxid};
use quorate_server::tree::{Node, Owner};

use super::operators::deleting;
use super::state::Mistake;
use super::{Ensemble, Event, Millis};
use crate::faults::Rejection;

/// The interval between checks that operator errors have been reverted.
const REVERT_INTERVAL: Millis = 250;
const QUOTAS: &str = "/zookeeper/quota";

impl Ensemble {
    /// Revokes the write permissions of a znode until the fault ends. Read permission stays,
    /// because servers never deliver the events that a client misses without it.
    pub fn forbid(&mut self, fault: usize) {
        if let Some(path) = self.any_parent() {
            let writes = Perms::WRITE | Perms::CREATE | Perms::DELETE;
            self.revoke(fault, vec![path], writes);
        }
    }

    /// Creates a stray znode that exists until the fault ends.
    pub fn litter(&mut self, fault: usize) {
        let Some(parent) = self.any_parent() else {
            return;
        };
        let path = format!("{parent}/notes");
        self.note(|| format!("an operator creates {path}"));
        self.operate_as_one(vec![creating(&path, None)]);
        self.schedule_revert(fault, path, None);
    }

    /// Makes the servers reject one kind of operation on a znode or a subtree until the fault ends.
    pub(crate) fn reject(&mut self, fault: usize, rejection: Rejection) {
        let Some(root) = self.any_subtree() else {
            return;
        };
        let revoked = match rejection {
            Rejection::Read => Perms::READ,
            Rejection::Write => Perms::WRITE,
            Rejection::Create => Perms::CREATE,
            Rejection::Delete => Perms::DELETE,
            Rejection::Quota => return self.exhaust_quota(fault, &root),
        };
        let is_recursive = self.rng.bool();
        let below = format!("{root}/");
        let paths = self
            .paths(|node| node.path() == root || (is_recursive && node.path().starts_with(&below)));
        self.revoke(fault, paths, revoked);
    }

    /// Returns whether an operator has given the servers a reason to respond with `code` at any
    /// time in this run. A partitioned server may do so long after the change was reverted.
    pub fn has_provoked(&self, code: ErrorCode) -> bool {
        self.mistakes.iter().any(|mistake| match code {
            ErrorCode::NO_AUTH => mistake.acl.is_some(),
            ErrorCode::QUOTA_EXCEEDED => mistake.path.starts_with(QUOTAS),
            _ => false,
        })
    }

    /// Reverts the changes of one fault, or of all.
    pub fn revert(&mut self, fault: Option<usize>) {
        for mistake in &mut self.mistakes {
            mistake.is_over |= fault.is_none_or(|fault| fault == mistake.fault);
        }
    }

    /// Reverts any changes that remain. A leader change may have dropped the previous attempt.
    pub(super) fn revert_due(&mut self) {
        self.after(REVERT_INTERVAL, Event::Revert);
        let over = self.mistakes.iter().filter(|mistake| mistake.is_over);
        let there = over.filter(|mistake| {
            let node = self.truth.get(&mistake.path);
            node.is_some_and(|node| match &mistake.acl {
                Some(acl) => self.truth.acl(node).entries() != acl,
                None => true,
            })
        });
        let there = there.map(|mistake| (mistake.path.clone(), mistake.acl.clone()));
        let mut there: Vec<_> = there.collect();
        let open = || Some(vec![Acl::world(Perms::ALL)]);
        there.extend(self.copies().into_iter().map(|path| (path, open())));
        let requests = there.into_iter().map(|(path, acl)| match acl {
            Some(acl) => self.setting_acl(&path, &acl),
            None => deleting(&path),
        });
        // Use one session: another with the same id fails until this one's close is applied.
        let requests: Vec<_> = requests.collect();
        if !requests.is_empty() {
            self.operate_as_one(requests);
        }
    }

    /// Returns the znodes that have inherited an operator's ACL, as a requeued item does. An
    /// operator repairs them after all other errors.
    fn copies(&self) -> Vec<String> {
        if self.imposed.is_empty() || self.mistakes.iter().any(|mistake| !mistake.is_over) {
            return Vec::new();
        }
        self.paths(|node| {
            let acl = self.truth.acl(node).entries();
            let is_copy = |&(since, perms): &(Zxid, Perms)| {
                Zxid(node.stat().czxid) > since && acl == [Acl::world(perms)]
            };
            self.imposed.iter().any(is_copy)
                && self.mistakes.iter().all(|it| it.path != node.path())
        })
    }

    /// Picks a random application znode that can have children.
    fn any_parent(&mut self) -> Option<String> {
        let mut found =
            self.paths(|node| is_application(node) && !matches!(node.owner(), Owner::Session(_)));
        (!found.is_empty()).then(|| found.swap_remove(self.rng.usize(..found.len())))
    }

    /// Picks a random application znode. Each level is half as likely as the one above it, so that
    /// a recipe's own path is a frequent choice however many children it has.
    fn any_subtree(&mut self) -> Option<String> {
        let mut depth = 1;
        while self.rng.bool() {
            depth += 1;
        }
        (1..=depth).rev().find_map(|depth| {
            let is_level = |node: &Node| node.path().matches('/').count() == depth;
            let level = self.paths(|node| is_application(node) && is_level(node));
            self.rng.choice(level)
        })
    }

    fn revoke(&mut self, fault: usize, paths: Vec<String>, revoked: Perms) {
        let perms = Perms(Perms::ALL.0 & !revoked.0);
        self.imposed.push((self.truth.last_zxid(), perms));
        let left = [Acl::world(perms)];
        let mut requests = Vec::new();
        for path in paths {
            requests.push(self.setting_acl(&path, &left));
            let node = self.truth.get(&path);
            let acl = node.map(|node| self.truth.acl(node).entries().to_vec());
            self.schedule_revert(fault, path, acl);
        }
        self.operate_as_one(requests);
    }

    /// Sets a hard quota of zero znodes or zero bytes on `root`.
    fn exhaust_quota(&mut self, fault: usize, root: &str) {
        let limit = ["countHardLimit=0", "byteHardLimit=0"][self.rng.usize(..2)];
        self.note(|| format!("an operator sets the quota of {root}: {limit}"));
        let mut path = QUOTAS.to_owned();
        let mut requests = Vec::new();
        for name in root.split('/').skip(1) {
            path.extend(["/", name]);
            requests.push(creating(&path, None));
        }
        let limits = format!("{path}/zookeeper_limits");
        requests.push(creating(&limits, Some(limit.as_bytes())));
        requests.push(creating(&format!("{path}/zookeeper_stats"), None));
        self.operate_as_one(requests);
        self.schedule_revert(fault, limits, None);
    }

    /// Records a change. If it repeats an earlier one, the state before that one is restored.
    fn schedule_revert(&mut self, fault: usize, path: String, acl: Option<Vec<Acl<'static>>>) {
        if self.mistakes.is_empty() {
            self.after(REVERT_INTERVAL, Event::Revert);
        }
        let mut earlier = self.mistakes.iter_mut();
        match earlier.find(|other| other.path == path && other.acl.is_some() == acl.is_some()) {
            Some(earlier) => {
                earlier.fault = fault;
                earlier.is_over = false;
            }
            None => self.mistakes.push(Mistake {
                fault,
                path,
                acl,
                is_over: false,
            }),
        }
    }

    fn setting_acl(&mut self, path: &str, acl: &[Acl<'_>]) -> (OpCode, Vec<u8>) {
        self.note(|| format!("an operator sets the ACL of {path}: {acl:?}"));
        let acl = Some(acl.to_vec());
        let version = -1;
        let request = SetAclRequest { path, acl, version };
        (OpCode::SetAcl, request.to_vec())
    }
}

fn is_application(node: &Node) -> bool {
    let path = node.path();
    path != "/" && !path.starts_with("/zookeeper") && !path.starts_with("/quorate")
}

fn creating(path: &str, data: Option<&[u8]>) -> (OpCode, Vec<u8>) {
    let request = CreateRequest {
        path,
        data,
        acl: Some(vec![Acl::world(Perms::ALL)]),
        flags: 0,
    };
    (OpCode::Create, request.to_vec())
}
