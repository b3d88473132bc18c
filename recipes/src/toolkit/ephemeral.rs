//! Ephemeral znodes that have an owner.

use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use quorate_client::{Acl, Client, Error as ClientError, SessionHold, State, path};
use tokio::sync::{oneshot, watch};
use tokio::time::Instant;

use crate::error::{Error, LostReason};
use crate::guard::Guard;
use crate::internal::grants::role::Role;
use crate::internal::metrics::granted_after;
use crate::internal::runtime::background::detaching;
use crate::internal::runtime::env::unique;
use crate::internal::settings::Settings;
use crate::internal::writes::cleanup::after_cleanups;
use crate::internal::writes::protect::{NodeSpec, Protected};
use crate::layout::Layout;

/// An ephemeral znode that is deleted, in the background, when this value is dropped. Like that of a
/// guard, it is also deleted when the client [detaches](Client::detach).
///
/// It belongs to one session, and vanishes with it. To learn of that in time, turn it
/// [into a guard](Self::into_guard). For a znode that returns in the next session, use a
/// [`PersistentNode`](crate::PersistentNode).
#[derive(Debug)]
#[must_use = "dropping it deletes the znode"]
pub struct Ephemeral {
    path: String,
    /// `None` once the client detaches.
    node: Arc<Mutex<Option<Protected>>>,
    /// Dropping this ends the task that waits for the detach or the close.
    _alive: oneshot::Sender<()>,
    /// The state of the connection, from before the create.
    connection: watch::Receiver<State>,
    /// Keeps the session confirmed, so that a guard needs no further round trip. `None` once the
    /// client is closed, because a stopping replica waits for all holds.
    _hold: Arc<Mutex<Option<SessionHold>>>,
}

impl Ephemeral {
    /// Returns a builder for znodes with empty data, which are
    /// [protected like their ancestors](crate#access-control).
    pub fn builder(client: &Client) -> EphemeralBuilder {
        let mut settings = Settings::new(client, "");
        settings.containers = 0;
        EphemeralBuilder(settings)
    }

    fn new(node: Protected, (connection, hold): (watch::Receiver<State>, SessionHold)) -> Self {
        let client = node.client().clone();
        let path = node.path().to_owned();
        let node = Arc::new(Mutex::new(Some(node)));
        let hold = Arc::new(Mutex::new(Some(hold)));
        let weak_node = Arc::downgrade(&node);
        let weak_hold = Arc::downgrade(&hold);
        let (alive, dropped) = oneshot::channel();
        let detaching = detaching(&client);
        let mut state = connection.clone();
        client.spawn(async move {
            let closed = async { drop(state.wait_for(|state| state.is_over()).await) };
            tokio::select! {
                biased;
                _ = dropped => {}
                () = detaching => clear(&weak_node),
                () = closed => clear(&weak_hold),
            }
        });
        Ephemeral {
            path,
            node,
            _alive: alive,
            connection,
            _hold: hold,
        }
    }

    /// Returns the path of the znode.
    pub fn path(&self) -> &str {
        &self.path
    }

    /// Returns a guard that is held for as long as the znode exists and its session cannot have
    /// expired. Its fencing token is the zxid that created the znode, and releasing it deletes the
    /// znode. Call this once the znode has won whatever it contends for.
    ///
    /// # Examples
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let server = quorate_server::Server::builder().start().await?;
    /// # let client = quorate_recipes::Client::connect(&server.connect_string()).await?;
    /// use quorate_recipes::toolkit::Ephemeral;
    ///
    /// let builder = Ephemeral::builder(&client);
    /// let znode = builder.try_create("/owner").await?.ok_or("taken")?;
    /// let guard = znode.into_guard().await?;
    /// let rival = guard.run(async |_| builder.try_create("/owner").await).await??;
    /// assert!(rival.is_none());
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    ///
    /// [`Error::Client`] if the session has ended or the client has detached. [`Error::Lost`] if
    /// another client has deleted the znode; the guard may report that instead.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. Dropping the future deletes the znode.
    pub async fn into_guard(self) -> Result<Guard, Error> {
        let path = self.path;
        let reason = LostReason::NodeDeleted;
        let node = self.node.lock().take().ok_or(ClientError::Closed)?;
        let guard = Guard::of_created(None, &path, node, self.connection).await?;
        guard.ok_or(Error::Lost { path, reason })
    }
}

/// Drops the content of a slot, if the slot still exists.
fn clear<T>(slot: &Weak<Mutex<Option<T>>>) {
    drop(slot.upgrade().and_then(|it| it.lock().take()));
}

/// Creates any number of [`Ephemeral`] znodes. Missing ancestors are created as persistent znodes.
///
/// A create takes effect once, even if its reply is lost.
///
/// # Errors
///
/// Every create fails with [`Error::Client`] if the session ends or a server rejects the request.
///
/// # Cancel safety
///
/// Every create is cancel safe. Dropping the future deletes the znode, even if its request is still
/// in flight.
#[derive(Debug, Clone)]
#[must_use = "a builder does nothing until it creates a znode"]
pub struct EphemeralBuilder(Settings);

impl EphemeralBuilder {
    /// Sets the data of the znodes. [`try_create`](Self::try_create) appends an id to it.
    pub fn data(mut self, data: impl Into<Vec<u8>>) -> Self {
        self.0.data = data.into();
        self
    }

    /// Sets the ACL of the znodes and of the ancestors that are created. It must let this client
    /// read them, and create and delete children.
    pub fn acl(mut self, acl: impl Into<Vec<Acl<'static>>>) -> Self {
        self.0.acl = Some(acl.into());
        self
    }

    /// Creates a child of `parent` with a unique name, which ends in the ten digits of a sequence
    /// number. Those digits order the children of one parent by age, for its first 2³¹ children.
    pub async fn create_in(&self, parent: &str) -> Result<Ephemeral, Error> {
        let client = &self.0.client.this_session();
        let session = (client.watch_state(), client.hold_session());
        let spec = self.spec(client, parent);
        let planned = spec.plan_named(format!("{}-", unique(client)), spec.naming.mode());
        let (node, _) = planned.create(spec).await?;
        Ok(Ephemeral::new(node, session))
    }

    /// Creates the znode at `path`, and returns `None` if that exists already.
    ///
    /// Other tasks of this session may contend for the path too. Only the data can tell their
    /// znodes apart after a lost reply, so it ends in a unique id of 36 ASCII characters. The
    /// builder's [data](Self::data), unless it is empty, precedes that unchanged, followed by a space.
    ///
    /// On Apache ZooKeeper, the [transactions](Guard::transaction) of its guard are fenced only by the
    /// path, which matters [if an operator deletes the znode](crate::guide#re-created-znodes-on-apache-zookeeper).
    pub async fn try_create(&self, path: &str) -> Result<Option<Ephemeral>, Error> {
        path::validate(path).map_err(ClientError::from)?;
        after_cleanups(&self.0.client, path).await;
        let client = &self.0.client.this_session();
        let session = (client.watch_state(), client.hold_session());
        let space = if self.0.data.is_empty() { "" } else { " " };
        let id = format!("{space}{}", unique(client));
        let mark = [&self.0.data, id.as_bytes()].concat();
        let mut spec = self.spec(client, path::parent(path).unwrap_or(path));
        spec.data = &mark;
        let created = spec.plan_shared(path::name(path)).create_at(spec).await?;
        Ok(created.map(|node| Ephemeral::new(node, session)))
    }

    fn spec<'a>(&'a self, client: &'a Client, parent: &'a str) -> NodeSpec<'a> {
        let mut spec = self.0.node_spec(Layout::Curator.lock());
        spec.client = client;
        spec.path = parent;
        // The owner may write data later.
        spec.is_blank = false;
        spec
    }
}

/// Includes a guard in the [metrics](crate#metrics), with this value of the label `recipe`, and
/// records the time since it was `requested`. Does nothing without the `metrics` feature.
pub fn record_grant(guard: &Guard, recipe: &'static str, requested: Instant) {
    granted_after(Role::Named(recipe), requested);
    guard.hold.measure(Role::Named(recipe));
}
