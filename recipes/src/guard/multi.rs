//! The guard for several resources.

use std::future::pending;
use std::sync::Arc;

use futures::future::{join_all, select_all};

use super::single::Guard;
use crate::error::{Error, LostReason};
use crate::fencing::{Fence, FencedTransaction, ToFence};
use crate::internal::grants::hold::HoldState;
use crate::internal::grants::supervision::supervise;

/// A guard for several resources, such as the permits of a [`Semaphore`](crate::Semaphore) or the
/// locks of a [`MultiLock`](crate::MultiLock). It is lost as soon as any of them is.
///
/// Dropping the last [clone](Guard#clones) releases all of them in the background.
#[derive(Debug, Clone)]
#[must_use = "dropping a guard releases the resource"]
pub struct MultiGuard {
    guards: Vec<Guard>,
}

impl MultiGuard {
    pub(crate) fn new(guards: Vec<Guard>) -> Self {
        MultiGuard { guards }
    }

    /// Returns the guards in the order in which they were acquired.
    pub fn guards(&self) -> &[Guard] {
        &self.guards
    }

    /// Runs `work` while all guards are held, and then releases them; see [`Guard::run`].
    ///
    /// # Errors
    ///
    /// Same as [`Guard::run`].
    pub async fn run<F: Future>(
        self,
        work: impl FnOnce(MultiGuard) -> F,
    ) -> Result<F::Output, Error> {
        let done = self.while_held(async { work(self.clone()).await }).await?;
        let guards = self.guards.into_iter().rev();
        join_all(guards.map(Guard::release_after_work)).await;
        Ok(done)
    }

    /// Runs `work` while all guards are held, without releasing them; see [`Guard::while_held`].
    ///
    /// # Errors
    ///
    /// Same as [`Guard::run`].
    pub async fn while_held<F: Future>(&self, work: F) -> Result<F::Output, Error> {
        let check = || self.guards.iter().try_for_each(Guard::check);
        supervise(check, self.lost(), || work).await
    }

    /// Returns the worst state of all guards.
    pub fn state(&self) -> HoldState {
        let states = self.guards.iter().map(Guard::state);
        let badness = |state: &HoldState| match state {
            HoldState::Held => 0,
            HoldState::Suspect { .. } => 1,
            HoldState::Lost(_) => 2,
        };
        states.max_by_key(badness).unwrap_or(HoldState::Held)
    }

    /// Waits until one of the guards is lost; see [`Guard::lost`].
    pub fn lost(&self) -> impl Future<Output = LostReason> + Send + use<> {
        let losses: Vec<_> = self
            .guards
            .iter()
            .map(|guard| Box::pin(guard.lost()))
            .collect();
        async move {
            if losses.is_empty() {
                pending().await
            } else {
                select_all(losses).await.0
            }
        }
    }

    /// Starts a transaction that the servers reject if any guard is lost; see
    /// [`Guard::transaction`]. Returns `None` if there are no guards. Paths are relative to the
    /// chroot of the first guard's client.
    pub fn transaction(&self) -> Option<FencedTransaction> {
        let client = &self.guards.first()?.hold.client;
        Some(FencedTransaction::new(self.to_fence(), client))
    }

    /// Releases all guards concurrently, and waits until other clients can acquire the resources.
    ///
    /// # Errors
    ///
    /// Returns the first error of [`Guard::release`]. In any case, only other clones can
    /// still keep a resource afterwards.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. If the future is dropped, the release continues in the
    /// background.
    pub async fn release(self) -> Result<(), Error> {
        let releases = self.guards.into_iter().rev().map(Guard::release);
        join_all(releases).await.into_iter().collect()
    }
}

impl ToFence for MultiGuard {
    fn to_fence(&self) -> Fence {
        let holds = self.guards.iter().map(|guard| Arc::clone(&guard.hold));
        Fence::new(holds.collect())
    }
}
