use std::collections::HashSet;
use std::sync::{OnceLock, Weak};
use std::time::Instant;

use proptest::prelude::*;
use quorate_proto::Zxid;
use quorate_testkit::raw::framed;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};

use tokio::net::TcpListener;

use super::*;
use crate::config::Ensemble;
use crate::zab::{Features, Role};

const PATIENCE: Duration = Duration::from_secs(10);

/// A member that consists only of its election port.
struct Node {
    id: i64,
    /// Its initial membership.
    membership: Membership,
    port: ElectionPort,
    events: UnboundedReceiver<Input>,
    faults: Faults,
    /// The votes that it sends on a new connection, as a peer would.
    current: Arc<Mutex<BTreeMap<ServerId, Notification>>>,
}

/// Starts members on pre-bound ports, so that each knows all addresses.
async fn nodes<const N: usize>(sids: [i64; N]) -> [Node; N] {
    let mut listeners = Vec::new();
    let mut text = String::new();
    for sid in sids {
        let port = quorate_testkit::ports::free_port();
        let listener = Listener::bind(([127, 0, 0, 1], port).into(), None).unwrap();
        text += &format!("server.{sid}=127.0.0.1:1:{port}\n");
        listeners.push(listener);
    }
    let membership: Membership = text.parse().unwrap();
    let mut listeners = listeners.into_iter();
    sids.map(|sid| Node::start(sid, &membership, listeners.next().unwrap()))
}

fn config(id: i64, membership: &Membership) -> Config {
    let mut config = Config::new("");
    config.tick_time = Duration::from_millis(100);
    config.sync_limit = 5;
    config.ensemble = Some(Ensemble::new(ServerId(id), membership.members.clone()));
    config
}

impl Node {
    fn start(id: i64, membership: &Membership, listener: Listener) -> Node {
        let config = config(id, membership);
        let faults = Faults::default();
        let (told, events) = unbounded_channel();
        let current = Arc::<Mutex<BTreeMap<ServerId, Notification>>>::default();
        let own_port = Arc::<OnceLock<Weak<Port>>>::default();
        let (votes, sender) = (Arc::clone(&current), Arc::clone(&own_port));
        let on_event = move |event| {
            if let Input::Reachable {
                sid,
                reachable: true,
            } = event
                && let Some(port) = sender.get().and_then(Weak::upgrade)
                && let Some(vote) = votes.lock().get(&sid)
            {
                port.send(sid, vote);
            }
            let _ = told.send(event);
        };
        let (members, security) = ([membership.clone().into()], Arc::default());
        let port = ElectionPort::start(&config, &members, &security, faults.clone(), on_event);
        own_port.get_or_init(|| Arc::downgrade(&port.port));
        port.open(listener);
        Node {
            id,
            membership: membership.clone(),
            port,
            events,
            faults,
            current,
        }
    }

    fn address(&self) -> SocketAddr {
        let addresses = self.port.port.addresses.read();
        SocketAddr::new([127, 0, 0, 1].into(), addresses[&ServerId(self.id)][0].port)
    }

    /// Sends a vote, and asserts that it is the next to arrive.
    async fn tells(&self, other: &mut Node, round: i64) {
        self.send(other.id, round);
        assert_eq!(other.next_vote().await, (self.id, round));
    }

    /// Stops the member, and binds its address.
    async fn make_way(self) -> TcpListener {
        let address = self.address();
        self.port.shutdown().await;
        TcpListener::bind(address).await.unwrap()
    }

    fn send(&self, to: i64, round: i64) {
        let mut current = self.current.lock();
        self.port.send(ServerId(to), &vote(round));
        if to > 0 {
            current.insert(ServerId(to), vote(round));
        }
    }

    async fn next(&mut self) -> Input {
        let event = timeout(PATIENCE, self.events.recv()).await;
        event.unwrap().unwrap()
    }

    /// Returns the sender and round of the next vote.
    async fn next_vote(&mut self) -> (i64, i64) {
        loop {
            if let Input::Notified { from, notification } = self.next().await {
                return (from.0, notification.round);
            }
        }
    }

    async fn await_reachable(&mut self, other: i64, is: bool) {
        loop {
            if let Input::Reachable { sid, reachable } = self.next().await
                && (sid, reachable) == (ServerId(other), is)
            {
                return;
            }
        }
    }
}

fn vote(round: i64) -> Notification {
    Notification {
        is_serving: false,
        is_founding: false,
        state: Role::Looking,
        leader: ServerId(1),
        zxid: Zxid(2),
        round,
        epoch: 3,
        format: 2,
        config: Bytes::from_static(b"server.1=h:1:2\nversion=0"),
        proposed: Bytes::new(),
        features: Features::ALL,
        awaited: Vec::new(),
        ensemble_id: crate::zab::EnsembleId::NONE,
        client_data: crate::zab::ClientData::Unknown,
        tree: None,
        committed_version: Zxid(0),
        stored_voters: Vec::new(),
    }
}

/// Connects as a mock server with the ID `sid` and the election address `address`.
async fn call(node: &Node, sid: i64, address: &str) -> TcpStream {
    let mut stream = TcpStream::connect(node.address()).await.unwrap();
    let mut greeting = BytesMut::new();
    greeting.put_i64(-65536);
    greeting.put_i64(sid);
    greeting.put_i32(i32::try_from(address.len()).unwrap());
    greeting.put_slice(address.as_bytes());
    stream.write_all(&greeting).await.unwrap();
    stream
}

/// Accepts a connection from a node, and reads its initial message.
async fn answer(listener: &TcpListener) -> (TcpStream, InitialMessage) {
    let (mut stream, _) = timeout(PATIENCE, listener.accept()).await.unwrap().unwrap();
    let greeting = InitialMessage::read(&mut stream).await.unwrap();
    (stream, greeting)
}

async fn read_vote(stream: &mut TcpStream) -> Notification {
    let read = async {
        let length = stream.read_i32().await.unwrap();
        let mut payload = vec![0; usize::try_from(length).unwrap()];
        stream.read_exact(&mut payload).await.unwrap();
        Notification::decode(payload.into()).unwrap()
    };
    timeout(PATIENCE, read).await.unwrap()
}

async fn await_closed(mut stream: TcpStream) {
    let mut rest = Vec::new();
    let end = timeout(PATIENCE, stream.read_to_end(&mut rest)).await;
    // A reset also counts as closed.
    let _ = end.unwrap();
}

#[tokio::test]
async fn votes_flow_both_ways_regardless_of_the_initiator() {
    for sids in [[1, 2], [2, 1]] {
        let [mut first, mut second] = nodes(sids).await;
        first.tells(&mut second, 7).await;
        second.tells(&mut first, 8).await;
    }
}

#[tokio::test]
async fn votes_can_be_sent_from_any_thread() {
    let [mut one, two] = nodes([1, 2]).await;
    std::thread::scope(|scope| {
        scope.spawn(|| two.send(1, 3));
    });
    assert_eq!(one.next_vote().await, (2, 3));
}

#[tokio::test]
async fn concurrent_connects_form_a_full_mesh() {
    let sids = [1, 2, 3, 4, 5];
    let mut nodes = nodes(sids).await;
    for node in &nodes {
        for to in sids.into_iter().filter(|to| *to != node.id) {
            node.send(to, node.id);
        }
    }
    for node in &mut nodes {
        let mut heard = HashSet::new();
        while heard.len() < 4 {
            let (from, round) = node.next_vote().await;
            assert_eq!(from, round);
            heard.insert(from);
        }
    }
}

#[tokio::test]
async fn newer_vote_replaces_a_queued_one() {
    let [mut one, two] = nodes([1, 2]).await;
    two.tells(&mut one, 1).await;
    two.faults.cut_to(ServerId(1));
    for round in 2..10 {
        two.send(1, round);
    }
    two.faults.heal();
    two.send(1, 10);
    let (_, first) = one.next_vote().await;
    assert!(first == 9 || first == 10, "{first}");
}

#[tokio::test]
async fn new_connection_carries_no_earlier_vote() {
    let [mut one, mut two] = nodes([1, 2]).await;
    one.tells(&mut two, 5).await;
    let address = two.address();
    two.port.shutdown().await;
    one.await_reachable(2, false).await;
    one.send(2, 6);
    one.current.lock().clear();
    let listener = Listener::bind(address, None).unwrap();
    let mut again = Node::start(2, &one.membership, listener);
    again.tells(&mut one, 7).await;
    one.tells(&mut again, 8).await;
}

#[tokio::test]
async fn stopped_server_is_reported_unreachable_immediately() {
    for is_the_first in [true, false] {
        let [one, mut two] = nodes([1, 2]).await;
        one.tells(&mut two, 1).await;
        tokio::time::sleep(peer_task::MIN_CONNECTION_LIFE).await;
        let (gone, mut left) = if is_the_first { (one, two) } else { (two, one) };
        tokio::time::pause();
        // A running blocking task keeps the paused clock from advancing to the next timer.
        let (reported, report) = std::sync::mpsc::channel::<()>();
        tokio::task::spawn_blocking(move || report.recv_timeout(quorate_testkit::PATIENCE));
        let since = tokio::time::Instant::now();
        drop(gone.port);
        left.await_reachable(gone.id, false).await;
        assert_eq!(since.elapsed(), Duration::ZERO);
        tokio::time::resume();
        drop(reported);
    }
}

#[tokio::test]
async fn broken_connection_is_reestablished_immediately() {
    let [mut node] = nodes([1]).await;
    let mut stream = call(&node, 9, "127.0.0.1:9").await;
    node.await_reachable(9, true).await;
    node.send(9, 4);
    assert_eq!(read_vote(&mut stream).await.round, 4);
    drop(stream);
    // Server 9 is in no configuration, so it is forgotten instead of redialed.
    node.await_reachable(9, false).await;
    assert!(node.port.port.peers.lock().is_empty());

    let [mut one, two] = nodes([1, 2]).await;
    let listener = two.make_way().await;
    let mut stream = call(&one, 2, "127.0.0.1:9").await;
    one.await_reachable(2, true).await;
    one.send(2, 4);
    assert_eq!(read_vote(&mut stream).await.round, 4);
    tokio::time::sleep(peer_task::MIN_CONNECTION_LIFE).await;
    drop(stream);
    let (again, greeting) = answer(&listener).await;
    assert_eq!(greeting.sid, ServerId(1));
    assert_eq!(greeting.addresses[0].port, one.address().port());
    await_closed(again).await;
}

#[tokio::test]
async fn redials_back_off_while_a_proxy_accepts_and_closes() {
    let [one, two] = nodes([1, 2]).await;
    let proxy = one.make_way().await;
    two.send(1, 3);
    let mut pauses = Vec::new();
    while pauses.last() < Some(&Duration::from_millis(750)) {
        assert!(pauses.len() < 20, "no backoff: {pauses:?}");
        let since = Instant::now();
        drop(answer(&proxy).await);
        pauses.push(since.elapsed());
    }
}

#[tokio::test]
async fn joining_server_announces_its_address() {
    let [node] = nodes([1]).await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    let others = format!("server.2=127.0.0.1:1:{port}\n").parse().unwrap();
    node.port.set_members(&[Arc::new(others)]);
    node.send(2, 1);
    let (_stream, greeting) = answer(&listener).await;
    assert_eq!(greeting.addresses[0].port, node.address().port());
}

#[tokio::test]
async fn unconfigured_servers_get_a_response() {
    let [mut node] = nodes([5]).await;
    let mut larger = call(&node, 9, "0.0.0.0:1").await;
    larger.write_all(&framed(&vote(3).encode())).await.unwrap();
    assert_eq!(node.next_vote().await, (9, 3));
    node.send(9, 4);
    assert_eq!(read_vote(&mut larger).await.round, 4);

    // A server with a smaller ID is called back at its announced address.
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let own = listener.local_addr().unwrap().to_string();
    await_closed(call(&node, 2, &own).await).await;
    let (mut back, greeting) = answer(&listener).await;
    assert_eq!(greeting.sid, ServerId(5));
    back.write_all(&framed(&vote(6).encode())).await.unwrap();
    assert_eq!(node.next_vote().await, (2, 6));
    node.send(2, 7);
    assert_eq!(read_vote(&mut back).await.round, 7);

    // No address is known for this server.
    node.send(77, 1);
    assert!(!node.port.port.peers.lock().contains_key(&ServerId(77)));
}

#[tokio::test]
async fn newer_connection_replaces_an_older_one() {
    let [mut one, two] = nodes([1, 2]).await;
    drop(two);
    let older = call(&one, 2, "127.0.0.1:9").await;
    one.await_reachable(2, true).await;
    let mut newer = call(&one, 2, "127.0.0.1:9").await;
    await_closed(older).await;
    one.send(2, 3);
    assert_eq!(read_vote(&mut newer).await.round, 3);
}

#[tokio::test]
async fn half_open_connection_is_replaced_on_request() {
    let [one, two] = nodes([1, 2]).await;
    let listener = one.make_way().await;
    two.send(1, 3);
    let (mut first, _) = answer(&listener).await;
    assert_eq!(read_vote(&mut first).await.round, 3);
    // Server 1 requests a connection although server 2 still considers the old one open.
    tokio::time::sleep(peer_task::MIN_CONNECTION_LIFE).await;
    await_closed(call(&two, 1, "127.0.0.1:9").await).await;
    let (mut second, _) = answer(&listener).await;
    await_closed(first).await;
    assert_eq!(read_vote(&mut second).await.round, 3);
}

#[tokio::test]
async fn invalid_initial_messages_are_rejected_without_affecting_members() {
    let [mut one, two] = nodes([1, 2]).await;
    two.tells(&mut one, 1).await;
    let long = [&(-65536_i64).to_be_bytes()[..], &[0; 8], &[0x7f; 4]].concat();
    let binary = [&(-65536_i64).to_be_bytes()[..], &[0; 11], &[1, 0xff]].concat();
    let no_port = [&(-65536_i64).to_be_bytes()[..], &[0; 11], &[1], b"h"].concat();
    let anonymous = i64::MAX.to_be_bytes();
    let own = 1_i64.to_be_bytes();
    let http: &[u8] = b"\xff\xff GET / HTTP/1.1\r\n\r\n";
    for bytes in [http, &long, &binary, &no_port, &anonymous, &own, b"ruok"] {
        let mut stream = TcpStream::connect(one.address()).await.unwrap();
        stream.write_all(bytes).await.unwrap();
        await_closed(stream).await;
    }
    let told = one.port.port.refusals.count();
    assert_eq!(
        told, 4,
        "garbage, anonymous, own ID and timeout are each logged once"
    );
    two.tells(&mut one, 2).await;
    assert_eq!(one.port.port.peers.lock().len(), 1);
}

#[tokio::test]
async fn invalid_vote_is_dropped_and_invalid_frame_closes_the_connection() {
    let [mut node] = nodes([1]).await;
    for end in [0_i32, -1, 512 * 1024 + 1] {
        let mut stream = call(&node, 9, "h:1").await;
        let good = framed(&vote(3).encode());
        let bytes = [&framed(b"no vote")[..], &good, &end.to_be_bytes(), &good].concat();
        stream.write_all(&bytes).await.unwrap();
        assert_eq!(node.next_vote().await, (9, 3));
        await_closed(stream).await;
        node.await_reachable(9, false).await;
    }
}

#[tokio::test]
async fn tls_mismatch_is_reported_until_the_member_votes() {
    let [mut one, _two] = nodes([1, 2]).await;
    let security = Arc::clone(&one.port.port.security);
    let mut stream = call(&one, 2, "127.0.0.1:1").await;
    stream.write_all(&[0x15, 3, 3, 0, 2, 2, 10]).await.unwrap();
    one.await_reachable(2, false).await;
    assert!(security.obstacles()[0].starts_with("server 2: the peer uses TLS"));
    let mut stream = call(&one, 2, "127.0.0.1:1").await;
    stream.write_all(&framed(&vote(1).encode())).await.unwrap();
    assert_eq!(one.next_vote().await, (2, 1));
    assert!(security.obstacles().is_empty());
}

#[tokio::test]
async fn unresolvable_name_is_retried() {
    let [mut one, mut two] = nodes([1, 2]).await;
    let right = one.membership.clone();
    let text = right.to_string();
    let wrong = text.replace("server.2=127.0.0.1", "server.2=nowhere.invalid");
    let wrong: Arc<Membership> = Arc::new(wrong.parse().unwrap());
    one.port.set_members(&[Arc::clone(&wrong)]);
    one.send(2, 1);
    one.await_reachable(2, false).await;
    // Addresses from a proposed configuration are tried as well.
    one.port.set_members(&[wrong, right.into()]);
    assert_eq!(two.next_vote().await, (1, 1));
}

#[tokio::test]
async fn injected_faults_cut_and_delay_links() {
    let [mut one, mut two] = nodes([1, 2]).await;
    one.faults.cut_from(ServerId(2));
    two.send(1, 1);
    one.send(2, 2);
    let nothing = timeout(Duration::from_millis(100), one.events.recv()).await;
    assert!(nothing.is_err());
    one.faults.heal();
    assert_eq!(one.next_vote().await, (2, 1));
    assert_eq!(two.next_vote().await, (1, 2));
    let delay = Duration::from_millis(100);
    one.faults.delay_to(ServerId(2), delay);
    let since = Instant::now();
    one.tells(&mut two, 3).await;
    assert!(since.elapsed() >= delay);
}

#[tokio::test]
async fn probe_returns_the_id_and_the_latest_vote() {
    let [one, mut two] = nodes([1, 2]).await;
    let asker = Arc::new(config(1, &one.membership));
    let address = two.address();
    let ask = move |asker: Arc<Config>| async move {
        probe::ask(&asker, "localhost", address, PATIENCE).await
    };
    let asking = tokio::spawn(ask(Arc::clone(&asker)));
    assert_eq!(two.next_vote().await, (0, 0));
    two.send(0, 4);
    let outbox = Arc::clone(&two.port.port.peers.lock()[&ServerId(0)].outbox);
    while !outbox.is_empty() {
        tokio::task::yield_now().await;
    }
    two.send(0, 5);
    let answer = asking.await.unwrap().unwrap();
    assert_eq!(answer.sid, Some(ServerId(2)));
    assert_eq!(answer.vote, Some(vote(5)));

    two.port.shutdown().await;
    let refused = ask(asker).await.unwrap_err();
    assert_eq!(refused.kind(), std::io::ErrorKind::ConnectionRefused);
}

#[tokio::test]
async fn initial_messages_of_all_versions_are_decoded() {
    let greeting = InitialMessage {
        sid: ServerId(3),
        addresses: vec![HostPort::new("::1", 3888), HostPort::new("h", 1)],
    };
    let both = greeting.encode(true);
    assert_eq!(
        InitialMessage::read(&mut &both[..]).await.unwrap(),
        greeting
    );
    let one = InitialMessage::read(&mut &greeting.encode(false)[..]).await;
    assert_eq!(one.unwrap().addresses, greeting.addresses[..1]);
    let old = InitialMessage::read(&mut &7_i64.to_be_bytes()[..])
        .await
        .unwrap();
    assert_eq!((old.sid, old.addresses), (ServerId(7), Vec::new()));
    let wildcards = InitialMessage {
        sid: ServerId(3),
        addresses: vec![HostPort::new("0.0.0.0", 1)],
    };
    let read = InitialMessage::read(&mut &wildcards.encode(false)[..]).await;
    assert_eq!(read.unwrap().addresses, []);
}

proptest! {
    #[test]
    fn initial_message_decoding_never_panics(bytes in proptest::collection::vec(any::<u8>(), 0..60), known in any::<bool>()) {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let version = if known { &(-65536_i64).to_be_bytes()[..] } else { &[] };
        let bytes = [version, &bytes].concat();
        let _ = runtime.block_on(InitialMessage::read(&mut &bytes[..]));
    }
}

#[tokio::test]
async fn server_of_another_ensemble_gets_a_vote_and_is_reported_and_disconnected() {
    let [one, two] = nodes([1, 2]).await;
    let vote_in = |number| Notification {
        ensemble_id: crate::zab::EnsembleId {
            restore_epoch: 0,
            number,
        },
        tree: Some(crate::zab::TreeSize {
            last_zxid: Zxid(0x20),
            znodes: number,
        }),
        ..vote(1)
    };
    one.current.lock().insert(ServerId(2), vote_in(5));
    let greeting = two.port.port.greeting();
    two.port.shutdown().await;
    let mut foreign = TcpStream::connect(one.address()).await.unwrap();
    let bytes = [greeting, to_frame(&vote_in(7))].concat();
    foreign.write_all(&bytes).await.unwrap();
    assert_eq!(read_vote(&mut foreign).await, vote_in(5));
    assert!(timeout(PATIENCE, foreign.read_u8()).await.unwrap().is_err());
    let [report] = &one.port.foreign().reports()[..] else {
        panic!("not one report");
    };
    for part in [
        "server 2 at 127.0.0.1",
        "is 0-0000000000000007, with last zxid 0x20 and 7 znodes",
        "is 0-0000000000000005, with last zxid 0x20 and 5 znodes",
    ] {
        assert!(report.contains(part), "{report}");
    }
}
