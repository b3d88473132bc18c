//! The handle of a persistent node, and the task that maintains its znode.

use bytes::Bytes;
use quorate_client::{
    Acl, Client, CreateMode, CreateOptions, Error as ClientError, OneshotWatch, SessionId, path,
};
use tokio::sync::watch;
use tracing::{debug, warn};

use super::claim::{Claim, Claimed};
use super::state::{Desired, NodeState};
use crate::error::Error;
use crate::internal::grants::hold::unless_unreachable;
use crate::internal::reads::watched_read::read_watched;
use crate::internal::requests::{Found, Requests, optional};
use crate::internal::runtime::background::{RetryLoop, wait_for_outcome};
use crate::internal::runtime::backoff::Backoff;
use crate::internal::session::is_own;
use crate::internal::settings::Settings;
use crate::internal::wait_log::WaitLog;
use crate::internal::writes::acl::acl_for;
use crate::internal::writes::cleanup::{CleanupOnDrop, TaskCleanup};
use crate::internal::writes::deletion::{delete_created, fence_earlier_requests, retry_delete};
use crate::internal::writes::if_version::set_data_if;
use crate::internal::writes::path_creation::{CreatePath, PathCreation};

/// An ephemeral znode that is kept alive for the lifetime of this value.
///
/// A background task re-creates the znode after a delete or session expiry, and restores its data
/// if another client changes it. If the znode belongs to another session, the task waits until it
/// is gone. A znode left by a previous session or run is therefore replaced as soon as that session
/// expires, and never mistaken for the new one. Other errors, such as a revoked permission, are
/// logged and retried.
///
/// Only one value per client can maintain a given path. A second one [ends](NodeState::Ended)
/// immediately with [`Error::KeptTwice`].
///
/// # Examples
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let server = quorate_server::Server::builder().start().await?;
/// # let client = quorate_recipes::Client::connect(&server.connect_string()).await?;
/// use quorate_recipes::PersistentNode;
///
/// let node = PersistentNode::new(&client, "/up/host-7", "starting");
/// node.present().await?;
/// assert_eq!(client.get_data("/up/host-7").await?.0, "starting");
/// node.set("running");
/// # Ok(()) }
/// ```
#[derive(Debug)]
#[must_use = "the znode is deleted when this is dropped"]
#[doc(alias = "PersistentEphemeralNode")]
pub struct PersistentNode {
    client: Client,
    path: String,
    _cleanup: CleanupOnDrop,
    desired: watch::Sender<Desired>,
    state: watch::Receiver<NodeState>,
}

/// Resolves an external change: maps the data found and the application's data to the data to keep.
type Merge = fn(&Bytes, &Bytes) -> Bytes;

impl PersistentNode {
    /// Starts maintaining a znode with this data at `path`. Missing parents are created.
    pub fn new(client: &Client, path: impl Into<String>, data: impl Into<Bytes>) -> Self {
        let settings = Settings::new(client, path);
        PersistentNode::of_recipe(settings, data.into(), NodeOptions::default())
    }

    /// Like [`new`](Self::new), but with this ACL.
    pub fn with_acl(
        client: &Client,
        path: impl Into<String>,
        data: impl Into<Bytes>,
        acl: impl Into<Vec<Acl<'static>>>,
    ) -> Self {
        let mut settings = Settings::new(client, path);
        settings.acl = Some(acl.into());
        PersistentNode::of_recipe(settings, data.into(), NodeOptions::default())
    }

    /// Starts maintaining a znode with the client, the path and the ACL of `settings`.
    pub(crate) fn of_recipe(settings: Settings, data: Bytes, node_options: NodeOptions) -> Self {
        let (client, path, acl) = (&settings.client, settings.path, settings.acl);
        let closed = false;
        let (desired, wanted) = watch::channel(Desired { data, closed });
        let (state, receiver) = watch::channel(NodeState::Absent);
        let claimed = Claimed {
            client: client.clone(),
            desired: wanted.clone(),
            state: receiver.clone(),
        };
        let (on_drop, cleanup) = CleanupOnDrop::new(client, &path);
        match Claim::new(&path, claimed) {
            Some(claim) => {
                let keeper = NodeTask {
                    client: client.clone(),
                    path: path.clone(),
                    acl,
                    node_options,
                    state,
                    is_new: true,
                    czxid: None,
                    written: None,
                    merged: None,
                };
                client.spawn(keeper.run(claim, wanted, cleanup));
            }
            None => {
                let path = path.clone();
                state.send_replace(NodeState::Ended(Error::KeptTwice { path }));
            }
        }
        PersistentNode {
            client: client.clone(),
            path,
            _cleanup: on_drop,
            desired,
            state: receiver,
        }
    }

    /// Returns the path.
    pub fn path(&self) -> &str {
        &self.path
    }

    /// Returns the current state.
    pub fn state(&self) -> NodeState {
        self.state.borrow().clone()
    }

    /// Returns a channel that tracks the state.
    pub fn watch_state(&self) -> watch::Receiver<NodeState> {
        self.state.clone()
    }

    /// Updates the data in the background.
    pub fn set(&self, data: impl Into<Bytes>) {
        let data = data.into();
        self.desired.send_if_modified(|desired| {
            let changes = desired.data != data;
            desired.data = data;
            changes
        });
    }

    /// Waits until the znode exists. The latest [`set`](Self::set) may still be pending.
    ///
    /// # Errors
    ///
    /// Returns the error that stopped the task, for example because the client was closed. Also
    /// fails if a server [rejects](NodeState::Refused) the initial create; the task keeps retrying
    /// then, and this method can be called again.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub async fn present(&self) -> Result<(), Error> {
        self.until_present("persistent_node", &self.path).await
    }

    /// Waits until the znode exists, and logs a long wait as that of the `recipe` at `recipe_path`.
    pub(crate) async fn until_present(
        &self,
        recipe: &'static str,
        recipe_path: &str,
    ) -> Result<(), Error> {
        let log = WaitLog::new(&self.client, recipe, recipe_path);
        let name = path::name(&self.path);
        let present = |state: &NodeState, is_new| match state {
            NodeState::Present => Some(Ok(())),
            NodeState::Ended(error) => Some(Err(error.clone())),
            NodeState::Refused(error) if is_new => Some(Err(error.clone())),
            NodeState::Taken { owner } => {
                log.waits_for(match owner {
                    SessionId(0) => format!("the name {name:?}, which a persistent znode has"),
                    owner => format!("the name {name:?}, which session {owner} owns"),
                });
                None
            }
            _ => None,
        };
        wait_for_outcome(&mut self.state.clone(), present).await
    }

    /// Waits until the task stops, and returns the cause. The future does not borrow `self`.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub fn ended(&self) -> impl Future<Output = Error> + Send + use<> {
        let mut state = self.state.clone();
        async move {
            let ended = state.wait_for(|state| matches!(state, NodeState::Ended(_)));
            match ended.await.as_deref() {
                Ok(NodeState::Ended(error)) => error.clone(),
                _ => ClientError::Closed.into(),
            }
        }
    }

    /// Deletes the znode and waits for the reply. If no server responds for two thirds of the
    /// session timeout, this returns, and the znode is deleted when the session expires.
    ///
    /// # Errors
    ///
    /// [`Error::Client`] if a server rejects the delete, which is then retried in the background.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. If the future is dropped, the znode is deleted in the
    /// background.
    pub async fn close(self) -> Result<(), Error> {
        self.desired.send_modify(|desired| desired.closed = true);
        match unless_unreachable(&self.client, self.ended()).await {
            Some(error) if !error.is_session_over() => Err(error),
            _ => Ok(()),
        }
    }
}

/// Recipe-specific options for maintaining a znode.
#[derive(Debug, Clone, Copy)]
pub(crate) struct NodeOptions {
    /// See [`Settings::containers`].
    pub(crate) containers: usize,
    pub(crate) merge: Merge,
}

/// By default, external changes are overwritten.
impl Default for NodeOptions {
    fn default() -> Self {
        NodeOptions {
            containers: 0,
            merge: |_, own| own.clone(),
        }
    }
}

/// The task that maintains a znode.
struct NodeTask {
    client: Client,
    path: String,
    acl: Option<Vec<Acl<'static>>>,
    node_options: NodeOptions,
    state: watch::Sender<NodeState>,
    /// Whether the task has sent no request yet.
    is_new: bool,
    /// The creation of the znode that was last [present](NodeState::Present).
    czxid: Option<i64>,
    /// The data of this task's last write, including one whose outcome is unknown.
    written: Option<Bytes>,
    /// The application's data, and the result of merging it with an external change.
    merged: Option<(Bytes, Bytes)>,
}

impl NodeTask {
    async fn run(
        mut self,
        mut claim: Claim,
        mut desired: watch::Receiver<Desired>,
        cleanup: TaskCleanup,
    ) {
        let mut wanted = desired.clone();
        let closed = async { drop(wanted.wait_for(|desired| desired.closed).await) };
        // Even if this task is closed meanwhile, because the next one waits only for this one.
        claim.settled().await;
        let ended = tokio::select! {
            biased;
            () = closed => None,
            error = self.keep(&mut desired) => Some(error),
        };
        // Change the state first: another client may take the path as soon as it is free.
        let before = self.state.send_replace(NodeState::Absent);
        let present = self.czxid.filter(|_| matches!(before, NodeState::Present));
        let may_be_creating = !matches!(before, NodeState::Taken { .. });
        let client = self.client.this_session();
        let deleted = match (client.session(), present) {
            (Some(_), Some(czxid)) => delete_created(&client, &self.path, czxid).await.map(drop),
            (Some(_), None) => self.delete(&client, may_be_creating).await,
            // A session that never connected has no znode, and a server may never become reachable.
            (None, _) => Ok(()),
        };
        drop(cleanup);
        let error = ended.or(deleted.clone().err().map(Error::from));
        let error = error.unwrap_or_else(|| ClientError::Closed.into());
        self.state.send_replace(NodeState::Ended(error));
        // The znode may also have been inherited from the previous task.
        let may_be_own = self.written.is_some() || claim.has_former();
        if let (Err(error), true) = (deleted, may_be_own) {
            let again = async || {
                // If there is a newer task, it takes the znode over.
                if claim.is_latest() {
                    self.delete(&client, true).await
                } else {
                    Ok(())
                }
            };
            retry_delete(&client, &self.path, error, &again).await;
        }
    }

    /// Deletes the znode if this session owns it, after fencing any create that is still in flight.
    async fn delete(&self, client: &Client, must_fence: bool) -> Result<(), ClientError> {
        if must_fence {
            let fence = || fence_earlier_requests(client);
            Requests::new(client).retry_idempotent(fence).await?;
        }
        let read = || client.get_data(&self.path);
        let found = optional(Requests::new(client).synced(&self.path, read).await)?;
        if let Some((_, stat)) = found.filter(|(_, stat)| is_own(client, stat)) {
            delete_created(client, &self.path, stat.czxid).await?;
        }
        Ok(())
    }

    /// Maintains the znode across sessions until a fatal error occurs.
    async fn keep(&mut self, desired: &mut watch::Receiver<Desired>) -> Error {
        let mut retries = RetryLoop::new(&self.client, "persistent node", &self.path);
        loop {
            let session = self.client.this_session();
            let error = self.keep_in(&session, desired, &mut retries).await;
            self.transition(NodeState::Absent);
            let report = |error: &Error| self.transition(NodeState::Refused(error.clone()));
            if let Err(error) = retries.back_off_reporting(error, report).await {
                return error;
            }
        }
    }

    /// Maintains the znode in one session until an error occurs.
    async fn keep_in(
        &mut self,
        session: &Client,
        desired: &mut watch::Receiver<Desired>,
        retries: &mut RetryLoop,
    ) -> ClientError {
        // Back off, so that a client that keeps changing the znode cannot make this task spin.
        let mut backoff = Backoff::default();
        loop {
            let own = desired.borrow_and_update().data.clone();
            let step = async {
                let (found, watch) = self.read(session, &own).await?;
                let adjusted = self.adjust(session, found, own).await?;
                Ok::<Option<OneshotWatch>, ClientError>((!adjusted).then_some(watch))
            };
            match step.await {
                Err(error) => return error,
                // The change is checked in the next round.
                Ok(None) => backoff.wait().await,
                Ok(Some(watch)) => {
                    // Waiting for another owner does not show that a create will be accepted.
                    if matches!(*self.state.borrow(), NodeState::Present) {
                        retries.mark_healthy();
                    }
                    tokio::select! {
                        biased;
                        event = watch => if let Err(error) = event {
                            return error;
                        },
                        Ok(()) = desired.changed() => {}
                    }
                }
            }
        }
    }

    /// Reads and watches the znode. The task's first read follows a create, since the path is
    /// usually free.
    async fn read(
        &mut self,
        client: &Client,
        own: &Bytes,
    ) -> Result<(Found, OneshotWatch), ClientError> {
        let read = read_watched(client, &self.path);
        // A task that ends before the session has connected deletes nothing, so it must queue no create.
        if !std::mem::take(&mut self.is_new) || client.session().is_none() {
            return read.await;
        }
        // If the create was needed, the next step repeats it and reports its error.
        let Ok(acl) = acl_for(client, &self.path, self.acl.as_deref()).await else {
            return read.await;
        };
        self.written = Some(own.clone());
        match tokio::join!(biased; self.create(client, own, &acl), read) {
            // The create had to wait for its parent.
            (Ok(()), Ok((None, _))) => read_watched(client, &self.path).await,
            (created, found) => {
                self.written.take_if(|_| created.is_err());
                found
            }
        }
    }

    /// Takes a step towards the intended state. Returns `false` if there is nothing to do.
    async fn adjust(
        &mut self,
        client: &Client,
        found: Found,
        own: Bytes,
    ) -> Result<bool, ClientError> {
        let data = match &self.merged {
            Some((before, merged)) if *before == own => merged.clone(),
            _ => own.clone(),
        };
        let state = match found {
            None => {
                self.transition(NodeState::Absent);
                let acl = acl_for(client, &self.path, self.acl.as_deref()).await?;
                self.written = Some(data.clone());
                self.create(client, &data, &acl).await?;
                return Ok(true);
            }
            Some((found, stat)) if is_own(client, &stat) => {
                let data = if found == data || self.written.as_ref() == Some(&found) {
                    data
                } else {
                    let merged = (self.node_options.merge)(&found, &own);
                    self.merged = Some((own, merged.clone()));
                    merged
                };
                if found != data {
                    let set = || set_data_if(client, &self.path, &data, &stat);
                    match Requests::new(client).retry_idempotent(set).await {
                        Ok(_)
                        | Err(ClientError::NoNode { .. } | ClientError::BadVersion { .. }) => {}
                        Err(error) => return Err(error),
                    }
                }
                let is_right = found == data;
                self.written = Some(data);
                if !is_right {
                    return Ok(true);
                }
                self.czxid = Some(stat.czxid);
                NodeState::Present
            }
            Some((_, stat)) => {
                let owner = SessionId(stat.ephemeral_owner);
                if owner == SessionId(0) {
                    warn!(
                        path = self.path,
                        "cannot create the ephemeral znode: a persistent znode has its path; delete that znode"
                    );
                }
                NodeState::Taken { owner }
            }
        };
        self.transition(state);
        Ok(false)
    }

    /// Creates the znode and its missing parents. Does nothing if the znode already exists.
    async fn create(
        &self,
        client: &Client,
        data: &[u8],
        acl: &[Acl<'_>],
    ) -> Result<(), ClientError> {
        let when = match path::parent(&self.path) {
            Some("/") | None => CreatePath::Never,
            Some(_) => CreatePath::OnDemand,
        };
        let containers = self.node_options.containers;
        let mut parents = PathCreation::new(client, &self.path, containers, Some(acl), when);
        let options = CreateOptions::new(CreateMode::Ephemeral).acl(acl);
        let create = || client.create(&self.path, data, options);
        loop {
            match parents
                .attempt(|| Requests::new(client).retry_idempotent(create))
                .await
            {
                Ok(_) | Err(ClientError::NodeExists { .. }) => break,
                Err(error @ ClientError::NoNode { .. }) => parents.on_missing(error).await?,
                Err(error) => return Err(error),
            }
        }
        parents.mark_used();
        Ok(())
    }

    fn transition(&self, to: NodeState) {
        debug!(path = self.path, state = ?to, "persistent node state changed");
        self.state.send_replace(to);
    }
}

/// Publishes a final state even if the runtime drops the task.
impl Drop for NodeTask {
    fn drop(&mut self) {
        if !matches!(*self.state.borrow(), NodeState::Ended(_)) {
            self.transition(NodeState::Ended(ClientError::Closed.into()));
        }
    }
}
