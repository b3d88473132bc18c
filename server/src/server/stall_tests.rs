//! Members whose request processing stalls, as it does for a very large transaction.

use std::sync::{Arc, mpsc};
use std::thread;
use std::time::Duration;

use quorate_proto::{ErrorCode, OpCode};
use quorate_testkit::raw::{RawClient, znode};
use quorate_testkit::wait_until;
use tokio::runtime::{Builder, Runtime};

use super::Server;
use crate::{Ensemble, ServerId};

/// Longer than `leaderSilenceLimit`, and than the test ensemble's `syncLimit` of two seconds.
const STALL: Duration = Duration::from_secs(3);

/// Three members, each on a runtime of its own with a single worker.
struct Members {
    ensemble: Ensemble,
    leader: ServerId,
    runtimes: Vec<Runtime>,
}

impl Members {
    fn start(configure: fn(&mut crate::config::Config)) -> Self {
        let runtime = || {
            Builder::new_multi_thread()
                .worker_threads(1)
                .enable_all()
                .build()
        };
        let runtimes: Vec<Runtime> = (0..3).map(|_| runtime().unwrap()).collect();
        let builder = Ensemble::builder().configure(configure);
        let mut ensemble = runtimes[0].block_on(builder.start()).unwrap();
        for (id, runtime) in ensemble.ids().into_iter().zip(&runtimes).skip(1) {
            runtime.block_on(ensemble.kill(id));
            runtime.block_on(ensemble.restart(id)).unwrap();
        }
        let leader = runtimes[0].block_on(ensemble.settled()).unwrap();
        Members {
            ensemble,
            leader,
            runtimes,
        }
    }

    fn server(&self, id: ServerId) -> &Server {
        self.ensemble.server(id).unwrap()
    }

    fn followers(&self) -> Vec<ServerId> {
        let ids = self.ensemble.ids().into_iter();
        ids.filter(|id| *id != self.leader).collect()
    }

    /// Blocks the member's only worker with the request queue and the tree locked, until the
    /// returned sender is dropped.
    fn stall(&self, id: ServerId) -> mpsc::Sender<()> {
        let service = Arc::clone(&self.server(id).service);
        let (release, released) = mpsc::channel();
        let (started, start) = mpsc::channel();
        self.runtimes[id.0 as usize - 1].spawn(async move {
            service.writes.enqueue(|_, _| {
                let _tree = service.tree();
                started.send(()).unwrap();
                released.recv().unwrap_err();
            });
        });
        start.recv().unwrap();
        release
    }

    /// Checks that writes submitted to all members during a stall succeed on the same connections.
    fn assert_writes_survive_stall_of(&self, stalled: &[ServerId]) {
        let epoch = || self.server(self.leader).member_status().unwrap().epoch;
        let connect = |id| RawClient::connect(self.ensemble.client_addr(id).unwrap(), 30_000);
        let mut clients: Vec<RawClient> = self.ensemble.ids().into_iter().map(connect).collect();
        let before = epoch();
        let stalls: Vec<_> = stalled.iter().map(|id| self.stall(*id)).collect();
        for (index, client) in clients.iter_mut().enumerate() {
            client.post(1, OpCode::Create, &znode(&format!("/{index}"), b"", 0));
        }
        thread::sleep(STALL);
        drop(stalls);
        for client in &mut clients {
            assert_eq!(client.message().outcome(), (1, ErrorCode::OK));
        }
        assert_eq!(epoch(), before);
    }
}

#[test]
fn stalled_leader_keeps_its_followers() {
    let members = Members::start(|_| {});
    members.assert_writes_survive_stall_of(&[members.leader]);
}

#[test]
fn stalled_followers_keep_their_leader() {
    let members = Members::start(|_| {});
    members.assert_writes_survive_stall_of(&members.followers());
}

#[test]
fn stalled_leader_keeps_followers_whose_acks_are_unread() {
    let members = Members::start(|_| {});
    let address = members.ensemble.client_addr(members.leader).unwrap();
    let mut client = RawClient::connect(address, 30_000);
    let followers = members.followers().into_iter();
    let followers: Vec<_> = followers.map(|id| members.stall(id)).collect();
    let metrics = &members.server(members.leader).service.telemetry.metrics;
    let before = metrics.proposal_count.get();
    client.post(1, OpCode::Create, &znode("/n", b"", 0));
    wait_until("the proposal", || metrics.proposal_count.get() > before);
    let leader = members.stall(members.leader);
    drop(followers);
    thread::sleep(STALL);
    drop(leader);
    assert_eq!(client.message().outcome(), (1, ErrorCode::OK));
}

#[test]
fn leader_with_a_full_apply_queue_keeps_its_followers() {
    let members = Members::start(|_| {});
    let leader = members.server(members.leader);
    let address = members.ensemble.client_addr(members.leader).unwrap();
    let mut client = RawClient::connect(address, 30_000);
    let epoch = leader.member_status().unwrap().epoch;
    leader.service.apply_queue.fill(|| thread::sleep(STALL));
    assert_eq!(client.create("/n", b"", 0), ErrorCode::OK);
    assert_eq!(leader.member_status().unwrap().epoch, epoch);
}

#[test]
fn leader_with_a_stalled_disk_keeps_committing() {
    let members = Members::start(|config| config.sync_limit = 1000);
    let epoch = || {
        members
            .server(members.leader)
            .member_status()
            .unwrap()
            .epoch
    };
    let before = epoch();
    members.ensemble.hang_disk(members.leader, true);
    for id in members.ensemble.ids() {
        let mut client = RawClient::connect(members.ensemble.client_addr(id).unwrap(), 30_000);
        assert_eq!(client.create(&format!("/{id}"), b"", 0), ErrorCode::OK);
    }
    assert_eq!(epoch(), before);
    members.ensemble.hang_disk(members.leader, false);
}

#[test]
#[ignore = "slow"]
fn leader_that_stays_stalled_is_replaced() {
    let members = Members::start(|config| config.sync_limit = 2);
    let _stall = members.stall(members.leader);
    let leads = |id| members.server(id).member_status().unwrap().leads;
    wait_until("a follower leads", || {
        members.followers().into_iter().any(leads)
    });
}
