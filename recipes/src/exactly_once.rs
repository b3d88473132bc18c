//! Exactly-once transactions (spec: recipes, section 2.5).
//!
//! Each transaction includes a versioned write to a *receipt*, an ephemeral znode of the session.
//! Retrying is therefore safe: a version mismatch on the receipt proves that an earlier attempt
//! succeeded.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use quorate_client::__private::is_unchecked;
use quorate_client::{
    Client, CreateMode, CreateOptions, Error as ClientError, Transaction, TransactionResult, path,
};
use tokio::sync::Semaphore;
use tokio::time::Instant;

use crate::error::Error;
use crate::fencing::{Fence, FencedTransaction};
use crate::internal::requests::Requests;
use crate::internal::runtime::Boxed;
use crate::internal::runtime::backoff::Backoff;
use crate::internal::session::require_writable;
use crate::internal::writes::acl::{Explicit, acl_for, acl_unless_present};
use crate::internal::writes::if_version::{ANY_VERSION, IfVersion};
use crate::internal::writes::in_doubt::InDoubt;
use crate::internal::writes::path_creation::create_parents;
use crate::internal::writes::protect::{DetachedNode, Protected};
use crate::internal::writes::receipt_paths::create_receipt;

/// The maximum number of receipts per client. Each is an ephemeral znode, and thousands of those
/// slow the servers down.
const MAX_RECEIPTS: usize = 128;
/// How long an idle receipt is kept.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// Executes transactions exactly once, even if the reply is lost with the connection.
///
/// [`Client::retry`] returns an error if a write may have taken effect, and
/// [`Client::retry_idempotent`] may write twice. This type does neither, for as long as the session
/// lives.
///
/// # Examples
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let server = quorate_server::Server::builder().start().await?;
/// # let client = quorate_recipes::Client::connect(&server.connect_string()).await?;
/// # let lock = quorate_recipes::Lock::new(&client, "/locks/billing");
/// # let guard = lock.acquire().await?;
/// # client.create_with_parents("/stock/chairs", "12", CreateMode::Persistent).await?;
/// # client.create("/orders", "", CreateMode::Persistent).await?;
/// use quorate_recipes::{CreateMode, ExactlyOnce};
///
/// let writes = ExactlyOnce::new(&client);
/// let order = client
///     .transaction()
///     .set_data("/stock/chairs", "11", 0)
///     .create("/orders/n-", "a chair", CreateMode::PersistentSequential);
/// writes.commit(order).await?;
/// assert_eq!(client.get_children("/orders").await?, ["n-0000000000"]);
///
/// // The servers reject this transaction if the guard is lost.
/// writes.commit(guard.transaction().delete("/orders/n-0000000000", None)).await?;
/// # Ok(()) }
/// ```
///
/// Each transaction also writes to a [receipt znode](crate#exactly-once-writes). All handles of a
/// client share one pool of receipts.
#[derive(Debug, Clone)]
#[doc(alias = "idempotent")]
pub struct ExactlyOnce {
    client: Client,
    receipts: Arc<Receipts>,
    /// The grants that fence [`create`](Self::create) and [`write`](Self::write).
    fence: Fence,
}

/// A client's pool of receipts.
#[derive(Debug)]
struct Receipts {
    /// The idle receipts, reused in LIFO order so that the oldest can expire.
    idle: Mutex<Vec<Idle>>,
    /// Limits the number of transactions in flight.
    turns: Semaphore,
}

impl Default for Receipts {
    fn default() -> Self {
        Receipts {
            idle: Mutex::default(),
            turns: Semaphore::new(MAX_RECEIPTS),
        }
    }
}

/// A receipt that is not in use.
#[derive(Debug)]
struct Idle {
    node: DetachedNode,
    version: i32,
    since: Instant,
}

#[derive(Debug)]
struct Receipt {
    node: Protected,
    /// The current version, unless a transaction without a reply was executed.
    version: i32,
}

impl Receipt {
    /// Returns the write that succeeds only once.
    fn signature(&self) -> Transaction {
        let transaction = self.node.client().transaction();
        transaction.set_data(self.node.path(), "", self.version)
    }

    /// Returns a check that fails after the signature, which has changed the version.
    fn failing_check(&self) -> Transaction {
        let transaction = self.node.client().transaction();
        transaction.check(self.node.path(), self.version)
    }
}

impl ExactlyOnce {
    /// Creates a handle that writes in the sessions of `client`.
    pub fn new(client: &Client) -> Self {
        ExactlyOnce {
            client: client.clone(),
            receipts: client.attachment(),
            fence: Fence::default(),
        }
    }

    /// Makes [`create`](Self::create) and [`write`](Self::write) also depend on `fence`.
    pub(crate) fn add_fence(&mut self, fence: Fence) {
        self.fence.extend(fence);
    }

    pub(crate) fn fence(&self) -> &Fence {
        &self.fence
    }

    /// Commits a client's or a [guard's](crate::Guard::transaction) transaction exactly once.
    ///
    /// Returns one result per operation, in order, or `None` if the reply was lost and no server
    /// can replay it. Apache ZooKeeper never replays replies, so with it, do not rely on the
    /// results to learn the names of sequential znodes.
    ///
    /// # Errors
    ///
    /// [`Error::Lost`] if the guard is lost. [`Error::Client`] if the session ends, or with
    /// [`client::Error::Transaction`](quorate_client::Error::Transaction) if an operation failed. A
    /// failed call may have executed the transaction only if [`Error::outcome`] is unknown.
    ///
    /// [`Error::Mismatch`] if the transaction is fenced by another client's task, queue item or
    /// [`SimpleLock`](crate::SimpleLock).
    ///
    /// # Cancel safety
    ///
    /// Dropping the future does not cancel the request, which may still take effect.
    pub async fn commit(
        &self,
        transaction: impl Into<FencedTransaction>,
    ) -> Result<Option<Vec<TransactionResult>>, Error> {
        let (writes, fence) = transaction.into().split()?;
        let path = writes.paths().last().unwrap_or("/").to_owned();
        self.execute_fenced(&path, &writes, &fence).await
    }

    /// Like [`execute`](Self::execute), for writes that start with the checks of `fence`.
    async fn execute_fenced(
        &self,
        path: &str,
        writes: &Transaction,
        fence: &Fence,
    ) -> Result<Option<Vec<TransactionResult>>, Error> {
        let refusal = OnceLock::new();
        let admits = |writer: &Client| {
            if let Err(error) = fence.check_reused_names(writer) {
                refusal.get_or_init(|| error);
            }
            refusal.get().is_none()
        };
        let executed = self.execute(path, writes, fence, &admits).await;
        match (executed, refusal.into_inner()) {
            (Ok(results), _) => Ok(results.map(|all| all.into_iter().skip(fence.len()).collect())),
            (Err(ClientError::Transaction { .. }), Some(refusal)) => Err(refusal),
            (Err(error), _) => Err(fence.explain(error)),
        }
    }

    /// Creates a znode exactly once, and its missing parents.
    ///
    /// Dropping the future does not cancel the request.
    pub(crate) async fn create(
        &self,
        path: &str,
        data: &[u8],
        mode: CreateMode,
        acl: Explicit<'_>,
    ) -> Result<(), Error> {
        // The path of a sequential create is only a prefix, so use its parent.
        let near = path::parent(path).filter(|_| mode.is_sequential());
        let near = near.unwrap_or(path);
        require_writable(&self.client, near)?;
        let acl = if mode.is_sequential() {
            acl_for(&self.client, path, acl).await?
        } else {
            acl_unless_present(&self.client, path, acl).await?
        };
        let options = CreateOptions::new(mode).acl(&acl);
        let create = |transaction: Transaction| transaction.create(path, data, options);
        let mut backoff = Backoff::default();
        loop {
            match (self.write(near, create).await, path::parent(path)) {
                (Ok(_), _) => return Ok(()),
                (Err(Error::Client(ClientError::NoNode { .. })), Some(parent)) if parent != "/" => {
                    create_parents(&self.client, parent, 0, Some(&acl)).await?;
                    backoff.wait().await;
                }
                (Err(error), _) => return Err(error),
            }
        }
    }

    /// Executes the operation that `write` adds, on `path` or a child of it, exactly once. Returns
    /// its result unless the reply was lost.
    ///
    /// Dropping the future does not cancel the request.
    pub(crate) async fn write(
        &self,
        path: &str,
        write: impl FnOnce(Transaction) -> Transaction,
    ) -> Result<Option<Vec<TransactionResult>>, Error> {
        let fenced = FencedTransaction::new(self.fence.clone(), &self.client);
        let (writes, fence) = fenced.map_operations(write).split()?;
        let written = self.execute_fenced(path, &writes, &fence).await;
        written.map_err(|error| match error {
            Error::Client(ClientError::Transaction { source, .. }) => Error::Client(*source),
            error => error,
        })
    }

    /// Executes a transaction exactly once, and returns its results unless the reply was lost. An
    /// error has an unknown outcome if the transaction has. Fails immediately on a read-only
    /// server, with an error that names `path`.
    ///
    /// An attempt that `admits` refuses carries a failing check instead of the writes. It changes
    /// nothing, but still reveals whether an earlier attempt has succeeded. So does one whose
    /// writes the connection [cannot check](quorate_client::__private::only_if_checked).
    fn execute<'a>(
        &'a self,
        path: &'a str,
        writes: &'a Transaction,
        fence: &'a Fence,
        admits: &'a (dyn Fn(&Client) -> bool + Sync),
    ) -> Boxed<'a, Result<Option<Vec<TransactionResult>>, ClientError>> {
        Box::pin(async move {
            require_writable(&self.client, path)?;
            // The semaphore is never closed.
            let _turn = self.receipts.turns.acquire().await;
            loop {
                let mut receipt = self.take(path).await?;
                // Start from this client, so that the paths in the results are relative to its chroot.
                let signed = self.client.this_session().transaction();
                let signed = signed.and(receipt.signature());
                let in_doubt = InDoubt::default();
                let attempt = |rest| in_doubt.note(signed.clone().and(rest).commit());
                let send = || {
                    let sent = attempt(if admits(receipt.node.client()) {
                        writes.clone()
                    } else {
                        receipt.failing_check()
                    });
                    async {
                        match sent.await {
                            Err(error) if is_unchecked(writes, &error) => {
                                attempt(receipt.failing_check()).await
                            }
                            outcome => outcome,
                        }
                    }
                };
                let commit = || fence.before_release(send);
                let committed = Requests::new(&self.client).retry_idempotent(commit).await;
                return match (committed, in_doubt.0.into_inner()) {
                    (Ok(results), _) => {
                        receipt.version = receipt.version.wrapping_add(1);
                        // At this version, the receipt could not detect a repeated write.
                        if receipt.version != ANY_VERSION {
                            self.put_back(receipt);
                        }
                        // Skip the result of the receipt's write.
                        Ok(Some(results.into_iter().skip(1).collect()))
                    }
                    (Err(ClientError::Transaction { index: 0, source }), in_doubt) => {
                        match (*source, in_doubt) {
                            (ClientError::BadVersion { .. }, Some(_)) => Ok(None),
                            // Another client deleted or changed the receipt, so the outcome stays
                            // unknown.
                            (_, Some(unknown)) => Err(unknown),
                            (ClientError::BadVersion { .. } | ClientError::NoNode { .. }, None) => {
                                continue;
                            }
                            (source, None) => Err(source),
                        }
                    }
                    (Err(ClientError::Transaction { index, source }), _) => {
                        self.put_back(receipt);
                        let index = index - 1;
                        Err(ClientError::Transaction { index, source })
                    }
                    (Err(_), Some(unknown)) => Err(unknown),
                    (Err(error), None) => Err(error),
                };
            }
        })
    }

    /// Returns a receipt of this session for a write to `path`.
    async fn take(&self, path: &str) -> Result<Receipt, ClientError> {
        let session = self.client.session().map(|session| session.id());
        let idle = {
            let mut idle = self.receipts.idle.lock();
            // Receipts of earlier sessions no longer exist.
            idle.retain(|receipt| Some(receipt.node.session) == session);
            idle.pop()
        };
        if let Some(Idle { node, version, .. }) = idle {
            let node = Protected::reattach(&self.client, node);
            return Ok(Receipt { node, version });
        }
        let node = Box::pin(create_receipt(&self.client, path)).await?;
        Ok(Receipt { node, version: 0 })
    }

    /// Returns whether a write can reuse a receipt of this session.
    pub(crate) fn has_idle_receipt(&self) -> bool {
        let session = self.client.session().map(|session| session.id());
        let idle = self.receipts.idle.lock();
        idle.iter().any(|it| Some(it.node.session) == session)
    }

    /// Returns a receipt to the pool, and deletes the oldest one if it has been idle for too long.
    fn put_back(&self, receipt: Receipt) {
        let Receipt { node, version } = receipt;
        let mut idle = self.receipts.idle.lock();
        let since = Instant::now();
        idle.extend(node.detach().map(|node| Idle {
            node,
            version,
            since,
        }));
        let oldest = idle
            .first()
            .filter(|oldest| oldest.since + IDLE_TIMEOUT < since);
        if oldest.is_some() {
            let Idle { node, .. } = idle.remove(0);
            drop(idle);
            drop(Protected::reattach(&self.client, node));
        }
    }
}
