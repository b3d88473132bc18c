//! Fencing tokens and fenced transactions, which stop the writes of a stale holder.

use std::fmt;
use std::num::ParseIntError;
use std::str::FromStr;
use std::sync::Arc;

use quorate_client::{
    Client, CreateOptions, Data, Error as ClientError, Transaction, TransactionResult,
};
use serde::{Deserialize, Serialize};

use crate::error::{Error, LostReason};
use crate::internal::grants::hold::{Hold, HoldState};
use crate::internal::writes::if_version::IfVersion;

/// A number that orders the grants of a recipe: a later holder has a larger token.
///
/// The token is a zxid: the `czxid` of the holder's znode, or the `mzxid` of a
/// [served task](crate::coordination::ServedTask). The sequence number in a znode's name would not
/// do, because it restarts when the parent is deleted and re-created.
///
/// The guide's [chapter on fencing](crate::guide#fencing) shows how to fence a database, and what
/// happens to tokens [after data loss](crate::guide#tokens-after-data-loss).
///
/// It is displayed, parsed and serialized as an `i64`. Send it as text to programs that read JSON
/// numbers as floating point, because it can exceed 2^53.
///
/// # Examples
///
/// ```
/// use quorate_recipes::FencingToken;
///
/// #[derive(Default)]
/// struct Store {
///     newest: Option<FencingToken>,
/// }
///
/// impl Store {
///     /// Rejects writes from a stale holder.
///     fn admits(&mut self, token: FencingToken) -> bool {
///         let admitted = Some(token) >= self.newest;
///         self.newest = self.newest.max(Some(token));
///         admitted
///     }
/// }
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct FencingToken(pub(crate) i64);

impl FencingToken {
    /// Returns the number. It fits a `BIGINT` column.
    pub fn get(self) -> i64 {
        self.0
    }
}

impl From<FencingToken> for i64 {
    fn from(token: FencingToken) -> Self {
        token.0
    }
}

impl From<i64> for FencingToken {
    fn from(number: i64) -> Self {
        FencingToken(number)
    }
}

impl FromStr for FencingToken {
    type Err = ParseIntError;

    fn from_str(text: &str) -> Result<Self, ParseIntError> {
        text.parse().map(FencingToken)
    }
}

impl fmt::Display for FencingToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

/// A transaction that succeeds only while its guard is held, created by
/// [`Guard::transaction`](crate::Guard::transaction).
#[derive(Debug, Clone)]
#[must_use = "nothing is sent before `commit`"]
pub struct FencedTransaction {
    inner: Transaction,
    fence: Fence,
}

/// The checks at the start of a fenced transaction.
#[derive(Debug, Clone, Default)]
pub(crate) struct Fence {
    holds: Vec<Arc<Hold>>,
    /// A znode that must exist in addition to those of the guards.
    node: Option<String>,
}

impl FencedTransaction {
    /// Creates a transaction that succeeds only if all of `holds` are still held.
    pub(crate) fn new(holds: Vec<Arc<Hold>>, client: &Client) -> Self {
        let inner = holds.iter().fold(client.transaction(), |fenced, hold| {
            fenced.check_as(&hold.client, &hold.node, None)
        });
        let fence = Fence { holds, node: None };
        FencedTransaction { inner, fence }
    }

    /// Splits into the full transaction, checks included, and its fence. Fails if a guard is
    /// already lost.
    pub(crate) fn split(self) -> Result<(Transaction, Fence), Error> {
        self.fence.check()?;
        Ok((self.inner, self.fence))
    }

    /// Also requires the znode at `path` to exist. Call this before adding operations.
    pub(crate) fn fence(mut self, path: &str) -> Self {
        self.inner = self.inner.check(path, None);
        self.fence.node = Some(path.to_owned());
        self
    }

    /// Creates a znode; see [`Client::create`](crate::Client::create).
    pub fn create<'a>(
        mut self,
        path: &str,
        data: impl Into<Data<'a>>,
        options: impl Into<CreateOptions<'a>>,
    ) -> Self {
        self.inner = self.inner.create(path, data, options);
        self
    }

    /// Deletes a znode; see [`Client::delete`](crate::Client::delete).
    pub fn delete(mut self, path: &str, version: impl Into<Option<i32>>) -> Self {
        self.inner = self.inner.delete(path, version);
        self
    }

    /// Replaces the data of a znode; see [`Client::set_data`](crate::Client::set_data).
    pub fn set_data<'a>(
        mut self,
        path: &str,
        data: impl Into<Data<'a>>,
        version: impl Into<Option<i32>>,
    ) -> Self {
        self.inner = self.inner.set_data(path, data, version);
        self
    }

    /// Requires the znode to exist and, if a version is given, to have it.
    pub fn check(mut self, path: &str, version: impl Into<Option<i32>>) -> Self {
        self.inner = self.inner.check(path, version);
        self
    }

    /// Sends the transaction, and returns one result per operation, in order. The request is queued
    /// by this call, not by the first poll.
    ///
    /// # Errors
    ///
    /// - [`Error::Lost`] if the guard is lost. Nothing was changed.
    /// - [`quorate_client::Error::Transaction`], with the index and the cause, if an operation
    ///   failed. Nothing was changed.
    /// - [`quorate_client::Error::NoAuth`] if the guard's znode is unreadable. Nothing was changed.
    /// - [`quorate_client::Error::ConnectionLoss`] if the outcome is unknown. Either all operations
    ///   took effect or none did.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future does not cancel the request, which may still take effect.
    pub fn commit(
        self,
    ) -> impl Future<Output = Result<Vec<TransactionResult>, Error>> + Send + use<> {
        let sent = self.split().map(|(inner, fence)| (inner.commit(), fence));
        async move {
            let (reply, fence) = sent?;
            match reply.await {
                Ok(mut results) => Ok(results.split_off(fence.len().min(results.len()))),
                Err(error) => Err(fence.explain(error)),
            }
        }
    }
}

impl IfVersion for FencedTransaction {
    fn map_operations(mut self, add: impl FnOnce(Transaction) -> Transaction) -> Self {
        self.inner = add(self.inner);
        self
    }
}

/// Wraps a transaction without fencing it.
impl From<Transaction> for FencedTransaction {
    fn from(inner: Transaction) -> Self {
        let fence = Fence::default();
        FencedTransaction { inner, fence }
    }
}

impl Fence {
    pub(crate) fn len(&self) -> usize {
        self.holds.len() + usize::from(self.node.is_some())
    }

    /// Fails if a guard is lost.
    fn check(&self) -> Result<(), Error> {
        let lost = self.holds.iter().find_map(|hold| match hold.state() {
            HoldState::Lost(reason) => Some(hold.lost(reason)),
            _ => None,
        });
        lost.map_or(Ok(()), Err)
    }

    /// Translates a transaction error for the caller: a missing fence becomes [`Error::Lost`], and
    /// indices exclude the checks.
    pub(crate) fn explain(&self, error: ClientError) -> Error {
        let ClientError::Transaction { index, source } = error else {
            return match (LostReason::of(&error), self.holds.first()) {
                (Some(reason), Some(hold)) => hold.lost(reason),
                _ => error.into(),
            };
        };
        if let Some(index) = index.checked_sub(self.len()) {
            return ClientError::Transaction { index, source }.into();
        }
        match (*source, self.holds.get(index)) {
            (ClientError::NoNode { .. }, Some(hold)) => {
                hold.lose(LostReason::NodeDeleted);
                hold.lost(LostReason::NodeDeleted)
            }
            (ClientError::NoNode { .. }, None) => Error::Lost {
                path: self.node.clone().unwrap_or_default(),
                reason: LostReason::Reassigned,
            },
            (rejection, _) => rejection.into(),
        }
    }
}
