//! Counts the requests, the connections and the background tasks of clients.

use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::SystemTime;

use futures::future::BoxFuture;
use quorate_client::ClientBuilder;
use quorate_client::simulation::{Stream, World};
use quorate_proto::jute::Reader;
use quorate_proto::{OpCode, RequestHeader, SessionId, Zxid};
use quorate_recipes::{Client, Error};
use quorate_simulation::ensemble::interceptor::{ConnId, Interceptor, each_frame};
use quorate_simulation::executor::lock;
use quorate_simulation::world::Host;

/// The counters. Requests are counted only if a clone is the interceptor of the run.
#[derive(Default, Clone)]
pub struct Meter {
    requests: Arc<Mutex<Vec<OpCode>>>,
    /// Each task holds a clone.
    token: Arc<()>,
    connections: Arc<AtomicUsize>,
}

impl Meter {
    /// Returns a builder for clients whose connections and tasks are counted.
    pub fn builder(&self, host: &Host) -> ClientBuilder {
        host.builder().world(Arc::new(CountingWorld {
            host: host.clone(),
            token: Arc::clone(&self.token),
            connections: Arc::clone(&self.connections),
        }))
    }

    /// Connects such a client to all servers.
    pub async fn connect(&self, host: &Host) -> Result<Client, Error> {
        let client = self.builder(host).connect_lazy(&host.servers())?;
        client.connected().await?;
        Ok(client)
    }

    /// Returns the number of tasks, plus a constant.
    pub fn tasks(&self) -> usize {
        Arc::strong_count(&self.token)
    }

    /// Returns the number of connection attempts since the last call.
    pub fn take_connections(&self) -> usize {
        self.connections.swap(0, Ordering::Relaxed)
    }

    /// Returns the requests other than pings that have reached a server since the last call.
    pub fn take_requests(&self) -> Vec<OpCode> {
        std::mem::take(&mut lock(&self.requests))
    }
}

impl Interceptor for Meter {
    fn requests(&mut self, _: ConnId, _: SessionId, _: Zxid, frames: &mut [u8]) {
        each_frame(frames, |frame| {
            let header: Option<RequestHeader> = Reader::new(frame).read().ok();
            let op = header.and_then(|header| OpCode::try_from(header.op).ok());
            lock(&self.requests).extend(op.filter(|op| *op != OpCode::Ping));
        });
    }
}

#[derive(Debug)]
struct CountingWorld {
    host: Host,
    token: Arc<()>,
    connections: Arc<AtomicUsize>,
}

impl World for CountingWorld {
    fn connect(&self, server: String) -> BoxFuture<'static, io::Result<Box<dyn Stream>>> {
        self.connections.fetch_add(1, Ordering::Relaxed);
        World::connect(&self.host, server)
    }

    fn spawn(&self, task: BoxFuture<'static, ()>) {
        let token = Arc::clone(&self.token);
        self.host.spawn(Box::pin(async move {
            task.await;
            drop(token);
        }));
    }

    fn now(&self) -> SystemTime {
        self.host.now()
    }

    fn unique(&self) -> u128 {
        self.host.unique()
    }
}
