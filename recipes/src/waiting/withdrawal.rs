//! The withdrawal of a waiter whose time is up (spec: recipes, section 3.1.2).
//!
//! Equal timeouts expire in the order of the queue. If waiters left unconditionally, each would have
//! left by the time that it learned that it is first, and an overloaded lock would never be granted.

use quorate_client::Error;
use tracing::debug;

use crate::internal::writes::protect::Protected;

/// The outcome of a conditional withdrawal.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Withdrawal {
    /// The waiter's znode is deleted.
    Done,
    /// The contenders ahead are gone, so the znode was not deleted.
    Advanced,
    /// A transaction was rejected, or may still take effect. The waiter must not take the grant.
    Failed,
}

/// Deletes `node` if the `first` or the `nearest` contender ahead of it still exists. This call
/// queues the transactions.
///
/// Neither contender would suffice alone: the nearest often times out at the same moment, and the
/// first may change faster than a distant client can list the queue.
pub(super) fn withdraw_behind(
    node: &Protected,
    first: &str,
    nearest: &str,
) -> impl Future<Output = Withdrawal> + use<> {
    let behind_first = delete_if_exists(node, first);
    let behind_nearest = (nearest != first).then(|| delete_if_exists(node, nearest));
    async move {
        match (behind_first.await, behind_nearest) {
            (Withdrawal::Advanced, Some(behind_nearest)) => behind_nearest.await,
            (outcome, _) => outcome,
        }
    }
}

fn delete_if_exists(node: &Protected, contender: &str) -> impl Future<Output = Withdrawal> + use<> {
    let checked = node.client().transaction().check(contender, None);
    let committed = checked.delete(node.path(), None).commit();
    async move {
        match committed.await {
            Ok(_) => Withdrawal::Done,
            Err(Error::Transaction { index: 0, source })
                if matches!(*source, Error::NoNode { .. }) =>
            {
                Withdrawal::Advanced
            }
            Err(error) => {
                debug!(%error, "conditional withdrawal failed; deleting the waiter's znode");
                Withdrawal::Failed
            }
        }
    }
}
