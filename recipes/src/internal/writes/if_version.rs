//! Writes that apply only to a znode as it was read (spec: recipes, section 2.11).
//!
//! A write names the znode's version and its `czxid`, because a later znode at the same path repeats
//! the versions. It fails with `BadVersion` or `NoNode` unless both match. A server that is not
//! Quorate 0.11 or later compares only the version.
//!
//! A version wraps around and passes -1, which in a request means "any version". A write at
//! that version is therefore sent unconditionally, in a transaction that then requires version 0:
//! only a znode that had version -1 has version 0 after one write.

use quorate_client::__private::{expecting, set_data_expecting};
use quorate_client::{Client, Error, Stat, Transaction};

/// The version that matches every version in a request.
pub(crate) const ANY_VERSION: i32 = -1;

/// Adds conditional writes to a transaction. Each adds one operation, or two at version -1.
pub(crate) trait IfVersion: Sized {
    /// Adds plain operations.
    fn map_operations(self, add: impl FnOnce(Transaction) -> Transaction) -> Self;

    /// Replaces the data of the znode that had `stat`, unless that data has changed.
    fn set_data_if(self, path: &str, data: &[u8], stat: &Stat) -> Self {
        self.map_operations(|transaction| match stat.version {
            ANY_VERSION => transaction.set_data(path, data, None).check(path, 0),
            version => transaction.set_data(path, data, version),
        })
        .map_operations(|transaction| expecting(transaction, stat.czxid))
    }

    /// Deletes the znode that had `stat`, unless its data has changed.
    fn delete_if(self, path: &str, stat: &Stat) -> Self {
        self.map_operations(|transaction| match stat.version {
            ANY_VERSION => transaction.set_data(path, "", None).delete(path, 0),
            version => transaction.delete(path, version),
        })
        .map_operations(|transaction| expecting(transaction, stat.czxid))
    }
}

impl IfVersion for Transaction {
    fn map_operations(self, add: impl FnOnce(Transaction) -> Transaction) -> Self {
        add(self)
    }
}

/// Replaces the data of the znode that had `stat`, unless that data has changed.
pub(crate) async fn set_data_if(
    client: &Client,
    path: &str,
    data: &[u8],
    stat: &Stat,
) -> Result<(), Error> {
    if stat.version != ANY_VERSION {
        return set_data_expecting(client, path, data, stat).await.map(drop);
    }
    let set = client.transaction().set_data_if(path, data, stat);
    match set.commit().await {
        Err(Error::Transaction { source, .. }) => Err(*source),
        outcome => outcome.map(drop),
    }
}
