//! Work that runs under a guard, and is cancelled when the guard is lost.

use std::sync::Arc;

use super::single::Guard;
use crate::error::{Error, LostReason};
use crate::internal::grants::poll_watchdog::with_watchdog;
use crate::internal::grants::supervision::supervise;

impl Guard {
    /// Runs `work` while the guard is held, and then releases the guard. Cancels `work` as soon as
    /// the guard is lost.
    ///
    /// `work` receives a [clone](#clones) of its own. Dropping or releasing that clone does not end
    /// the grant before `work` has finished, and a clone that outlives `work` keeps the resource.
    ///
    /// Work that finishes while the guard is held returns its value, whatever becomes of the
    /// release. This method waits for the release for at most a second, and not at all while the
    /// client is disconnected. The release then continues in the background, and a failure is
    /// logged.
    ///
    /// # Examples
    ///
    /// Skip the work if the lock is held:
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let server = quorate_server::Server::builder().start().await?;
    /// # let client = quorate_recipes::Client::connect(&server.connect_string()).await?;
    /// # async fn migrate(_: quorate_recipes::FencingToken) -> std::io::Result<()> { Ok(()) }
    /// use quorate_recipes::{Error, Lock};
    ///
    /// let lock = Lock::new(&client, "/locks/migration");
    /// match lock.try_acquire().await {
    ///     Ok(guard) => guard.run(|guard| migrate(guard.fencing_token())).await??,
    ///     Err(Error::Busy { .. }) => println!("another process is migrating"),
    ///     Err(error) => return Err(error.into()),
    /// }
    /// assert!(lock.contenders().await?.is_empty());
    /// # Ok(()) }
    /// ```
    ///
    /// # Threads, tasks and child processes
    ///
    /// Cancelling `work` only drops its future. **That does not stop a thread, a `spawn_blocking`
    /// closure, a spawned task, a child process, or a request that another service has already
    /// received.** Move the closure's guard into such work. The resource then passes on only after
    /// the clone is dropped, even if this method has returned or was cancelled. No clone can prevent
    /// a loss, so the work must also check for that:
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let server = quorate_server::Server::builder().start().await?;
    /// # let client = quorate_recipes::Client::connect(&server.connect_string()).await?;
    /// # fn write_page(_: u32, _: quorate_recipes::FencingToken) {}
    /// # let guard = quorate_recipes::Lock::new(&client, "/locks/report").acquire().await?;
    /// let report = guard.run(|guard| {
    ///     tokio::task::spawn_blocking(move || {
    ///         for page in 0..10 {
    ///             if guard.state().is_lost() {
    ///                 return false;
    ///             }
    ///             write_page(page, guard.fencing_token());
    ///         }
    ///         true
    ///     })
    /// });
    /// let is_complete = report.await??;
    /// assert!(is_complete);
    /// # Ok(()) }
    /// ```
    ///
    /// A child process needs a task that keeps the clone until the child has exited, and kills the
    /// child if the guard is lost:
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let server = quorate_server::Server::builder().start().await?;
    /// # let client = quorate_recipes::Client::connect(&server.connect_string()).await?;
    /// # let guard = quorate_recipes::Lock::new(&client, "/locks/backup").acquire().await?;
    /// use std::io;
    /// use std::process::ExitStatus;
    ///
    /// use quorate_recipes::Guard;
    /// use tokio::process::Command;
    ///
    /// async fn back_up(guard: Guard) -> io::Result<ExitStatus> {
    ///     let mut child = Command::new("echo")
    ///         .arg(format!("backup {}", guard.fencing_token()))
    ///         .kill_on_drop(true)
    ///         .spawn()?;
    ///     tokio::select! {
    ///         status = child.wait() => return status,
    ///         _ = guard.lost() => child.start_kill()?,
    ///     }
    ///     child.wait().await
    /// }
    ///
    /// let backup = guard.run(|guard| tokio::spawn(back_up(guard)));
    /// assert!(backup.await???.success());
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    ///
    /// [`Error::Lost`] if the guard was lost before `work` finished. Any part of the work may have
    /// been done, so the [outcome](Error::outcome) is unknown.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future cancels `work` at its current await point, and then drops this guard.
    /// It does not undo the work, or stop [what the work has started](#threads-tasks-and-child-processes).
    #[doc(alias("with_lock", "hold"))]
    pub async fn run<F: Future>(self, work: impl FnOnce(Guard) -> F) -> Result<F::Output, Error> {
        let done = self.supervise(|| work(self.clone())).await?;
        self.release_after_work().await;
        Ok(done)
    }

    /// Runs `work` while the guard is held, and cancels it as soon as the guard is lost. Unlike
    /// [`run`](Self::run), this does not release the guard, so it suits a queue's
    /// [`Item`](crate::Item) or a double barrier, which have a last step of their own.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// # async fn send(_: &str) -> std::io::Result<()> { Ok(()) }
    /// # async fn demo(queue: quorate_recipes::Queue<String>) -> Result<(), Box<dyn std::error::Error>> {
    /// let item = queue.take().await?;
    /// item.while_held(send(item.payload())).await??;
    /// item.done().await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    ///
    /// Same as [`run`](Self::run).
    ///
    /// # Cancel safety
    ///
    /// Dropping the future cancels `work`. The guard stays held.
    pub async fn while_held<F: Future>(&self, work: F) -> Result<F::Output, Error> {
        self.supervise(|| work).await
    }

    /// Runs `future`, which waits for a resource reserved for the holder of this guard. The guard
    /// is lost if the future is not polled after a wake-up.
    pub(crate) async fn with_watchdog<T>(&self, future: impl Future<Output = T>) -> T {
        let hold = Arc::clone(&self.hold);
        let on_stall = move || {
            let hold = Arc::clone(&hold);
            async move { hold.lose(LostReason::Released) }
        };
        with_watchdog(self.client(), on_stall, Box::pin(future)).await
    }

    /// Runs the work that `start` returns, and fails unless it finishes while the guard is held.
    pub(crate) async fn supervise<F: Future>(
        &self,
        start: impl FnOnce() -> F,
    ) -> Result<F::Output, Error> {
        self.check()?;
        // The state changes after the flag, so it must be read first.
        let check = || match self.check() {
            Err(_) if self.is_completed() => Ok(()),
            checked => checked,
        };
        supervise(check, self.lost(), start).await
    }
}
