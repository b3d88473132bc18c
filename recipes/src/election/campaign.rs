//! An election, and the ways to campaign in it.

use std::time::Duration;

use quorate_client::Client;
use tracing::{info, instrument};

use super::leadership::Leadership;
use crate::contender::Contender;
use crate::error::Error;
use crate::guard::Guard;
use crate::internal::grants::role::Role;
use crate::internal::runtime::timeout::{Deadline, Timeout};
use crate::internal::settings::{Settings, setters};
use crate::layout::Layout;
use crate::waiting::wait_queue::WaitQueue;

/// Leader election. Candidates become leader in the order in which they joined.
///
/// | To | Use | When leadership is lost |
/// |---|---|---|
/// | run a service on one host at a time | [`keep_leading`](Election::keep_leading) | cancels the work, and campaigns again |
/// | run one piece of work as the leader | [`lead`](Election::lead) | returns an error |
/// | stay a candidate in the background, and check at any time | [`stand`](Election::stand) | campaigns again |
/// | control each step yourself | [`campaign`](Election::campaign) | [`Guard::lost`] resolves |
/// | find the leader without being a candidate | [`observe`](Election::observe), [`leader`](Election::leader) | |
///
/// A [`Leadership`] reports its loss before another candidate can become leader; see
/// [`Guard::state`]. Connection loss and cancellation are handled as for [`Lock`](crate::Lock).
///
/// # Compatibility
///
/// With the default [`Layout::Curator`], the election interoperates with Curator's `LeaderLatch` on
/// the same path or, after [`like_selector`](Election::like_selector), with its `LeaderSelector`.
/// With [`Layout::Kazoo`], it interoperates with kazoo's `Election`. Beside a `LeaderLatch`, do not
/// call [`proclaim`](Leadership::proclaim).
///
/// # Examples
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let server = quorate_server::Server::builder().start().await?;
/// # let client = quorate_recipes::Client::connect(&server.connect_string()).await?;
/// # async fn govern() {}
/// use quorate_recipes::Election;
///
/// let election = Election::new(&client, "/election").data("host-7");
/// let leadership = election.campaign().await?;
/// leadership.run(async |_| govern().await).await?;
/// assert!(election.leader().await?.is_none());
/// # Ok(()) }
/// ```
#[derive(Debug, Clone)]
#[must_use = "an election does nothing until it is used"]
#[doc(alias = "LeaderLatch")]
#[doc(alias = "LeaderSelector")]
#[doc(alias = "LeaderElection")]
pub struct Election {
    pub(crate) settings: Settings,
    like_selector: bool,
}

impl Election {
    /// Creates an election on `path`. The znode is created on demand, and must have no children
    /// other than candidates.
    pub fn new(client: &Client, path: impl Into<String>) -> Self {
        Election::with_settings(Settings::new(client, path))
    }

    pub(crate) fn with_settings(settings: Settings) -> Self {
        Election {
            settings,
            like_selector: false,
        }
    }

    setters!(layout, data, acl);

    /// Interoperates with Curator's `LeaderSelector` instead of its `LeaderLatch`. The two use
    /// different znode names, so all candidates on a path must be of one kind. A candidate that
    /// finds one of the other kind fails with [`Error::ForeignChild`].
    pub fn like_selector(mut self) -> Self {
        self.like_selector = true;
        self
    }

    /// Joins the election, and waits until this candidate is the leader.
    ///
    /// # Errors
    ///
    /// Same as [`Lock::acquire`](crate::Lock::acquire).
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. Dropping the future withdraws the candidate and deletes its
    /// znode.
    pub async fn campaign(&self) -> Result<Leadership, Error> {
        self.campaign_by(Deadline::NEVER).await
    }

    #[instrument(name = "Election::campaign", level = "debug", skip_all, fields(path = self.path()))]
    async fn campaign_by(&self, deadline: Deadline<'_>) -> Result<Leadership, Error> {
        let log = self.settings.wait_log("election");
        let guard = self.wait_queue().acquire(deadline, &log).await?;
        Ok(self.elected(guard))
    }

    /// Campaigns, and calls `on_enqueued` once the candidate is visible to other clients.
    pub(crate) async fn campaign_notifying(
        &self,
        on_enqueued: impl FnMut() + Send,
    ) -> Result<Leadership, Error> {
        let queue = self.wait_queue();
        let log = self.settings.wait_log("election");
        let acquire = queue.acquire_notifying(Deadline::NEVER, &log, on_enqueued);
        Ok(self.elected(acquire.await?))
    }

    async fn try_campaign(&self) -> Result<Leadership, Error> {
        let guard = self.wait_queue().try_acquire().await?;
        Ok(self.elected(guard))
    }

    fn elected(&self, guard: Guard) -> Leadership {
        info!(path = self.path(), node = guard.node(), "elected leader");
        Leadership { guard }
    }

    /// Like [`campaign`](Self::campaign), but times out after `time`. With a timeout of zero, it
    /// leads only if no candidate is ahead.
    ///
    /// # Errors
    ///
    /// [`Error::TimedOut`] if `time` elapses; otherwise the same as [`campaign`](Self::campaign).
    pub async fn campaign_timeout(&self, time: Duration) -> Result<Leadership, Error> {
        let timeout = Timeout::start(&self.settings.client, self.path(), time);
        let campaign = self.campaign_by(timeout.deadline());
        timeout.acquire(campaign, || self.try_campaign()).await
    }

    /// Waits until this candidate is the leader, runs `work`, and resigns. Cancels `work` as soon
    /// as leadership is lost. This is [`campaign`](Self::campaign) followed by [`Leadership::run`].
    ///
    /// # Examples
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let server = quorate_server::Server::builder().start().await?;
    /// # let client = quorate_recipes::Client::connect(&server.connect_string()).await?;
    /// # let election = quorate_recipes::Election::new(&client, "/election").data("host-7");
    /// let leader = election.lead(async |_| election.leader().await).await??;
    /// assert!(leader.is_some_and(|leader| leader.data == "host-7"));
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    ///
    /// [`Error::Lost`] if leadership was lost before `work` finished, in which case any part of the
    /// work may have been done. After an error of [`campaign`](Self::campaign), it has not started.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future cancels `work` and resigns. That does not stop a thread, a spawned task
    /// or a child process, so [move the closure's leadership](Guard#threads-tasks-and-child-processes)
    /// into it, which keeps the leadership.
    pub async fn lead<F: Future>(
        &self,
        work: impl FnOnce(Leadership) -> F,
    ) -> Result<F::Output, Error> {
        self.campaign().await?.run(work).await
    }

    /// Like [`lead`](Self::lead), but campaigns again after each loss, and starts `work` anew in
    /// each term. Resigns and returns once `work` finishes while this candidate leads.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// # async fn serve(_: quorate_recipes::Leadership) -> std::io::Result<()> { Ok(()) }
    /// # async fn demo(client: quorate_recipes::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// let election = quorate_recipes::Election::new(&client, "/election");
    /// election.keep_leading(serve).await??;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    ///
    /// Same as [`campaign`](Self::campaign). The work may have run in earlier terms.
    ///
    /// # Cancel safety
    ///
    /// Same as [`lead`](Self::lead).
    #[doc(alias("autoRequeue", "singleton"))]
    pub async fn keep_leading<F: Future>(
        &self,
        mut work: impl FnMut(Leadership) -> F,
    ) -> Result<F::Output, Error> {
        loop {
            match self.lead(&mut work).await {
                Err(error @ Error::Lost { .. }) => info!(%error, "leader's work cancelled"),
                ended => return ended,
            }
        }
    }

    /// Returns the current leader, if any. Syncs with the ensemble's leader before reading. The
    /// returned candidate may not have noticed its election yet.
    ///
    /// # Errors
    ///
    /// Same as [`Lock::contenders`](crate::Lock::contenders).
    pub async fn leader(&self) -> Result<Option<Contender>, Error> {
        self.wait_queue().first().await
    }

    /// Returns all candidates in order, the leader first.
    ///
    /// # Errors
    ///
    /// Same as [`Lock::contenders`](crate::Lock::contenders).
    pub async fn candidates(&self) -> Result<Vec<Contender>, Error> {
        self.wait_queue().contenders().await
    }

    pub(crate) fn wait_queue(&self) -> WaitQueue<'_> {
        let layout = self.settings.layout;
        let mut spec = self.settings.node_spec(match (layout, self.like_selector) {
            (Layout::Curator, true) => layout.lock(),
            _ => layout.candidate(),
        });
        // A leader can proclaim data.
        spec.is_blank = false;
        let role = Role::Leader;
        WaitQueue { spec, role }
    }
}
