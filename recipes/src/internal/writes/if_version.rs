//! Conditional writes that stay conditional at version -1 (spec: recipes, section 2.11).
//!
//! A znode's version wraps around and passes -1, which in a request means "any version". A write at
//! that version is therefore sent unconditionally, in a transaction that then requires version 0:
//! only a znode that had version -1 has version 0 after one write.

use quorate_client::{Client, Error, Transaction};

/// The version that matches every version in a request.
pub(crate) const ANY_VERSION: i32 = -1;

/// Adds conditional writes to a transaction. Each adds one operation, or two at version -1.
pub(crate) trait IfVersion: Sized {
    /// Adds plain operations.
    fn map_operations(self, add: impl FnOnce(Transaction) -> Transaction) -> Self;

    /// Replaces the data of a znode if it has exactly `version`.
    fn set_data_if(self, path: &str, data: &[u8], version: i32) -> Self {
        self.map_operations(|transaction| match version {
            ANY_VERSION => transaction.set_data(path, data, None).check(path, 0),
            version => transaction.set_data(path, data, version),
        })
    }

    /// Deletes a znode if it has exactly `version`.
    fn delete_if(self, path: &str, version: i32) -> Self {
        self.map_operations(|transaction| match version {
            ANY_VERSION => transaction.set_data(path, "", None).delete(path, 0),
            version => transaction.delete(path, version),
        })
    }
}

impl IfVersion for Transaction {
    fn map_operations(self, add: impl FnOnce(Transaction) -> Transaction) -> Self {
        add(self)
    }
}

/// Replaces the data of a znode if it has exactly `version`.
pub(crate) async fn set_data_if(
    client: &Client,
    path: &str,
    data: &[u8],
    version: i32,
) -> Result<(), Error> {
    if version != ANY_VERSION {
        return client.set_data(path, data, version).await.map(drop);
    }
    let set = client.transaction().set_data_if(path, data, version);
    match set.commit().await {
        Err(Error::Transaction { source, .. }) => Err(*source),
        outcome => outcome.map(drop),
    }
}
