//! Following the names of a znode's children without listing them at each change (spec: recipes,
//! section 3.8).

use std::collections::{BTreeMap, BTreeSet};

use async_stream::try_stream;
use futures::{FutureExt, Stream, StreamExt};
use quorate_client::{
    Client, Error as ClientError, EventKind, PersistentWatch, WatchedEvent, path,
};

use crate::error::{Error, session_was_renewed};
use crate::internal::reads::optional::{is_suspended, try_optional};
use crate::internal::reads::watched_read::watch_children;
use crate::internal::requests::Requests;

/// Like [`watch_children`], but a change costs two events and no request.
pub(crate) fn follow_children(
    client: Client,
    path: String,
) -> impl Stream<Item = Result<BTreeSet<String>, Error>> + Send + Unpin {
    Box::pin(try_stream! {
        let mut follower = None;
        let mut listings = None;
        let mut known = None;
        loop {
            let names = if follower.is_none() && is_suspended(&client) {
                let start = || watch_children(client.clone(), path.clone());
                match listings.get_or_insert_with(start).next().await {
                    Some(names) => names?,
                    None => break,
                }
            } else {
                listings = None;
                match ChildNames::next(&mut follower, &client, &path).await.transpose() {
                    None => continue,
                    Some(Err(error)) if session_was_renewed(&client, &error) => continue,
                    Some(names) => names?,
                }
            };
            if known.as_ref() != Some(&names) {
                known = Some(names.clone());
                yield names;
            }
        }
    })
}

/// The children of a znode, and the watches that keep them up to date.
struct ChildNames {
    parent: String,
    names: BTreeSet<String>,
    /// Reports every creation and deletion of a child, without its name.
    counted: PersistentWatch,
    /// Reports the name, just before that, but only if the session may read the child.
    named: PersistentWatch,
    balance: Balance,
    /// Whether the children must be listed.
    is_outdated: bool,
}

impl ChildNames {
    /// Returns the names, after the next event unless `slot` is empty. An error empties it.
    /// Returns `None` if the servers lack persistent watches.
    async fn next(
        slot: &mut Option<Self>,
        client: &Client,
        path: &str,
    ) -> Result<Option<BTreeSet<String>>, ClientError> {
        let mut this = match slot.take() {
            Some(this) => this.after_next_event().await?,
            None => match ChildNames::watch(client, path).await? {
                Some(this) => this,
                None => return Ok(None),
            },
        };
        this.drain()?;
        while this.is_outdated || this.balance.lacks_a_name() {
            this.is_outdated = false;
            this.balance = Balance::default();
            this.names = BTreeSet::from_iter(Requests::new(client).names(path).await?);
            // These events include all that the listing reflects, so no name moves backwards.
            this.drain()?;
        }
        Ok(Some(slot.insert(this).names.clone()))
    }

    async fn watch(client: &Client, path: &str) -> Result<Option<Self>, ClientError> {
        let requests = Requests::new(client);
        let watch = || try_optional(client, || client.watch(path));
        // In this order, a change between the two requests cannot leave a positive balance.
        let Some(counted) = requests.retry(watch).await? else {
            return Ok(None);
        };
        let named = requests.retry(|| client.watch_recursive(path)).await?;
        Ok(Some(ChildNames {
            parent: path.to_owned(),
            names: BTreeSet::new(),
            counted,
            named,
            balance: Balance::default(),
            is_outdated: true,
        }))
    }

    async fn after_next_event(mut self) -> Result<Self, ClientError> {
        tokio::select! {
            biased;
            event = self.named.next() => self.apply(&event.ok_or(ClientError::Closed)??),
            event = self.counted.next() => self.count(&event.ok_or(ClientError::Closed)??),
        }
        Ok(self)
    }

    /// Applies the buffered events. The names come last, so that they cover all counted changes.
    fn drain(&mut self) -> Result<(), ClientError> {
        while let Some(Some(event)) = self.counted.next().now_or_never() {
            self.count(&event?);
        }
        while let Some(Some(event)) = self.named.next().now_or_never() {
            self.apply(&event?);
        }
        Ok(())
    }

    fn count(&mut self, event: &WatchedEvent) {
        match event.kind {
            EventKind::ChildrenChanged => self.balance.add(event.zxid, -1),
            EventKind::Missed => self.is_outdated = true,
            _ => {}
        }
    }

    fn apply(&mut self, event: &WatchedEvent) {
        let is_child = path::parent(&event.path) == Some(self.parent.as_str());
        let name = path::name(&event.path);
        match event.kind {
            EventKind::Created if is_child => {
                self.names.insert(name.to_owned());
                self.balance.add(event.zxid, 1);
            }
            EventKind::Deleted if is_child => {
                self.names.remove(name);
                self.balance.add(event.zxid, 1);
            }
            EventKind::Missed => self.is_outdated = true,
            _ => {}
        }
    }
}

/// The number of named changes minus the number of counted ones, by zxid where the servers send it.
///
/// A replay can name an unreadable child whose change was counted before the last listing. That
/// name must not offset a later change.
#[derive(Default)]
struct Balance(BTreeMap<Option<i64>, i64>);

impl Balance {
    fn add(&mut self, zxid: Option<i64>, changes: i64) {
        let balance = self.0.entry(zxid).or_default();
        *balance += changes;
        if *balance == 0 {
            self.0.remove(&zxid);
        }
    }

    fn lacks_a_name(&self) -> bool {
        self.0.values().any(|balance| *balance < 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_offsets_only_a_change_of_its_own_transaction() {
        let mut balance = Balance::default();
        balance.add(Some(9), 1);
        balance.add(Some(10), 1);
        balance.add(Some(10), -1);
        assert!(!balance.lacks_a_name());
        balance.add(Some(11), -1);
        assert!(balance.lacks_a_name());
    }
}
