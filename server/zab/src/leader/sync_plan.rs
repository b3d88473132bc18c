//! The choice between DIFF, TRUNC and SNAP (spec: quorum protocol, section 4).

use quorate_proto::Zxid;

use crate::history::History;

/// How a learner is synchronized.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SyncPlan {
    /// DIFF: the learner keeps its whole history.
    Diff,
    /// TRUNC: the learner removes everything after this transaction, which it has.
    Truncate(Zxid),
    /// SNAP: the learner receives a snapshot.
    Snapshot,
    /// DIVERGED and SNAP: the leader has none of the learner's transactions after this one.
    Diverged(Zxid),
    /// Undecided until the log has been read from disk.
    ReadLog,
}

/// Chooses how to synchronize a learner whose history ends with `peer`. `limit` is the last
/// transaction that is committed, or counts as committed for this synchronization. For `joined`,
/// see [`plan_rollback`].
///
/// ```text
/// leader's history      older ones on disk | 1.3 1.4 1.5 3.1 3.2
///
/// learner ends with     it is sent
/// 1.4                   DIFF, 1.5 3.1 3.2
/// 1.7                   TRUNC to 1.5, 3.1 3.2
/// 3.4                   TRUNC to 3.2
/// 2.1                   DIVERGED after 1.5, SNAP: it may lack 1.5; but TRUNC to 1.5 if the leader
///                       had joined epoch 2
/// 1.1                   DIFF, but the log on disk has to be read first; SNAP if it does not go
///                       back to 1.1
/// ```
pub(super) fn plan(history: &History, limit: Zxid, peer: Zxid, joined: Option<u32>) -> SyncPlan {
    // Counter zero is not a transaction: it stands for the end of the previous epoch.
    let epoch_start = peer.counter() == 0;
    match peer {
        _ if peer < Zxid(0) => SyncPlan::Snapshot,
        // It may have lost its data, and half of a DIFF would pass for a history in an election.
        _ if peer == Zxid(0) && limit > peer => SyncPlan::Snapshot,
        _ if peer > limit && epoch_start => SyncPlan::Snapshot,
        _ if peer > limit => plan_rollback(limit, peer, joined),
        _ if peer < history.floor() => SyncPlan::ReadLog,
        _ if epoch_start || history.contains(peer) => SyncPlan::Diff,
        _ => plan_rollback(history.last_before(peer), peer, joined),
    }
}

/// Chooses how to synchronize a learner whose last transaction is `peer`, which the leader lacks.
/// `last` is the leader's last transaction before `peer`.
///
/// A leader sends its epoch's transactions in order, so a learner that has one has all before it.
/// It also has that epoch's initial history. If the leader had `joined` the same epoch and has none
/// of its transactions, that history ends with `last`.
pub(super) fn plan_rollback(last: Zxid, peer: Zxid, joined: Option<u32>) -> SyncPlan {
    // An empty or restored history has no transaction that would show a common origin.
    let shares_initial_history = joined == Some(peer.epoch()) && last.counter() != 0;
    if last.epoch() == peer.epoch() || shares_initial_history {
        SyncPlan::Truncate(last)
    } else {
        SyncPlan::Diverged(last)
    }
}
