//! Starts a replica, and stops its parts in the right order.

use std::error::Error;
use std::future::poll_fn;
use std::panic::{self, AssertUnwindSafe};
use std::path::PathBuf;
use std::task::Poll;
use std::time::Duration;

use quorate_client::{Client, ClientBuilder};
use quorate_server::replica::{Address, List};
use quorate_server::{ReplicaMember, ReplicaView, ServerError};
use tokio::sync::{oneshot, watch};

use super::error::ReplicaError;
use super::handle::{Control, Replica};
use super::security::Security;

const SESSION_TIMEOUT: Duration = Duration::from_secs(10);
/// The name of the client's session file in the data directory.
const SESSION_FILE: &str = "session";

/// The settings of a [`Replica`].
#[derive(Debug, Clone)]
#[must_use]
pub struct ReplicaBuilder {
    hosts: Vec<String>,
    address: Option<String>,
    data_dir: PathBuf,
    security: Security,
    client: ClientBuilder,
}

impl Replica {
    /// Returns a builder for the replica on this host.
    ///
    /// `hosts` lists all replicas, in any order. Each entry is a host, which then uses the ports
    /// 2888, 3888 and 2181, or has the form `host:quorumPort:electionPort;clientPort`.
    ///
    /// The replica keeps its data in `data_dir`, and creates that directory if necessary.
    pub fn builder(
        hosts: impl IntoIterator<Item = impl AsRef<str>>,
        data_dir: impl Into<PathBuf>,
        security: Security,
    ) -> ReplicaBuilder {
        ReplicaBuilder {
            hosts: hosts.into_iter().map(|it| it.as_ref().to_owned()).collect(),
            address: None,
            data_dir: data_dir.into(),
            security,
            client: Client::builder()
                .session_timeout(SESSION_TIMEOUT)
                .shuffle(false),
        }
    }
}

impl ReplicaBuilder {
    /// Says which entry of the list is this replica's, for a host that runs several. By default, it
    /// is the entry that begins with this host's name, or else the one that resolves to this host.
    pub fn address(mut self, address: impl Into<String>) -> Self {
        self.address = Some(address.into());
        self
    }

    /// Changes the settings of the client, whose session timeout is 10 seconds by default.
    pub fn client(mut self, configure: impl FnOnce(ClientBuilder) -> ClientBuilder) -> Self {
        self.client = configure(self.client);
        self
    }

    /// Starts the replica, and waits until it is [ready](Replica::is_ready). It logs what it is
    /// waiting for. A new ensemble needs all listed replicas.
    ///
    /// # Errors
    ///
    /// Fails if an argument is invalid, a port or the directory is unusable, or the replica is not
    /// ready after five minutes.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. Dropping the future starts a shutdown.
    pub async fn start(self) -> Result<Replica, ReplicaError> {
        let (control, parts) = self.spawn();
        started(control, parts).await
    }

    /// Starts the replica, and runs `work` until that returns, `stop` completes or the member fails.
    /// It then drops the work, and [shuts down](Replica::shutdown). It does so too if `stop`
    /// completes during the start, or the work panics.
    ///
    /// # Errors
    ///
    /// Returns the error of the [start](ReplicaBuilder::start), of the member or of the work.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. Dropping the future drops the work and its handle.
    pub async fn run<F, E>(
        self,
        stop: impl Future,
        work: impl FnOnce(Replica) -> F,
    ) -> Result<(), ReplicaError>
    where
        F: Future<Output = Result<(), E>>,
        E: Into<Box<dyn Error + Send + Sync>>,
    {
        let (control, parts) = self.spawn();
        let start_and_work = async {
            let replica = started(control.clone(), parts).await?;
            let result = work(replica).await;
            result.map_err(|error| ReplicaError::Work(error.into().into()))
        };
        let outcome = tokio::select! {
            outcome = catch_panic(start_and_work) => outcome,
            _ = control.stopped() => Ok(Ok(())),
            _ = stop => Ok(Ok(())),
        };
        // A failure of the member comes first, because it makes the work fail too.
        let stopped = control.shutdown().await;
        stopped.and(outcome.unwrap_or_else(|payload| panic::resume_unwind(payload)))
    }

    fn spawn(self) -> (Control, oneshot::Receiver<Parts>) {
        let (stop, stop_signal) = watch::channel(false);
        let (report, outcome) = watch::channel(None);
        let (on_ready, parts) = oneshot::channel();
        tokio::spawn(async move {
            let result = Box::pin(self.supervise(on_ready, stop_signal)).await;
            report.send_replace(Some(result));
        });
        (Control { stop, outcome }, parts)
    }

    /// Runs the member, and within its lifetime the session.
    async fn supervise(
        self,
        on_ready: oneshot::Sender<Parts>,
        mut stop: watch::Receiver<bool>,
    ) -> Result<(), ReplicaError> {
        let mut member = tokio::select! {
            member = self.start_member() => member.map_err(ReplicaError::of_member)?,
            () = requested(&mut stop) => return Ok(()),
        };
        let session = self.run_session(&mut member, on_ready, stop).await;
        let stopped = member.server.shutdown().await;
        stopped.map_err(ReplicaError::Member).and(session)
    }

    async fn start_member(&self) -> Result<ReplicaMember, ServerError> {
        let list = List::new(&self.hosts)?;
        let address = self.address.as_deref().map(Address::new).transpose()?;
        ReplicaMember::start(list, address, &self.data_dir, &self.security.0).await
    }

    async fn run_session(
        self,
        member: &mut ReplicaMember,
        on_ready: oneshot::Sender<Parts>,
        mut stop: watch::Receiver<bool>,
    ) -> Result<(), ReplicaError> {
        let builder = self.security.apply(self.client);
        let builder = builder.session_file(self.data_dir.join(SESSION_FILE));
        let client = loop {
            tokio::select! {
                biased;
                () = requested(&mut stop) => return Ok(()),
                ready = member.ready() => ready.map_err(ReplicaError::Member)?,
            }
            // A cancelled connect would close its session in the background, after the member has gone.
            match builder.clone().connect(&member.connect_string()).await {
                Ok(client) => break client,
                Err(error) if member.view.is_serving() => return Err(ReplicaError::Client(error)),
                // The member has lost its leader again.
                Err(_) => {}
            }
        };
        tracing::info!("the replica is ready");
        // This fails only if the caller has cancelled the start, which also requests a stop.
        let _ = on_ready.send((client.clone(), member.view.clone()));
        tokio::select! {
            _ = member.server.stopped() => {}
            () = requested(&mut stop) => {}
        }
        if let Err(error) = client.close().await {
            tracing::warn!(%error, "failed to close the replica's session, which will expire");
        }
        Ok(())
    }
}

/// What the task that owns the member passes to the handle.
type Parts = (Client, ReplicaView);

async fn started(
    control: Control,
    parts: oneshot::Receiver<Parts>,
) -> Result<Replica, ReplicaError> {
    let Ok((client, member)) = parts.await else {
        control.stopped().await?;
        unreachable!("only a failure ends a start that is still awaited");
    };
    Ok(Replica {
        client,
        member,
        control,
    })
}

/// Waits until a handle requests a stop, or the last handle is dropped.
async fn requested(stop: &mut watch::Receiver<bool>) {
    let _ = stop.wait_for(|is_requested| *is_requested).await;
}

async fn catch_panic<T>(future: impl Future<Output = T>) -> std::thread::Result<T> {
    let mut future = Box::pin(future);
    poll_fn(|context| {
        match panic::catch_unwind(AssertUnwindSafe(|| future.as_mut().poll(context))) {
            Ok(poll) => poll.map(Ok),
            Err(payload) => Poll::Ready(Err(payload)),
        }
    })
    .await
}
