//! etcd's lock, election and watch services. A session is a lease with its own connection.

use std::net::SocketAddr;

use bytes::{Buf, BytesMut};
use futures::StreamExt;
use futures::stream::{LocalBoxStream, unfold};
use h2::RecvStream;

use super::workload::{CONFIG, ELECTION, LOCK, Load, Operation, Recipes, VALUE_BYTES, new_lock};
use crate::etcd::{Connection, call, connect, send};

/// Longer than any run, so that leases need no renewal.
const LEASE_SECONDS: u64 = 86_400;
/// The size of the prefix of a gRPC message: a flag and the length.
const PREFIX_BYTES: usize = 5;

pub(super) struct Session {
    connection: Connection,
    lease: u64,
}

impl Session {
    /// Connects with a lease of this many seconds, which it never renews.
    pub(super) async fn with_lease(server: SocketAddr, seconds: u64) -> Self {
        let session = Session {
            connection: connect(server.port()).await.unwrap(),
            lease: fastrand::u64(1..1 << 63),
        };
        let grant = [number(1, seconds), number(2, session.lease)];
        let method = "http://etcd/etcdserverpb.Lease/LeaseGrant";
        session.call(method, &grant).await;
        session
    }

    async fn call(&self, method: &'static str, fields: &[Vec<u8>]) {
        let connection = self.connection.clone();
        call(connection, method, &fields.concat()).await.unwrap();
    }

    async fn with_named_lock(&self, name: &str, held: impl FnOnce()) {
        let lock = [bytes(1, name), number(2, self.lease)];
        self.call("http://etcd/v3lockpb.Lock/Lock", &lock).await;
        held();
        let key = [bytes(1, format!("{name}/{:x}", self.lease))];
        self.call("http://etcd/v3lockpb.Lock/Unlock", &key).await;
    }
}

impl Recipes for Session {
    /// The tasks of one lease would share a lock instead of contending for it.
    fn supports(load: Load) -> bool {
        match load.operation {
            Operation::Write | Operation::OwnLock | Operation::NewLock => true,
            Operation::Lock => load.tasks == load.sessions,
            _ => false,
        }
    }

    async fn connect(server: SocketAddr) -> Self {
        Session::with_lease(server, LEASE_SECONDS).await
    }

    fn prepare(&self, operation: Operation, task: usize) -> impl AsyncFn() {
        let own_lock = format!("{LOCK}s/{task}");
        async move || match operation {
            Operation::Write => self.set_config(vec![0; VALUE_BYTES]).await,
            Operation::Lock => self.with_lock(|| {}).await,
            Operation::OwnLock => self.with_named_lock(&own_lock, || {}).await,
            Operation::NewLock => self.with_named_lock(&new_lock(), || {}).await,
            other => unreachable!("etcd has no {other:?} service"),
        }
    }

    async fn with_lock(&self, held: impl FnOnce()) {
        self.with_named_lock(LOCK, held).await;
    }

    async fn campaign(&self) {
        let campaign = [bytes(1, ELECTION), number(2, self.lease)];
        let method = "http://etcd/v3electionpb.Election/Campaign";
        self.call(method, &campaign).await;
    }

    async fn set_config(&self, value: Vec<u8>) {
        let put = [bytes(1, CONFIG), bytes(2, value)];
        self.call("http://etcd/etcdserverpb.KV/Put", &put).await;
    }

    async fn watch_config(&self) -> LocalBoxStream<'static, ()> {
        // A linearizable read, or a follower that lags would report an earlier write.
        let key = [bytes(1, CONFIG)];
        self.call("http://etcd/etcdserverpb.KV/Range", &key).await;
        let method = "http://etcd/etcdserverpb.Watch/Watch";
        let create = bytes(1, key.concat());
        let sent = send(self.connection.clone(), method, &create, false).await;
        let (responses, requests) = sent.unwrap();
        let state = (responses, BytesMut::new(), requests);
        let messages = unfold(state, |mut state| async move {
            skip_message(&mut state.0, &mut state.1).await?;
            Some(((), state))
        });
        messages.boxed_local()
    }

    async fn close(&self) {
        let method = "http://etcd/etcdserverpb.Lease/LeaseRevoke";
        self.call(method, &[number(1, self.lease)]).await;
    }
}

/// Waits for a complete message and discards it. Returns `None` at the end of the stream.
async fn skip_message(stream: &mut RecvStream, buffer: &mut BytesMut) -> Option<()> {
    loop {
        if let Some(mut length) = buffer.get(1..PREFIX_BYTES) {
            let end = PREFIX_BYTES + length.get_u32() as usize;
            if buffer.len() >= end {
                buffer.advance(end);
                return Some(());
            }
        }
        let part = stream.data().await?.unwrap();
        stream.flow_control().release_capacity(part.len()).unwrap();
        buffer.extend_from_slice(&part);
    }
}

/// Encodes an integer field of a protobuf message.
fn number(field: u8, value: u64) -> Vec<u8> {
    [vec![field << 3], varint(value)].concat()
}

/// Encodes a length-delimited field of a protobuf message.
fn bytes(field: u8, value: impl AsRef<[u8]>) -> Vec<u8> {
    let value = value.as_ref();
    [&[(field << 3) | 2][..], &varint(value.len() as u64), value].concat()
}

fn varint(mut value: u64) -> Vec<u8> {
    let mut encoded = Vec::new();
    while value >= 0x80 {
        encoded.push(value as u8 | 0x80);
        value >>= 7;
    }
    encoded.push(value as u8);
    encoded
}
