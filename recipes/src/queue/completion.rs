//! The transaction that ends a claim together with its item.
//!
//! It deletes the claim, so it takes effect at most once. After a lost reply, it has taken effect if
//! the claim is gone and the item has changed: while the session lives, no other consumer does that.

use bytes::Bytes;
use quorate_client::{
    Acl, Client, CreateMode, CreateOptions, Error, ErrorCode, Outcome, Stat, Transaction, path,
};

use super::znodes::Znodes;
use crate::internal::paths::server_path;
use crate::internal::requests::Requests;
use crate::internal::runtime::backoff::Backoff;
use crate::internal::writes::deletion::fence_earlier_requests;
use crate::internal::writes::if_version::IfVersion;
use crate::internal::writes::path_creation::create_parents;
use crate::internal::writes::protect::Protected;

/// The end of a claim.
pub(super) struct Completion {
    pub(super) claim: Protected,
    /// The path of the item.
    pub(super) path: String,
    /// The stat of the item when it was claimed.
    pub(super) stat: Stat,
    pub(super) fate: Fate,
}

/// What happens to the item.
pub(super) enum Fate {
    Delete,
    /// The item keeps its position, with this data.
    Rewrite(Vec<u8>),
    /// The item is deleted, and sequential znodes are created in its place.
    Move {
        /// Their server path, without the sequence number.
        prefix: String,
        contents: Vec<Bytes>,
        acl: Vec<Acl<'static>>,
    },
}

impl Fate {
    /// Plans a move behind the items of this rank in `queue`.
    pub(super) fn move_to(queue: &Znodes, rank: i64, contents: Vec<Bytes>) -> Self {
        Fate::Move {
            prefix: server_path(&queue.settings.client, &queue.new_item(rank)),
            contents,
            acl: queue.settings.acl.clone(),
        }
    }
}

/// How the attempts to commit have ended.
enum Ending {
    Committed,
    ClaimLost,
    /// The claim exists, but its item was already deleted.
    ItemGone,
}

impl Completion {
    /// Commits the transaction, and returns whether the claim still existed. The claim is released
    /// in any case, in the background if the future is dropped.
    pub(super) async fn run(self) -> Result<bool, Error> {
        let mut in_doubt = None;
        let error = match self.commit(&mut in_doubt).await {
            Ok(ending @ (Ending::Committed | Ending::ClaimLost)) => {
                self.claim.mark_deleted();
                return Ok(matches!(ending, Ending::Committed));
            }
            Ok(Ending::ItemGone) if matches!(self.fate, Fate::Move { .. }) => {
                let path = self.path;
                let chroot = None;
                Error::NoNode { path, chroot }
            }
            Ok(Ending::ItemGone) => return self.claim.delete().await,
            Err(error) => in_doubt.unwrap_or(error),
        };
        // The caller needs the first error. A rejected release is retried in the background.
        let _ = self.claim.delete().await;
        Err(error)
    }

    /// Retries until the ending is known. `in_doubt` holds the error of an attempt for as long as
    /// that attempt may have taken effect.
    async fn commit(&self, in_doubt: &mut Option<Error>) -> Result<Ending, Error> {
        let requests = Requests::new(self.client());
        let mut backoff = Backoff::default();

        loop {
            let is_retry = in_doubt.is_some();
            let inspect = || self.inspect(is_retry);
            let (has_claim, item) = requests.retry_idempotent(inspect).await?;
            *in_doubt = None;
            match (has_claim, item) {
                (false, item) if is_retry && self.is_applied_to(item) => {
                    return Ok(Ending::Committed);
                }
                (false, _) => return Ok(Ending::ClaimLost),
                (true, None) => return Ok(Ending::ItemGone),
                (true, Some(_)) => {}
            }
            match self.transaction().commit().await {
                Ok(_) => return Ok(Ending::Committed),
                Err(error) if error.is_transient() => {
                    *in_doubt = (error.outcome() != Outcome::DidNotHappen).then_some(error);
                }
                Err(Error::Transaction { index, source })
                    if source.code() == Some(ErrorCode::NO_NODE) =>
                {
                    match index {
                        0 => return Ok(Ending::ClaimLost),
                        1 => return Ok(Ending::ItemGone),
                        _ => self.create_destination().await?,
                    }
                }
                Err(Error::Transaction { source, .. }) => return Err(*source),
                Err(error) => return Err(error),
            }
            backoff.wait().await;
        }
    }

    /// Returns whether the claim exists, and the stat of the item if that exists. Both names can be
    /// reused, which a transaction cannot detect.
    async fn inspect(&self, is_retry: bool) -> Result<(bool, Option<Stat>), Error> {
        let client = self.client();
        if is_retry {
            fence_earlier_requests(client).await?;
        }
        let synced = client.sync(&self.path);
        let claim = client.exists(self.claim.path());
        let item = client.exists(&self.path);
        synced.await?;
        let has_claim = claim
            .await?
            .is_some_and(|stat| Some(stat.czxid) == self.claim.czxid());
        Ok((
            has_claim,
            item.await?.filter(|stat| stat.czxid == self.stat.czxid),
        ))
    }

    /// Returns whether the item, which now has this stat, has met its fate.
    fn is_applied_to(&self, item: Option<Stat>) -> bool {
        item.is_none_or(|stat| {
            matches!(self.fate, Fate::Rewrite(_)) && stat.mzxid != self.stat.mzxid
        })
    }

    fn transaction(&self) -> Transaction {
        let release = self.client().transaction().delete(self.claim.path(), None);
        match &self.fate {
            Fate::Delete => release.delete(&self.path, None),
            Fate::Rewrite(data) => release.set_data_if(&self.path, data, self.stat.version),
            Fate::Move {
                prefix,
                contents,
                acl,
            } => {
                let options = CreateOptions::new(CreateMode::PersistentSequential).acl(acl);
                let mut creates = self.client().at_root().transaction();
                for data in contents {
                    creates = creates.create(prefix, &data[..], options);
                }
                release.delete(&self.path, None).and(creates)
            }
        }
    }

    /// Creates the queue that the item moves to.
    async fn create_destination(&self) -> Result<(), Error> {
        if let Fate::Move { prefix, acl, .. } = &self.fate
            && let Some(parent) = path::parent(prefix)
        {
            create_parents(&self.client().at_root(), parent, 0, acl).await?;
        }
        Ok(())
    }

    fn client(&self) -> &Client {
        self.claim.client()
    }
}
