//! A service that acquires a resource for each of its requests.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::future::try_join_all;
use quorate_client::simulation::World as _;
use quorate_recipes::{Client, Error};
use quorate_server::tree::Tree;
use quorate_simulation::Checked;
use quorate_simulation::executor::lock;
use quorate_simulation::world::{Host, broken};
use tokio::sync::mpsc;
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
    resumes: Mutex<Instant>,
    pub(super) model: Mutex<Model>,
}

impl Service {
    /// Opens the sessions, behind a round trip of about 30 ms.
    pub(super) async fn start(
        host: &Host,
        resource: Resource,
        timeout: Duration,
        sessions: usize,
    ) -> Result<Arc<Self>, Error> {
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
        Ok(Arc::new(Service {
            host: host.clone(),
            resource,
            timeout,
            clients,
            resumes: Mutex::new(Instant::now()),
            model: Mutex::default(),
        }))
    }

    /// Serves `rate` requests per second. Each is delayed at random by up to the timeout, which
    /// gives bursts, but about the same demand in every window.
    pub(super) async fn serve_arrivals(
        self: &Arc<Self>,
        rate: f64,
        attempts: usize,
        duration: Duration,
    ) -> Result<(), Error> {
        let count = (rate * duration.as_secs_f64()) as usize;
        let request = |service: Arc<Self>, number| async move {
            let arrival = number as f64 / rate + fastrand::f64() * service.timeout.as_secs_f64();
            sleep(Duration::from_secs_f64(arrival)).await;
            for _ in 0..attempts {
                if service.call().await? {
                    break;
                }
            }
            Ok(())
        };
        self.run_tasks(count, request).await
    }

    /// Runs callers that call again as soon as they have finished.
    pub(super) async fn serve_loops(
        self: &Arc<Self>,
        callers: usize,
        duration: Duration,
    ) -> Result<(), Error> {
        let start = Instant::now();
        let caller = |service: Arc<Self>, _| async move {
            service.host.work(100).await;
            while start.elapsed() < duration {
                service.call().await?;
            }
            Ok(())
        };
        self.run_tasks(callers, caller).await
    }

    /// Runs `count` numbered tasks, until all have ended or one has failed. The seed determines the
    /// order of tasks, whereas `try_join_all` would poll many futures in a random order.
    async fn run_tasks<F>(
        self: &Arc<Self>,
        count: usize,
        task: impl Fn(Arc<Self>, usize) -> F,
    ) -> Result<(), Error>
    where
        F: Future<Output = Result<(), Error>> + Send + 'static,
    {
        let (sender, mut errors) = mpsc::unbounded_channel();
        for number in 0..count {
            let task = task(Arc::clone(self), number);
            let sender = sender.clone();
            self.host.spawn(Box::pin(async move {
                if let Err(error) = task.await {
                    // Only the first error has a receiver.
                    let _ = sender.send(error);
                }
            }));
        }
        drop(sender);
        errors.recv().await.map_or(Ok(()), Err)
    }

    pub(super) fn pause(&self, duration: Duration) {
        pause_connections(&self.host, duration.as_secs() * 1000);
        *lock(&self.resumes) = Instant::now() + duration + BACKLOG;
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
        let sent = start.max(*lock(&self.resumes));
        let grant = match self.resource.acquire(client, self.timeout).await {
            Err(Error::TimedOut { .. }) => None,
            outcome => Some(outcome?),
        };
        self.check(|model| model.end(start.elapsed(), self.timeout, grant.is_some()));
        let Some(grant) = grant else {
            return Ok(false);
        };
        self.check(|model| model.grant(sent, &grant, self.resource));
        sleep(WORK).await;
        lock(&self.model).release(grant.is_reader);
        Ok(true)
    }

    fn check(&self, step: impl FnOnce(&mut Model) -> Checked) {
        self.host.world.check(step(&mut lock(&self.model)));
    }
}
