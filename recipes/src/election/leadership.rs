//! The guard of an elected leader.

use std::ops::Deref;

use crate::error::Error;
use crate::guard::Guard;
use crate::payload::{Announcement, encode};

/// The [`Guard`] of an elected leader. Dropping the last [clone](Guard#clones) resigns.
#[derive(Debug, Clone)]
#[must_use = "dropping it resigns"]
pub struct Leadership {
    pub(super) guard: Guard,
}

impl Leadership {
    /// Runs `work` while this candidate leads, and then [releases](Self::release) the leadership; see
    /// [`Guard::run`].
    ///
    /// # Errors
    ///
    /// Same as [`Guard::run`].
    pub async fn run<F: Future>(
        self,
        work: impl FnOnce(Leadership) -> F,
    ) -> Result<F::Output, Error> {
        let done = self.supervise(|| work(self.clone())).await?;
        self.guard.release_after_work().await;
        Ok(done)
    }

    /// Replaces the leader's [payload](crate::Election::payload), which observers read with
    /// [`Contender::payload`](crate::Contender::payload). Accepts a reference to any [`Payload`](crate::Payload), text or
    /// bytes.
    ///
    /// Do not call this in an election that includes Curator's `LeaderLatch`. The write uses up the
    /// watch of a latch that is next in line, which then never leads. Pass the payload to
    /// [`Election::payload`](crate::Election::payload) before the campaign instead, or use a `LeaderSelector` with
    /// [`like_selector`](crate::Election::like_selector).
    ///
    /// # Examples
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let server = quorate_server::Server::builder().start().await?;
    /// # let client = quorate_recipes::Client::connect(&server.connect_string()).await?;
    /// # let election = quorate_recipes::Election::new(&client, "/election").data("host-7");
    /// let leadership = election.campaign().await?;
    /// leadership.proclaim("10.0.0.7:8080").await?;
    /// assert_eq!(election.candidates().await?[0].data, "10.0.0.7:8080");
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    ///
    /// [`Error::Lost`] if leadership is lost, [`Error::Payload`] if the value cannot be encoded, or
    /// [`Error::Client`] if a server rejects the request.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future does not cancel the request, which may still take effect.
    pub async fn proclaim(&self, payload: impl Announcement) -> Result<(), Error> {
        let data = encode(self.guard.node(), payload)?;
        self.guard.set_data(&data).await
    }

    /// Resigns, and waits until the next candidate can become leader. A clone keeps the leadership, and
    /// so does the [`Candidacy`](crate::Candidacy) that it came from; call [`Candidacy::resign`](crate::Candidacy::resign) then.
    ///
    /// # Errors
    ///
    /// Same as [`Guard::release`].
    pub async fn release(self) -> Result<(), Error> {
        self.guard.release().await
    }
}

impl Deref for Leadership {
    type Target = Guard;

    fn deref(&self) -> &Guard {
        &self.guard
    }
}
