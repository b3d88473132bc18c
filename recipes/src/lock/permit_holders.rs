//! The holders and waiters of a semaphore, as other clients see them.

use super::revocation::revoke;
use super::semaphore::Semaphore;
use super::turn::turn_queue;
use crate::contender::{Contender, read_contenders};
use crate::error::Error;
use crate::internal::paths::join;
use crate::internal::requests::Requests;
use crate::internal::settings::Settings;

impl Semaphore {
    /// Returns the holders, with one entry per permit.
    ///
    /// # Errors
    ///
    /// Same as [`Lock::contenders`](crate::Lock::contenders).
    pub async fn holders(&self) -> Result<Vec<Contender>, Error> {
        let Settings { client, path, .. } = &self.permits();
        let names = Requests::new(client).children(path).await?;
        let paths = names.iter().map(|name| join(path, name)).collect();
        read_contenders(client, paths).await
    }

    /// Returns the contenders that are waiting for permits, in order.
    ///
    /// # Errors
    ///
    /// Same as [`Lock::contenders`](crate::Lock::contenders).
    pub async fn waiters(&self) -> Result<Vec<Contender>, Error> {
        turn_queue(&self.turns()).contenders().await
    }

    /// Requests that all holders release their permits; see [`Lock::revoke`](crate::Lock::revoke).
    /// Returns `false` if no permit is held.
    ///
    /// # Errors
    ///
    /// Same as [`Lock::revoke`](crate::Lock::revoke). If only some holders can be notified, the
    /// error is logged instead.
    pub async fn revoke(&self) -> Result<bool, Error> {
        revoke(&self.permits().client, &self.holders().await?).await
    }
}
