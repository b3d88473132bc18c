//! Counts the requests and the background tasks of clients.

use std::io;
use std::sync::{Arc, Mutex};
use std::time::SystemTime;

use futures::future::BoxFuture;
use quorate_client::simulation::{Stream, World};
use quorate_proto::jute::Reader;
use quorate_proto::{OpCode, RequestHeader, SessionId, Zxid};
use quorate_recipes::Client;
use quorate_simulation::ensemble::interceptor::{ConnId, Interceptor, each_frame};
use quorate_simulation::executor::lock;
use quorate_simulation::world::Host;

use super::Result;

#[derive(Default, Clone)]
pub(super) struct Meter {
    requests: Arc<Mutex<Vec<OpCode>>>,
    /// Each task holds a clone.
    token: Arc<()>,
}

impl Meter {
    /// Connects a client whose tasks are counted.
    pub(super) async fn connect(&self, host: &Host) -> Result<Client> {
        let world = Arc::new(CountingWorld {
            host: host.clone(),
            token: Arc::clone(&self.token),
        });
        let client = host.builder().world(world).connect_lazy(&host.servers())?;
        client.connected().await?;
        Ok(client)
    }

    /// Returns the number of tasks, plus a constant.
    pub(super) fn tasks(&self) -> usize {
        Arc::strong_count(&self.token)
    }

    /// Returns the requests other than pings that have reached a server since the last call.
    pub(super) fn take_requests(&self) -> Vec<OpCode> {
        std::mem::take(&mut lock(&self.requests))
    }
}

impl Interceptor for Meter {
    fn requests(&mut self, _: ConnId, _: SessionId, _: Zxid, frames: &mut [u8]) {
        each_frame(frames, |frame| {
            let header: RequestHeader = Reader::new(frame).read().unwrap();
            let op = OpCode::try_from(header.op).ok();
            lock(&self.requests).extend(op.filter(|op| *op != OpCode::Ping));
        });
    }
}

#[derive(Debug)]
struct CountingWorld {
    host: Host,
    token: Arc<()>,
}

impl World for CountingWorld {
    fn connect(&self, server: String) -> BoxFuture<'static, io::Result<Box<dyn Stream>>> {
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
