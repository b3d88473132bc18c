//! The reads of a cache: the size of their replies, and writes that overtake every one of them.

use std::assert_matches;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use quorate_proto::{ErrorCode, OpCode};
use quorate_recipes::CreateMode::Persistent;
use quorate_recipes::{Acl, Cache, CacheEvent, Client, Error, Perms};
use quorate_testkit::{soon, spawn, until};
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, oneshot};

use crate::servers::Address;
use crate::support::{LONG, Servers, connect, frame, next, server};

/// A client whose reads of data wait for the test, and a writer on the same server.
struct Gated {
    client: Client,
    writer: Client,
    /// Each read proceeds when its sender is dropped.
    reads: mpsc::UnboundedReceiver<oneshot::Sender<()>>,
    largest_reply: Arc<AtomicUsize>,
    _servers: Servers,
}

impl Gated {
    /// Also creates `/a` with `children` numbered children.
    async fn start(children: usize) -> Self {
        let servers = server().await;
        let address = servers.address();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let socket = listener.local_addr().unwrap();
        let ((gate, reads), largest_reply) = (mpsc::unbounded_channel(), Arc::default());
        spawn(forward(listener, address, gate, Arc::clone(&largest_reply)));
        let writer = connect(&address.to_string(), LONG).await;
        let root = writer.transaction().create("/a", "", Persistent);
        let all = (0..children).fold(root, |all, n| all.create(&child(n), "", Persistent));
        all.commit().await.unwrap();
        Gated {
            client: connect(&Address { socket, ..address }.to_string(), LONG).await,
            writer,
            reads,
            largest_reply,
            _servers: servers,
        }
    }

    /// Awaits `goal`, and completes `write` ahead of each read.
    async fn overtaking<T>(
        &mut self,
        mut write: impl AsyncFnMut(&Client),
        goal: impl Future<Output = T>,
    ) -> T {
        let mut goal = Box::pin(soon("the goal", goal));
        loop {
            tokio::select! {
                biased;
                outcome = &mut goal => return outcome,
                Some(_read) = self.reads.recv() => write(&self.writer).await,
            }
        }
    }

    async fn load(&mut self) -> Cache {
        let client = self.client.clone();
        let loading = Cache::new(&client, "/a");
        self.overtaking(async |_| {}, loading).await.unwrap()
    }
}

async fn forward(
    listener: TcpListener,
    address: Address,
    gate: mpsc::UnboundedSender<oneshot::Sender<()>>,
    largest_reply: Arc<AtomicUsize>,
) -> io::Result<()> {
    let (mut from_client, mut to_client) = listener.accept().await?.0.into_split();
    let (mut from_server, mut to_server) = TcpStream::connect(address.socket).await?.into_split();
    to_client.as_ref().set_nodelay(true)?;
    to_server.as_ref().set_nodelay(true)?;
    let reads = [OpCode::GetData, OpCode::MultiRead].map(|op| op.number().to_be_bytes());
    let requests = async {
        loop {
            let request = frame(&mut from_client).await?;
            if reads.iter().any(|op| request[8..].starts_with(op)) {
                let (read, released) = oneshot::channel();
                let _ = gate.send(read);
                let _ = released.await;
            }
            to_server.write_all(&request).await?;
        }
    };
    let replies = async {
        loop {
            let reply = frame(&mut from_server).await?;
            largest_reply.fetch_max(reply.len(), Ordering::Relaxed);
            to_client.write_all(&reply).await?;
        }
    };
    tokio::select! {
        ended = requests => ended,
        ended = replies => ended,
    }
}

fn child(number: usize) -> String {
    format!("/a/{number}")
}

/// Sets these children in one transaction.
async fn set_all(writer: &Client, children: impl Iterator<Item = usize>) {
    let all = children.fold(writer.transaction(), |all, n| {
        all.set_data(&child(n), "", None)
    });
    all.commit().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn cache_requests_at_most_fifteen_znodes_or_one_listing_per_reply() {
    const SIZE: usize = 4_000;
    let large = "x".repeat(SIZE);
    for (name, data, most) in [("x", &*large, 15), (&*large, "", 1)] {
        let mut gated = Gated::start(80).await;
        let all = (0..80).fold(gated.writer.transaction(), |all, n| {
            all.create(&format!("/a/{n}/{name}"), data, Persistent)
        });
        all.commit().await.unwrap();
        assert_eq!(gated.load().await.snapshot().len(), 161);
        assert_eq!(gated.largest_reply.load(Ordering::Relaxed) / SIZE, most);
    }
}

/// Each transaction sets a znode that the cache is about to read, and one that it is not.
#[tokio::test(flavor = "multi_thread")]
async fn cache_is_not_current_while_it_shows_half_of_a_transaction() {
    let mut gated = Gated::start(100).await;
    let cache = gated.load().await;
    let mut events = cache.events();
    while next(&mut events).await.unwrap() != CacheEvent::Initialized {}
    let mut last = 0;
    let mut write = async |writer: &Client| {
        set_all(writer, last..=last + 1).await;
        last += 1;
    };
    write(&gated.writer).await;
    gated.overtaking(write, next(&mut events)).await.unwrap();
    assert!(!cache.is_current());
    let resynced = async { while next(&mut events).await.unwrap() != CacheEvent::Resynced {} };
    gated.overtaking(async |_| {}, resynced).await;
    assert!(cache.is_current());
    assert_eq!(cache.get(&child(last)).unwrap().stat.version, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn cache_loads_and_updates_while_permissions_keep_changing() {
    let mut gated = Gated::start(2).await;
    let toggle = async |writer: &Client| {
        for perms in [Perms::ADMIN, Perms::ALL] {
            let acl = [Acl::world(perms)];
            writer.set_acl("/a/0", &acl, None).await.unwrap();
        }
    };
    let client = gated.client.clone();
    let loading = Cache::new(&client, "/a");
    let cache = gated.overtaking(toggle, loading).await.unwrap();
    gated.writer.set_data("/a/1", "new", None).await.unwrap();
    let updated = until("the update", async || {
        cache.get("/a/1").unwrap().data == "new"
    });
    gated.overtaking(toggle, updated).await;
    let recovered = until("the recovery", async || cache.is_current());
    gated.overtaking(async |_| {}, recovered).await;
}

/// Forwards one connection, but fails `addWatch` as Apache's `WatchManagerOptimized` does.
async fn reject_watches(listener: TcpListener, address: Address) -> io::Result<()> {
    let mut client = listener.accept().await?.0;
    let mut server = TcpStream::connect(address.socket).await?;
    loop {
        let request = frame(&mut client).await?;
        server.write_all(&request).await?;
        let mut reply = frame(&mut server).await?;
        if request[8..].starts_with(&OpCode::AddWatch.number().to_be_bytes()) {
            reply[16..20].copy_from_slice(&(-5_i32).to_be_bytes());
        }
        client.write_all(&reply).await?;
    }
}

#[tokio::test]
async fn cache_load_fails_if_the_server_rejects_recursive_watches() {
    let servers = server().await;
    let address = servers.address();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let socket = listener.local_addr().unwrap();
    spawn(reject_watches(listener, address));
    let client = connect(&Address { socket, ..address }.to_string(), LONG).await;
    let loaded = soon("the error", Cache::new(&client, "/a")).await;
    assert_matches!(&loaded, Err(Error::Client(error)) if error.code() == Some(ErrorCode::MARSHALLING_ERROR));
}
