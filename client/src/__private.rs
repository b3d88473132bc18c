//! What the recipes and the shell need beyond the public API. Any release may change these items.
//!
//! They are functions, because a hidden method would shadow an application's extension trait.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use crate::builder::ClientBuilder;
use crate::client::Client;
use crate::create::{CreateOptions, Created};
use crate::error::Error;
pub use crate::listing::Listing;
use crate::reply::Reply;
pub use crate::session::file::reaper::{Reaped, Reaper};
pub use crate::session::retraction::Retraction;
pub use crate::session::status::ClientEnd;
pub use crate::subtree::{Subtree, ensure_path, list_subtree};
use crate::transaction::Transaction;
pub use crate::value_watch::{ValueChange, ValueWatch};

/// Returns the time that the holder of a lost guard needs to stop. Unlike
/// [`Client::guard_margin`], it does not depend on how much of that time the deadline includes.
pub fn time_to_stop(client: &Client) -> Duration {
    client.shared().status.margins().time_to_stop()
}

/// Returns a reaper for a session file, with the TLS settings and credentials of `builder`.
///
/// # Errors
///
/// [`Error::TlsFile`] if a certificate or key cannot be loaded.
pub fn reaper(mut builder: ClientBuilder, file: PathBuf) -> Result<Reaper, Error> {
    Ok(Reaper::new(file, builder.take_access()?))
}

/// Makes the client commit `transaction` before it ends in this way, unless the
/// transaction has been dropped.
pub fn commit_before(client: &Client, end: ClientEnd, transaction: &Arc<Transaction>) {
    let shared = client.shared();
    let mut last = shared.status.on_close.lock();
    last.retain(|(_, earlier)| earlier.strong_count() > 0);
    last.push((end, Arc::<Transaction>::downgrade(transaction)));
}

/// Like [`Client::create`], but the request can be taken back until it is sent.
pub fn create_retractable(
    client: &Client,
    path: &str,
    data: &[u8],
    options: CreateOptions<'_>,
    retraction: &Retraction,
) -> Reply<Created> {
    client.queue_create(path, data.into(), options, Some(retraction.clone()))
}
