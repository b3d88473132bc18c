//! Embedded replicas on the operator's hosts. They run the production rules and files; this module
//! replaces only their timers and the connections of their inquiries.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::task::{Context, Waker};

use futures::future::LocalBoxFuture;
use quorate_server::replica::{
    Address, Directory, Entry, List, Reconciler, ReplicaIdentity, Replies, Reply, Review, Status,
    Write, enter,
};

use super::{Operator, require};
use crate::ensemble_simulator::member::{DATA_DIR, Process};
use crate::ensemble_simulator::plan::{Death, MILLI};

/// The running replicas, by host.
pub(super) struct Replicas<'a> {
    pub(super) operator: &'a mut Operator,
    running: BTreeMap<usize, Replica>,
    /// The hosts that have ever run with a list that names them.
    ever_listed: BTreeSet<usize>,
}

struct Replica {
    reconciler: Reconciler,
    /// The replies that it has collected. It acts on them in its next step, when they may be stale.
    replies: Option<Replies>,
    writes: Vec<LocalBoxFuture<'static, ()>>,
    has_started: bool,
    /// The outcome of its last decision, for the report of a violation.
    verdict: String,
}

pub(super) fn list(hosts: &[usize]) -> List {
    List::new(hosts.iter().map(|host| format!("m{host}"))).unwrap()
}

fn host_of(address: &Address) -> usize {
    address.to_string()[1..].parse().unwrap()
}

fn is_listed(host: usize, list: &List) -> bool {
    list.iter().any(|it| host_of(it) == host)
}

impl<'a> Replicas<'a> {
    pub(super) fn new(operator: &'a mut Operator) -> Self {
        Replicas {
            operator,
            running: BTreeMap::new(),
            ever_listed: BTreeSet::new(),
        }
    }

    pub(super) fn hosts(&self) -> Vec<usize> {
        self.running.keys().copied().collect()
    }

    /// Starts a replica, after ending its previous process.
    pub(super) fn start(&mut self, host: usize, list: &List) {
        self.stop(host, Death::Killed);
        self.operator
            .world
            .note(|| format!("! start m{host} with {list}"));
        let replica = Replica {
            reconciler: Reconciler {
                address: format!("m{host}").parse().unwrap(),
                list: list.clone(),
            },
            replies: None,
            writes: Vec::new(),
            has_started: false,
            verdict: String::new(),
        };
        self.running.insert(host, replica);
        if is_listed(host, list) {
            self.ever_listed.insert(host);
        }
        if let Some(identity) = self.identity(host) {
            self.start_member(host, identity);
        }
    }

    /// Ends a replica, and returns the list that it had.
    pub(super) fn stop(&mut self, host: usize, death: Death) -> Option<List> {
        self.operator.crash(&[host], death);
        Some(self.running.remove(&host)?.reconciler.list)
    }

    /// Returns whether a replica is running with this list.
    pub(super) fn has_list(&self, host: usize, list: &List) -> bool {
        self.running
            .get(&host)
            .is_some_and(|it| it.reconciler.list == *list)
    }

    pub(super) fn is_ready(&self, host: usize) -> bool {
        self.running[&host].has_started && self.operator.is_serving(host)
    }

    fn identity(&self, host: usize) -> Option<ReplicaIdentity> {
        ReplicaIdentity::read(&self.directory(host)).unwrap()
    }

    /// Lets some replicas take a step, and advances the time by up to a quarter of a second.
    pub(super) fn step(&mut self) {
        for host in self.hosts() {
            if self.operator.world.rng.bool() {
                match self.replica(host).replies.take() {
                    Some(replies) => self.decide(host, replies),
                    None => self.inquire(host),
                }
            }
        }
        let longest = MILLI << self.operator.world.rng.u32(2..9);
        let time = self.operator.world.rng.u64(..longest);
        self.operator.pass(time);
        self.expect_listed_voters();
    }

    /// Requires that no member counts the vote of a replica that has never listed itself.
    fn expect_listed_voters(&self) {
        for process in self.running.keys().filter_map(|host| self.process(*host)) {
            for voter in List::of_voters(&process.member.config().members).iter() {
                let is_entitled = self.ever_listed.contains(&host_of(voter));
                assert!(is_entitled, "unlisted voter: {voter}{}", self.describe());
            }
        }
    }

    pub(super) fn describe(&self) -> String {
        let line = |(host, it): (&usize, &Replica)| {
            format!("\n  m{host} with {}: {}", it.reconciler.list, it.verdict)
        };
        self.operator.describe() + &String::from_iter(self.running.iter().map(line))
    }

    fn inquire(&mut self, host: usize) {
        let own = self.replica(host).reconciler.clone();
        let others = match self.process(host) {
            Some(process) => own.consulted(&process.member),
            None => own
                .list
                .iter()
                .filter(|it| **it != own.address)
                .cloned()
                .collect(),
        };
        let mut replies = Replies::new();
        for other in others {
            let reply = self.answer(host_of(&other), &own.address);
            replies.insert(other, reply);
        }
        self.replica(host).replies = Some(replies);
    }

    fn answer(&mut self, host: usize, asker: &Address) -> Reply {
        let from = self.operator.at(host_of(asker));
        let is_cut = self
            .operator
            .world
            .net
            .votes_are_cut(from, self.operator.at(host));
        let Some(Replica { reconciler, .. }) = self.running.get(&host).filter(|_| !is_cut) else {
            return Reply::Unreachable("down or partitioned".to_owned());
        };
        let Some(process) = self.process(host) else {
            return Reply::Status(Status {
                address: reconciler.address.clone(),
                list: reconciler.list.clone(),
                member: None,
            });
        };
        let service = &process.service.service;
        let status = reconciler.status(service, &process.member, asker);
        if let Some(write) = Reconciler::admission(service, &process.member, asker) {
            self.submit(host, write);
        }
        Reply::Status(status)
    }

    fn decide(&mut self, host: usize, replies: Replies) {
        let own = self.replica(host).reconciler.clone();
        let Some(process) = self.process(host) else {
            match enter(&own.address, &own.list, &replies) {
                Ok(Entry::Found) if !is_listed(host, &own.list) => {
                    panic!("unlisted founder: m{host}{}", self.describe());
                }
                Ok(entry) => {
                    let identity =
                        ReplicaIdentity::record(&self.directory(host), own.address, entry);
                    self.start_member(host, identity.unwrap());
                }
                Err(reasons) => self.replica(host).verdict = reasons.join("; "),
            }
            return;
        };
        let contact = Reconciler::unknown_member(&process.member, &replies).map(|(id, _)| id);
        let review = own.review(&process.service.service, &process.member, replies);
        self.operator
            .member(host)
            .running()
            .contacts
            .extend(contact);
        match review {
            Review::Change(write) => self.submit(host, write),
            review => {
                self.replica(host).has_started |= !matches!(review, Review::Blocked(_));
                self.replica(host).verdict = format!("{review:?}");
            }
        }
    }

    fn submit(&mut self, host: usize, write: Write) {
        let at = self.operator.at(host);
        let writes = &mut self.running.get_mut(&host).unwrap().writes;
        require(self.operator.world.serve(at, |hosted| {
            let service = Arc::clone(&hosted.service);
            writes.push(Box::pin(async move {
                write.submit(&service).await;
            }));
            let mut context = Context::from_waker(Waker::noop());
            writes.retain_mut(|write| write.as_mut().poll(&mut context).is_pending());
        }));
    }

    fn start_member(&mut self, host: usize, identity: ReplicaIdentity) {
        identity.store(&self.directory(host)).unwrap();
        let at = self.operator.at(host);
        let ids = &mut self.operator.world.net.assigned;
        let owner = *ids.entry(identity.id).or_insert(at);
        assert!(owner == at, "one id on two hosts: {identity:?}");
        self.operator
            .world
            .note(|| format!("! m{host} has the id {}", identity.id));
        let member = self.operator.member(host);
        member.id = identity.id;
        member.is_replica = true;
        member.zoo_cfg = None;
        // With a replica's settings, a sole voter needs the file `initialize`.
        member.blank = identity.lines.servers.len() == 1;
        member.configured.members = identity.lines;
        self.operator.start(&[host]);
    }

    fn directory(&self, host: usize) -> Directory {
        Directory::new(Arc::new(self.operator.disk(host)), Path::new(DATA_DIR)).unwrap()
    }

    fn process(&self, host: usize) -> Option<&Process> {
        self.operator.world.members[self.operator.at(host)]
            .process
            .as_deref()
    }

    fn replica(&mut self, host: usize) -> &mut Replica {
        self.running.get_mut(&host).unwrap()
    }
}
