//! Keeps a script from deleting a value that it has failed to write elsewhere.
//!
//! A script continues after a `create` or `set` that finds its znode or parent missing. Until it has
//! written that path, it deletes no other znode. Failed reads and deletions restrict nothing.

use std::collections::BTreeSet;

use quorate_client::__private::is_present;
use quorate_client::{Client, Error};

use crate::output::result::Failure;

/// The paths that a script has failed to write. The default value records and forbids nothing.
#[derive(Debug, Default)]
pub(crate) struct Unwritten(Option<BTreeSet<String>>);

impl Unwritten {
    /// Returns the value for the start of a script or a paste.
    pub(crate) fn enforced() -> Self {
        Unwritten(Some(BTreeSet::new()))
    }

    /// Records the result of a write to `path`.
    pub(crate) fn record<T>(&mut self, path: &str, result: &Result<T, Error>) {
        let Some(paths) = &mut self.0 else { return };
        match result {
            Ok(_) => drop(paths.remove(path)),
            Err(Error::NoNode { .. }) => drop(paths.insert(path.to_owned())),
            Err(_) => {}
        }
    }

    /// Fails if the script must not delete `path`.
    pub(crate) async fn check_deletion(&self, client: &Client, path: &str) -> Result<(), Failure> {
        let Some(unwritten) = self.0.iter().flatten().find(|it| *it != path) else {
            return Ok(());
        };
        // A missing znode is routine, since nothing can be lost.
        if !is_present(client, path).await? {
            let (path, chroot) = (path.to_owned(), None);
            return Err(Error::NoNode { path, chroot }.into());
        }
        Err(Failure::Refused(format!(
            "{path} was not deleted, because an earlier command has failed to write {unwritten}"
        )))
    }
}
