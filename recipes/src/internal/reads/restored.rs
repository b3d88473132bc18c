//! The age of znodes that were restored from a backup (spec: recipes, section 2.15).

use quorate_client::Client;

/// Returns a zxid from a stat that `client` has read, in a form that can be ordered against the
/// zxids of the servers' transactions.
///
/// No transaction is newer than a reply that reflects it. A zxid above the session's therefore comes
/// from the history of a backup. It precedes all transactions of these servers, and becomes 0.
pub(crate) fn in_history(client: &Client, zxid: i64) -> i64 {
    let last = client.session().map_or(0, |session| session.last_zxid());
    // The session's zxid is unknown while it is 0.
    if 0 < last && last < zxid { 0 } else { zxid }
}
