//! Tests of the runtime's contract with its peer: completions are reported, and never early.

use std::io::{self, Read, Write};
use std::net::{IpAddr, Ipv4Addr};

use quorate_proto::{CreateTxn, SessionId, SetDataTxn, Txn, Zxid};
use quorate_testkit::ports::free_port;
use quorate_testkit::{PATIENCE, until};
use tokio::io::AsyncReadExt;
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::runtime::Runtime;
use tokio::task::yield_now;

use super::*;
use crate::config::{self, Members, PeerType};
use crate::member::{Inbox, Outbox, Received};
use crate::pipeline::Phase;
use crate::storage::StorageOptions;
use crate::storage::disk::RealDisk;
use crate::storage::disk_faults::DiskFaults;
use crate::storage::writer::StorageWriter;
use crate::test_entries::TestEntry;
use crate::tree::Tree;
use crate::zab::{Entry, Position};

/// One running member, without clients.
struct Bench {
    service: Arc<Service>,
    quorum: Arc<MemberRuntime>,
    disk: DiskFaults,
}

impl Drop for Bench {
    fn drop(&mut self) {
        self.disk.hang(false);
        self.quorum.begin_stop();
    }
}

impl Bench {
    /// Starts server 1 of `voters` with `entries` in its log. The other servers are down.
    async fn start(voters: i64, entries: &[Entry]) -> Self {
        Self::start_with(voters, entries, |_| {}).await
    }

    /// Like `start`, but `prepare` can change the configuration or the files first.
    async fn start_with(voters: i64, entries: &[Entry], prepare: impl FnOnce(&mut Config)) -> Self {
        let mut members = Members::default();
        let (mut own, _) = Ports::any(IpAddr::V4(Ipv4Addr::LOCALHOST)).unwrap();
        for id in 1..=voters {
            let (other, _) = Ports::any(IpAddr::V4(Ipv4Addr::LOCALHOST)).unwrap();
            let ports = if id == 1 { &own } else { &other };
            let member = config::Member::new(ports.address().unwrap(), PeerType::Participant, None);
            members.servers.insert(ServerId(id), member);
        }
        own.client = None;
        let mut config = Config::temporary().unwrap();
        config.ensemble = Some(config::Ensemble::new(ServerId(1), members));
        (config.init_limit, config.sync_limit) = (20, 4);
        prepare(&mut config);
        let disk = DiskFaults::default();
        let real = Arc::new(RealDisk::with(disk.clone()));
        let storage = Storage::on(real, StorageOptions::new(&config.data_dir));
        storage.recover().unwrap();
        let mut writer = StorageWriter::new(storage.clone(), Zxid(0));
        writer.append(entries).unwrap();
        writer.sync().unwrap();
        let member = MemberRuntime::recover(config, &storage, 1).await.unwrap();
        let (service, _) = member.state();
        let clients = ClientListener::new(&service, None);
        let quorum = MemberRuntime::start(member, &clients, Faults::default()).unwrap();
        quorum.serve(own);
        Bench {
            service,
            quorum,
            disk,
        }
    }

    fn last_zxid(&self) -> Zxid {
        self.service.tree().last_zxid()
    }

    async fn leads(&self) {
        until("a leader", async || self.service.mode() == Mode::Leading).await;
    }
}

/// Creates a znode in a tree, and returns the log entry.
fn create(tree: &mut Tree, counter: u32, path: &str) -> Entry {
    let txn = Txn::Create(CreateTxn {
        path,
        data: None,
        acl: None,
        ephemeral: false,
        parent_cversion: -1,
    });
    let entry = Entry::logged(1, Zxid::new(1, counter), txn, None);
    entry.apply_to(tree);
    entry
}

#[tokio::test]
async fn commit_waits_for_durability() {
    let bench = Bench::start(1, &[]).await;
    bench.leads().await;
    let before = bench.last_zxid();
    bench.disk.hang(true);
    bench.service.expire_session(SessionId(7));
    until("an fsync", async || bench.disk.is_blocking()).await;
    // After this, every committed transaction is in the tree.
    bench.service.apply_queue.wait_until_applied();
    assert_eq!(bench.last_zxid(), before);
    bench.disk.hang(false);
    until("applied", async || bench.last_zxid() > before).await;
}

/// Returns a member that is blocked in the fsync of one transaction, and has queued a second.
async fn with_queued_transaction() -> Bench {
    let bench = Bench::start(2, &[]).await;
    bench.disk.hang(true);
    for counter in [1, 2] {
        bench.quorum.io.disk.push(DiskWork::Append {
            entries: vec![Entry::opening(counter.into(), Zxid::new(1, counter), None)],
            position: Position(counter.into()),
        });
        until("an fsync", async || bench.disk.is_blocking()).await;
    }
    bench
}

#[tokio::test]
async fn stop_writes_the_queued_transactions() {
    let bench = with_queued_transaction().await;
    let resume_disk = async {
        until("the stop", async || bench.quorum.member.is_stopped()).await;
        bench.disk.hang(false);
    };
    tokio::join!(bench.quorum.stop(), resume_disk);
    let report = bench.quorum.storage.inspect().unwrap();
    assert_eq!(report.last_zxid, Zxid::new(1, 2));
}

#[tokio::test]
async fn stop_without_waiting_drops_the_queued_transactions() {
    let bench = with_queued_transaction().await;
    bench.quorum.begin_stop();
    bench.disk.hang(false);
    bench.quorum.stop().await;
    let report = bench.quorum.storage.inspect().unwrap();
    assert_eq!(report.last_zxid, Zxid::new(1, 1));
}

#[tokio::test]
async fn truncation_rolls_the_tree_back() {
    let entries = [1, 2, 3].map(|n| Entry::opening(n.into(), Zxid::new(1, n), None));
    let bench = Bench::start(2, &entries).await;
    assert_eq!(bench.last_zxid(), Zxid::new(1, 3));
    let zxid = Zxid::new(1, 1);
    bench.quorum.io.disk.push(DiskWork::Truncate { zxid });
    until("truncated", async || bench.last_zxid() == zxid).await;
    assert_eq!(bench.service.tree().sessions().len(), 1);
}

#[tokio::test]
async fn data_missing_on_the_leader_is_set_aside_before_a_snapshot_replaces_it() {
    let mut tree = Tree::new();
    let bench = Bench::start(2, &[create(&mut tree, 1, "/kept")]).await;
    let replaced = bench.service.config.data_dir.join("replaced");
    let install = async |tree: Tree| {
        let (zxid, link) = (tree.last_zxid(), Link(1));
        let tree = Box::new(tree);
        bench.quorum.io.disk.push(DiskWork::Install {
            link,
            tree,
            diverged_after: None,
        });
        until("installed", async || bench.last_zxid() == zxid).await;
    };
    create(&mut tree, 2, "/more");
    install(tree).await;
    assert!(!replaced.exists());
    let mut other = Tree::new();
    create(&mut other, 9, "/other");
    install(other).await;
    assert!(replaced.join("snapshot.100000002").exists());
}

/// Uses a single-threaded runtime, so that the sending task starts only when this one yields.
#[tokio::test]
async fn snapshot_transfer_waits_until_its_zxid_is_applied() {
    let bench = Bench::start(1, &[]).await;
    bench.leads().await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let stream = TcpStream::connect(address).await.unwrap();
    let end = |id, stream: TcpStream| {
        let socket = LinkSocket::new(stream.into(), address, PATIENCE, Faults::default());
        LinkEnd::new(Link(id), socket)
    };
    let link = end(100, stream);
    let (learner, _) = listener.accept().await.unwrap();
    let learner = end(101, learner);
    let quorum = &bench.quorum;
    quorum.member.accepted(quorum, Arc::clone(&link));

    let zxid = Zxid::new(quorum.member.peer().epoch(), 1);
    assert!(bench.last_zxid() < zxid);
    quorum.dump(SnapshotSender::new(link, zxid));
    yield_now().await;
    bench.service.expire_session(SessionId(7));

    let mut inbox = Inbox::from_leader();
    let received = loop {
        if let Some(received) = inbox.take().unwrap() {
            break received;
        }
        let read = timeout(Duration::from_secs(30), learner.read(&mut inbox));
        assert!(read.await.expect("a snapshot").unwrap());
    };
    let Received::Packet(packet) = received else {
        panic!("{received:?}");
    };
    assert_eq!(packet, Packet::Snapshot { zxid });
}

/// Returns a link with a short timeout, and its other end.
async fn link() -> (Arc<MemberLink>, std::net::TcpStream) {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let stream = TcpStream::connect(address).await.unwrap();
    let (other, _) = listener.accept().unwrap();
    other.set_read_timeout(Some(PATIENCE)).unwrap();
    let time_limit = Duration::from_millis(100);
    let socket = LinkSocket::new(stream.into(), address, time_limit, Faults::default());
    (LinkEnd::new(Link(100), socket), other)
}

#[tokio::test]
async fn snapshot_transfer_times_out_if_the_leader_stalls() {
    let (link, mut leader) = link().await;
    let mut outbox = Outbox::default();
    outbox.push(&Packet::Snapshot { zxid: Zxid(5) });
    outbox.send(|bytes| leader.write(bytes));
    let mut inbox = Inbox::from_leader();
    let receiving = async {
        while link.read(&mut inbox).await? {
            while inbox.take().unwrap().is_some() {}
        }
        Ok(())
    };
    let received: io::Result<()> = timeout(PATIENCE, receiving)
        .await
        .expect("the read never times out");
    assert_eq!(received.unwrap_err().kind(), io::ErrorKind::TimedOut);
}

#[tokio::test]
async fn snapshot_transfer_times_out_if_the_learner_stops_reading() {
    let (link, _learner) = link().await;
    let endless = vec![0; 64 << 20];
    let sent = timeout(PATIENCE, link.write_all(&endless)).await;
    let error = sent.expect("the write never times out").unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::TimedOut);
}

#[test]
fn link_can_be_closed_during_a_snapshot_transfer() {
    let runtime = Runtime::new().unwrap();
    let (_bench, mut learner, _hold) = runtime.block_on(async {
        let bench = Bench::start(2, &[]).await;
        let (link, learner) = link().await;
        let hold = SnapshotSender::new(Arc::clone(&link), Zxid(0));
        link.close();
        runtime.spawn(Arc::clone(&bench.quorum).run(link, None));
        (bench, learner, hold)
    });
    let end = learner.read(&mut [0]);
    // A normal shutdown would hang on a task that never yields.
    runtime.shutdown_background();
    assert_eq!(end.expect("it is not closed"), 0);
}

#[tokio::test]
async fn link_added_after_shutdown_is_closed() {
    let bench = Bench::start(2, &[]).await;
    let (link, _other) = link().await;
    bench.quorum.stop().await;
    let running = Arc::clone(&bench.quorum).run(link, None);
    timeout(PATIENCE, running).await.expect("it stays open");
}

#[tokio::test]
async fn task_panic_stops_the_member() {
    let bench = Bench::start(2, &[]).await;
    bench.quorum.spawn(async { panic!("on purpose") });
    let panicked = || {
        let phase = bench.service.status.subscribe_phase();
        matches!(&*phase.borrow(), Phase::Stopped(Some(cause)) if matches!(**cause, ServerError::Panicked))
    };
    until("the end of the service", async || panicked()).await;
    let halted = || bench.quorum.member.is_stopped();
    until("the end of the member", async || halted()).await;
}

#[tokio::test]
async fn startup_keeps_a_logged_reconfiguration() {
    let zxid = Zxid::new(1, 1);
    let line = |sid| format!("server.{sid}=127.0.0.1:{}:{}\n", free_port(), free_port());
    let text = (2..=6).map(line).collect::<String>() + &format!("version={zxid:x}");
    let change: Membership = text.parse().unwrap();
    let txn = Txn::Reconfig(SetDataTxn {
        path: "/zookeeper/config",
        data: Some(text.as_bytes()),
        version: -1,
    });
    let bench = Bench::start_with(3, &[Entry::logged(1, zxid, txn, None)], |config| {
        config.reconfig_enabled = true;
        // Server 2 keeps its address, or the file would count as another ensemble's.
        let servers = &mut config.ensemble.as_mut().unwrap().members.servers;
        servers.insert(ServerId(2), change.members.servers[&ServerId(2)].clone());
        DynamicFiles::new(config).propose(&change).unwrap();
    })
    .await;
    assert_eq!(bench.quorum.member.peer().membership().1, Some(&change));
    assert!(
        bench
            .service
            .config
            .data_dir
            .join("members.dynamic.next")
            .exists()
    );
}

#[tokio::test]
async fn second_host_with_the_id_of_a_connected_learner_is_rejected() {
    let bench = Bench::start_with(2, &[], |config| {
        let servers = &mut config.ensemble.as_mut().unwrap().members.servers;
        servers.get_mut(&ServerId(2)).unwrap().role = PeerType::Observer;
        config.standalone_enabled = false;
    })
    .await;
    bench.leads().await;
    let port = bench.quorum.addresses_of(ServerId(1))[0].port;
    let mut connections = Vec::new();
    for (host, is_accepted) in [(2, true), (1, true), (2, false)] {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, host], 0).into()).unwrap();
        let mut stream = socket.connect(([127, 0, 0, 1], port).into()).await.unwrap();
        let mut outbox = Outbox::default();
        outbox.push(&Packet::LearnerInfo {
            observer: true,
            accepted: 0,
            history: 0,
            sid: ServerId(2),
            config_version: Zxid(0),
            ensemble: None,
        });
        stream.writable().await.unwrap();
        outbox.send(|bytes| stream.try_write(bytes));
        let response = timeout(PATIENCE, stream.read_u8()).await.unwrap();
        assert_eq!(response.is_ok(), is_accepted);
        connections.push(stream);
    }
}
