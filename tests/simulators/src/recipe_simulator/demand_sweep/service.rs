//! A service that acquires a resource for each of its requests.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use futures::future::try_join_all;
use quorate_recipes::{Client, Error};
use quorate_server::tree::Tree;
use quorate_simulation::Checked;
use quorate_simulation::world::{Host, broken};
use tokio::time::{Instant, sleep};

use super::super::script::{configure, pause_connections};
use super::model::Model;
use super::resource::Resource;

/// The time for which a request holds the resource.
const WORK: Duration = Duration::from_millis(20);
/// The time for the deletes that are in flight when the last call returns.
const CLEANUP: Duration = Duration::from_millis(500);
/// The time after a pause in which each session works off its requests at its own pace.
const BACKLOG: Duration = Duration::from_millis(250);

pub(super) struct Service {
    host: Host,
    resource: Resource,
    timeout: Duration,
    clients: Vec<Client>,
    /// The end of the pause and its backlog. Calls in that period all count as sent at its end.
    resumes: Cell<Instant>,
    pub(super) model: RefCell<Model>,
}

impl Service {
    /// Opens the sessions, behind a round trip of about 30 ms.
    pub(super) async fn start(
        host: &Host,
        resource: Resource,
        timeout: Duration,
        sessions: usize,
    ) -> Result<Self, Error> {
        let clients: Vec<_> = (0..sessions).map(|_| host.client()).collect();
        try_join_all(clients.iter().map(Client::connected)).await?;
        // A call that has to create a parent joins the queue late, which would look unfair.
        for parent in resource.parents() {
            host.prepare(&clients[0], parent).await?;
        }
        configure(host, |profile| {
            profile.latency.client = 14;
            profile.delay = (0, 1);
            profile.lag = 0;
        });
        Ok(Service {
            host: host.clone(),
            resource,
            timeout,
            clients,
            resumes: Cell::new(Instant::now()),
            model: RefCell::default(),
        })
    }

    /// Serves `rate` requests per second. Each is delayed at random by up to the timeout, which
    /// gives bursts, but about the same demand in every window.
    pub(super) async fn serve_arrivals(
        &self,
        rate: f64,
        attempts: usize,
        duration: Duration,
    ) -> Result<(), Error> {
        let count = (rate * duration.as_secs_f64()) as usize;
        let requests = (0..count).map(async |number| {
            let arrival = number as f64 / rate + fastrand::f64() * self.timeout.as_secs_f64();
            sleep(Duration::from_secs_f64(arrival)).await;
            for _ in 0..attempts {
                if self.call().await? {
                    break;
                }
            }
            Ok(())
        });
        try_join_all(requests).await.map(drop)
    }

    /// Runs callers that call again as soon as they have finished.
    pub(super) async fn serve_loops(
        &self,
        callers: usize,
        duration: Duration,
    ) -> Result<(), Error> {
        let start = Instant::now();
        let loops = (0..callers).map(async |_| {
            self.host.work(100).await;
            while start.elapsed() < duration {
                self.call().await?;
            }
            Ok(())
        });
        try_join_all(loops).await.map(drop)
    }

    pub(super) fn pause(&self, duration: Duration) {
        pause_connections(&self.host, duration.as_secs() * 1000);
        self.resumes.set(Instant::now() + duration + BACKLOG);
    }

    /// Checks that the calls have left no znodes, while their sessions are still open.
    pub(super) async fn check_cleanup(&self) -> Checked {
        sleep(CLEANUP).await;
        match self.host.truth(Tree::ephemeral_count) {
            0 => Ok(()),
            left => broken("orphans", format!("{left} znodes are left")),
        }
    }

    /// Makes one call on any session, and works if it is granted. Returns whether it was.
    async fn call(&self) -> Result<bool, Error> {
        let client = &self.clients[fastrand::usize(..self.clients.len())];
        let start = Instant::now();
        let sent = start.max(self.resumes.get());
        let grant = match self.resource.acquire(client, self.timeout).await {
            Err(Error::TimedOut { .. }) => None,
            outcome => Some(outcome?),
        };
        self.check(|model| model.end(start.elapsed(), self.timeout, grant.is_some()));
        let Some(grant) = grant else {
            return Ok(false);
        };
        self.check(|model| model.grant(sent, &grant, self.resource.permits()));
        sleep(WORK).await;
        self.model.borrow_mut().release(grant.is_reader);
        Ok(true)
    }

    fn check(&self, step: impl FnOnce(&mut Model) -> Checked) {
        self.host.world.check(step(&mut self.model.borrow_mut()));
    }
}
