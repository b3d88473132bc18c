//! Scheduled jobs that run once across many hosts (spec: recipes, section 3.16).

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::thread;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use futures::{FutureExt, StreamExt};
use jiff::Timestamp;
use quorate_client::{Client, Error as ClientError, Outcome};
use quorate_proto::recipes::names;
use tokio::sync::Mutex;
use tokio::time::sleep;
use tracing::{info, instrument, warn};

use super::output::JobOutput;
use super::run::JobRun;
use crate::contender::Contender;
use crate::error::{Error, LostReason};
use crate::internal::paths::join;
use crate::internal::reads::node_values::watch_node;
use crate::internal::requests::{Found, Requests};
use crate::internal::runtime::background::{RetryLoop, in_any_session};
use crate::internal::runtime::backoff::Backoff;
use crate::internal::runtime::env;
use crate::internal::runtime::panics::describe;
use crate::internal::settings::{Settings, setters};
use crate::internal::writes::acl::acl_for;
use crate::internal::writes::in_doubt::InDoubt;
use crate::layout::Layout;
use crate::lock::Lock;
use crate::payload::describe_data;

/// The longest sleep between clock checks: the clock may be adjusted, or the machine suspended.
const MAX_SLEEP: Duration = Duration::from_secs(60);
const MIN_INTERVAL: Duration = Duration::from_millis(1);
/// The delays before a host repeats a run whose work has failed.
const REPEAT_BACKOFF: Backoff = Backoff::between(Duration::from_secs(1), Duration::from_secs(60));
/// The tolerated clock skew between leaders. A recorded run further in the future than this was
/// made with a wrong clock, and is ignored.
const CLOCK_TOLERANCE: Duration = Duration::from_secs(60);
/// A century, which can be added to any `SystemTime` without overflow.
const MAX_INTERVAL: Duration = Duration::from_secs(100 * 365 * 24 * 3600);

/// A scheduled job that runs on only one of many hosts, like a distributed cron: a nightly report
/// or an hourly cleanup.
///
/// Each scheduled time is called a *moment*. Every host runs the same code, and for each moment one
/// of them does the work:
///
/// ```no_run
/// # async fn write_report(_: std::time::SystemTime) {}
/// # async fn demo(client: quorate_recipes::Client) {
/// use std::time::Duration;
/// use quorate_recipes::Job;
///
/// const HOUR: Duration = Duration::from_secs(3600);
///
/// let report = Job::new(&client, "/jobs/report").offset(HOUR * 2);
/// // Daily at 02:00 UTC.
/// let error = report
///     .every(HOUR * 24, async |run| write_report(run.moment()).await)
///     .await;
/// eprintln!("no more reports: {error}");
/// # }
/// ```
///
/// For irregular schedules, such as cron expressions, compute the next moment and pass it to
/// [`run_at`](Job::run_at).
///
/// # Failures
///
/// | Event | By default (at most once) | With [`at_least_once`](Job::at_least_once) |
/// |---|---|---|
/// | The host crashes, loses its session or drops the future | the run is not repeated; the job next runs at the following moment | another host repeats the run |
/// | The job returns an [error](JobOutput), or panics in [`every`](Job::every) | the run is not repeated | the run is not recorded, so this or another host repeats it |
/// | The job returns another value | the run is complete | the run is complete |
/// | The host loses its session while it records the run | the run may be skipped | the run may be repeated |
///
/// Runs are mutually exclusive, with the same caveat as any lock: see [`Guard`](crate::Guard) for how to
/// fence a host that has not yet noticed its loss. A run that outlasts the interval delays the next one,
/// and of the moments that pass meanwhile only the latest is run. The interval must also leave room
/// for about ten round trips per run.
///
/// # Clock skew
///
/// A run is identified by its scheduled moment, not by when a host reaches it. It starts once both
/// the host's clock and the ensemble leader's clock have reached the moment. A host whose clock is
/// ahead waits, and one whose clock is behind finds the run complete. Skew between hosts therefore
/// repeats no run, **provided that the servers' clocks agree to within a minute**.
///
/// A run that is recorded more than a minute ahead of the leader's clock is ignored, so that the job
/// resumes on schedule after a wrong clock is corrected. A new leader whose clock is that far behind
/// has the same effect. In both cases, an earlier moment runs again if a host still requests it.
#[derive(Debug, Clone)]
#[must_use = "a job does nothing until it runs"]
#[doc(alias = "cron")]
#[doc(alias = "scheduler")]
pub struct Job {
    settings: Settings,
    offset: Duration,
    at_least_once: bool,
}

/// The moments from which a host chooses its next run.
#[derive(Clone, Copy)]
enum Schedule {
    At(SystemTime),
    Every {
        interval: Duration,
        /// The recorded run when the host started to wait.
        last: Option<SystemTime>,
        /// Without a recorded run, only the moments after this time count as missed.
        waiting_since: SystemTime,
    },
}

/// The result of trying to claim a run.
enum Claim {
    /// This host has claimed the run, and holds the job's lock.
    Own(JobRun),
    /// Another host has claimed or completed the run, or has made this choice of a moment outdated.
    Taken,
    /// The ensemble's clock, which shows this time, has not reached the moment yet.
    Early(SystemTime),
}

impl Job {
    /// Creates a job that keeps its state below `path`. The path must not be used for anything
    /// else.
    pub fn new(client: &Client, path: impl Into<String>) -> Self {
        let mut settings = Settings::named(client, path);
        // kazoo's lock layout tolerates other children, such as `last_run`.
        settings.layout = Layout::Kazoo;
        Job {
            settings,
            offset: Duration::ZERO,
            at_least_once: false,
        }
    }

    setters!(data, acl);

    /// Shifts the schedule of [`every`](Job::every), whose moments are otherwise multiples of the
    /// interval.
    pub fn offset(mut self, offset: Duration) -> Self {
        self.offset = offset;
        self
    }

    /// Repeats a run whose work fails, or whose host crashes, loses its session or drops the future.
    /// The job must be idempotent.
    pub fn at_least_once(mut self) -> Self {
        self.at_least_once = true;
        self
    }

    /// Runs `work` at each multiple of `interval` since the Unix epoch, unless another host does.
    ///
    /// The very first run waits for the next moment. After that, if moments pass while no host is
    /// running, the first host to return runs the latest one immediately.
    ///
    /// If `work` returns an [error](JobOutput) or panics, that is logged. A job that runs
    /// [at least once](Self::at_least_once) then repeats the moment after a backoff of up to a
    /// minute, but only until the next moment is due.
    ///
    /// Returns only on a fatal error: for example, the client is closed, a server rejects the
    /// first read of the job's state, or the job cannot learn the ACL for its first record. The job
    /// survives session expiry, and later errors are logged and retried.
    ///
    /// For an async closure that owns or mutates a capture, use [`every_mut`](Self::every_mut).
    ///
    /// # Examples
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let server = quorate_server::Server::builder().start().await?;
    /// # let client = quorate_recipes::Client::connect(&server.connect_string()).await?;
    /// use std::time::Duration;
    ///
    /// use quorate_recipes::{Job, JobRun};
    ///
    /// let job = Job::new(&client, "/jobs/cleanup");
    /// let (sender, mut moments) = tokio::sync::mpsc::unbounded_channel();
    /// tokio::spawn(async move {
    ///     let report = async |run: JobRun| sender.send(run.moment()).unwrap_or(());
    ///     job.every(Duration::from_millis(50), report).await
    /// });
    /// assert!(moments.recv().await < moments.recv().await);
    /// # Ok(()) }
    /// ```
    ///
    /// # Cancel safety
    ///
    /// Dropping the future cancels `work` and releases the job's lock, unless its
    /// [`JobRun`] outlives the work.
    pub async fn every<F>(&self, interval: Duration, mut work: impl FnMut(JobRun) -> F) -> Error
    where
        F: Future<Output: JobOutput>,
    {
        let interval = interval.clamp(MIN_INTERVAL, MAX_INTERVAL);
        let client = &self.settings.client;
        let mut retries = RetryLoop::new(client, "job", self.path());
        let mut is_starting = true;
        let mut waiting_since = env::now(client);
        let mut repeats = REPEAT_BACKOFF;
        loop {
            let mut moment = waiting_since;
            let start = |run: JobRun| {
                moment = run.moment;
                result_of(catch_unwind(AssertUnwindSafe(|| work(run))))
            };
            let run = async {
                let last = self.last_run().await?;
                if is_starting {
                    self.require_recordable(last.is_some()).await?;
                    is_starting = false;
                    retries.mark_healthy();
                }
                let schedule = Schedule::Every {
                    interval,
                    last,
                    waiting_since,
                };
                self.run_next(schedule, start).await
            };
            match run.await {
                Ok(Some(Err(error))) => {
                    retries.mark_healthy();
                    warn!(path = self.path(), moment = %format_time(moment), error, "job run failed");
                    if self.at_least_once {
                        // Nothing was recorded, so this moment counts as missed until the next one.
                        let left = time_until(moment + interval, env::now(client));
                        sleep(repeats.next_delay().min(left.unwrap_or_default())).await;
                        continue;
                    }
                }
                Ok(_) => retries.mark_healthy(),
                Err(error @ Error::Lost { .. }) => warn!(%error, "job run interrupted"),
                Err(error) => match retries.back_off(error).await {
                    Ok(()) => continue,
                    Err(error) => return error,
                },
            }
            waiting_since = env::now(client);
            repeats = REPEAT_BACKOFF;
        }
    }

    /// Like [`every`](Self::every), but for an async closure that keeps state between its runs.
    /// Inside `tokio::spawn`, the closure must own its captures.
    pub async fn every_mut<T: JobOutput>(
        &self,
        interval: Duration,
        work: impl AsyncFnMut(JobRun) -> T,
    ) -> Error {
        // Runs never overlap; the mutex only lends the closure to each of them.
        let work = &Mutex::new(work);
        let run = |run| async move { (*work.lock().await)(run).await };
        self.every(interval, run).await
    }

    /// Waits until `moment` and runs `work`, unless another host does or the job has already run
    /// for a later moment. Returns the output of `work`, or `None` if it did not run on this host.
    ///
    /// If that output is an [error](JobOutput), a job that runs [at least once](Self::at_least_once)
    /// does not record the moment, so a waiting host or a later call runs it again.
    ///
    /// All hosts must pass the same moment, so do not derive it from the time of the call.
    ///
    /// # Examples
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let server = quorate_server::Server::builder().start().await?;
    /// # let client = quorate_recipes::Client::connect(&server.connect_string()).await?;
    /// use std::time::{Duration, UNIX_EPOCH};
    ///
    /// use quorate_recipes::Job;
    ///
    /// let release = UNIX_EPOCH + Duration::from_secs(1_700_000_000);
    /// let job = Job::new(&client, "/jobs/release");
    /// assert_eq!(job.run_at(release, async |_| "published").await?, Some("published"));
    /// // Every later call, on any host, finds the run complete.
    /// assert_eq!(job.run_at(release, async |_| "published").await?, None);
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    ///
    /// - [`Error::Lost`] if `work` has started, but the run is not complete. A job that runs [at
    ///   least once](Job::at_least_once) fails like this only if the client is closed or the run
    ///   cannot be recorded, and logs the cause. Another host may then repeat the run.
    /// - [`Error::Mismatch`] if the `last_run` znode does not hold a timestamp.
    /// - [`Error::Client`] if the client is closed or a server rejects a request before `work`
    ///   has started.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future cancels `work` and releases the job's lock, unless its
    /// [`JobRun`] outlives the work.
    #[instrument(name = "Job::run_at", level = "debug", skip_all, fields(path = self.path()))]
    pub async fn run_at<T: JobOutput, F>(
        &self,
        moment: SystemTime,
        mut work: impl FnMut(JobRun) -> F,
    ) -> Result<Option<T>, Error>
    where
        F: Future<Output = T>,
    {
        let mut has_started = false;
        let start = |run| {
            has_started = true;
            work(run)
        };
        match self.run_next(Schedule::At(moment), start).await {
            // This error would deny the work.
            Err(error) if has_started && error.outcome() == Outcome::DidNotHappen => {
                warn!(path = self.path(), %error, "job run cannot be completed");
                let reason = match &error {
                    Error::Client(error) => LostReason::of(error),
                    _ => None,
                };
                Err(Error::Lost {
                    path: self.path().to_owned(),
                    reason: reason.unwrap_or(LostReason::Released),
                })
            }
            outcome => outcome,
        }
    }

    /// Like [`run_at`](Job::run_at), for the next moment of `schedule`.
    async fn run_next<T: JobOutput, F>(
        &self,
        schedule: Schedule,
        mut work: impl FnMut(JobRun) -> F,
    ) -> Result<Option<T>, Error>
    where
        F: Future<Output = T>,
    {
        let client = &self.settings.client;
        let next = |now| self.next_moment(schedule, now);
        let mut moment = next(env::now(client));
        let mut backoff = Backoff::default();
        loop {
            while let Some(left) = time_until(moment, env::now(client)) {
                sleep(left.min(MAX_SLEEP)).await;
                // A clock that was ahead may have been corrected.
                moment = moment.min(next(env::now(client)));
            }
            let run = match self.claim(schedule, moment).await {
                Ok(Claim::Own(run)) => run,
                Ok(Claim::Taken) => return Ok(None),
                Ok(Claim::Early(now)) => {
                    // A local clock that is several intervals ahead skips the moment that is really
                    // next.
                    moment = moment.min(next(now));
                    let Some(left) = time_until(moment, now) else {
                        continue;
                    };
                    if left > MAX_SLEEP {
                        warn!(
                            path = self.path(),
                            ?left,
                            "job delayed: the ensemble's clock is behind the local clock"
                        );
                    }
                    sleep(left.min(MAX_SLEEP)).await;
                    continue;
                }
                // The work has not started, so retrying is safe.
                Err(Error::Lost { .. }) => {
                    backoff.wait().await;
                    continue;
                }
                Err(error) if error.is_survived_by(client) => continue,
                Err(error) => return Err(error),
            };
            match self.finish(&run, work(run.clone())).await {
                Ok(done) => {
                    // The work is done, even if the guard has been lost since.
                    run.guard.release_after_work().await;
                    return Ok(Some(done));
                }
                Err(error @ Error::Lost { .. }) if self.at_least_once => {
                    warn!(%error, "job run interrupted");
                }
                Err(error) if self.at_least_once && error.is_survived_by(client) => {}
                Err(error) => return Err(error),
            }
        }
    }

    /// Returns the moment of the latest run, or `None` if the job has never run. A run counts from
    /// its start or, with [`at_least_once`](Job::at_least_once), from its completion.
    ///
    /// # Errors
    ///
    /// Same as [`run_at`](Self::run_at).
    pub async fn last_run(&self) -> Result<Option<SystemTime>, Error> {
        in_any_session(&self.settings.client, || self.read_last_run()).await
    }

    /// Returns the host that is running the job, if any, followed by the hosts waiting to take
    /// over.
    ///
    /// # Errors
    ///
    /// Same as [`Lock::contenders`].
    pub async fn hosts(&self) -> Result<Vec<Contender>, Error> {
        self.lock().contenders().await
    }

    async fn read_last_run(&self) -> Result<Option<SystemTime>, Error> {
        self.read(self.settings.requests().get(&self.record_path()).await?)
    }

    /// Returns the latest moment that was missed before `now`, or else the next one.
    fn next_moment(&self, schedule: Schedule, now: SystemTime) -> SystemTime {
        match schedule {
            Schedule::At(moment) => moment,
            Schedule::Every {
                interval,
                last,
                waiting_since,
            } => {
                let current = now - since_multiple(now, interval, self.offset);
                let missed = last.unwrap_or(waiting_since) < current;
                if missed { current } else { current + interval }
            }
        }
    }

    /// Returns whether a host must choose its moment again because a run has completed meanwhile.
    /// Without a completion, an at-least-once job keeps its moment, which it may have to repeat.
    fn is_outdated(&self, schedule: Schedule, recorded: Option<SystemTime>) -> bool {
        self.at_least_once && matches!(schedule, Schedule::Every { last, .. } if last < recorded)
    }

    /// Waits until this host may run the job, or another host has.
    async fn claim(&self, schedule: Schedule, mut moment: SystemTime) -> Result<Claim, Error> {
        let lock = self.lock();
        let log = self.settings.wait_log("job");
        let (guard, queued) = tokio::select! {
            biased;
            taken = self.has_run(schedule, moment) => return taken.map(|()| Claim::Taken),
            acquired = lock.acquire_timed(&log) => acquired?,
        };
        drop(log);
        let client = guard.client();
        let found = Requests::new(client).get(&self.record_path()).await?;
        let exists = found.is_some();
        let there = guard.server_time(queued).await?;
        let now = there.min(env::now(client));
        let latest = self.next_moment(schedule, now);
        // Further moments may have passed during another host's run.
        if !self.at_least_once && latest <= now {
            moment = moment.max(latest);
        }
        let last = self.read(found)?;
        if has_run_for(moment, last, there) || self.is_outdated(schedule, last) {
            return Ok(Claim::Taken);
        }
        if time_until(moment, there).is_some() {
            return Ok(Claim::Early(there));
        }
        self.require_recordable(exists).await?;
        let run = JobRun { guard, moment };
        if !self.at_least_once {
            self.record_run(&run, exists).await?;
        }
        info!(path = self.path(), moment = %format_time(moment), "job run started");
        Ok(Claim::Own(run))
    }

    /// Runs the work, and cancels it if the guard is lost.
    async fn finish<T: JobOutput>(
        &self,
        run: &JobRun,
        work: impl Future<Output = T>,
    ) -> Result<T, Error> {
        let done = tokio::select! {
            biased;
            reason = run.lost() => return Err(run.lost_as(reason)),
            done = work => done,
        };
        if self.at_least_once && done.failure().is_none() {
            let found = Requests::new(run.client()).get(&self.record_path()).await?;
            self.record_run(run, found.is_some()).await?;
        }
        Ok(done)
    }

    /// Waits until the job has run for `moment` or a later one, or the choice is outdated.
    async fn has_run(&self, schedule: Schedule, moment: SystemTime) -> Result<(), Error> {
        let mut found = watch_node(self.settings.client.clone(), self.record_path());
        while let Some(found) = found.next().await {
            let now = env::now(&self.settings.client);
            let last = self.read(found?)?;
            if has_run_for(moment, last, now) || self.is_outdated(schedule, last) {
                return Ok(());
            }
        }
        Err(ClientError::Closed.into())
    }

    /// Fails if the first record would need an ACL that the client cannot learn. Work that cannot be
    /// recorded would be repeated.
    async fn require_recordable(&self, exists: bool) -> Result<(), Error> {
        if !exists {
            let Settings { client, acl, .. } = &self.settings;
            acl_for(client, &self.record_path(), acl.as_deref()).await?;
        }
        Ok(())
    }

    /// Records that the job has run for this moment.
    async fn record_run(&self, run: &JobRun, exists: bool) -> Result<(), Error> {
        let path = self.record_path();
        let acl = self.settings.acl.as_deref();
        let data = format_time(run.moment);
        let in_doubt = InDoubt::default();
        let written = run
            .write(&path, data.as_bytes(), exists, acl, &in_doubt)
            .await;
        written.map_err(|error| in_doubt.or(error))
    }

    fn read(&self, found: Found) -> Result<Option<SystemTime>, Error> {
        let Some((data, _)) = found else {
            return Ok(None);
        };
        let text = std::str::from_utf8(&data).ok();
        let time = text.and_then(|text| text.parse::<Timestamp>().ok());
        let time = time.and_then(|time| SystemTime::try_from(time).ok());
        let time = time.ok_or_else(|| Error::Mismatch {
            path: self.record_path(),
            expected: "a time such as 2026-01-31T23:59:59Z".into(),
            found: describe_data(&data),
        })?;
        Ok(Some(time))
    }

    fn record_path(&self) -> String {
        join(self.path(), names::LAST_RUN)
    }

    fn lock(&self) -> Lock {
        Lock::with_settings(self.settings.clone())
    }
}

/// Discards the output's value, and keeps only the text of its error, which is `Send`.
/// Awaits the work of one run, unless starting it has panicked, and returns its failure.
async fn result_of<F: Future<Output: JobOutput>>(started: thread::Result<F>) -> Result<(), String> {
    let finished = match started {
        Ok(work) => AssertUnwindSafe(work).catch_unwind().await,
        Err(panic) => Err(panic),
    };
    match finished {
        Ok(output) => output.failure().map_or(Ok(()), Err),
        Err(panic) => Err(describe("the job", &*panic)),
    }
}

fn format_time(moment: SystemTime) -> String {
    let moment = Timestamp::try_from(moment).unwrap_or(Timestamp::MAX);
    moment.to_string()
}

/// Returns whether the job has run for `moment` or a later one, given the last run and the time.
fn has_run_for(moment: SystemTime, last: Option<SystemTime>, now: SystemTime) -> bool {
    let is_credible = |last: SystemTime| {
        let ahead = last.duration_since(now).unwrap_or_default();
        ahead <= CLOCK_TOLERANCE
    };
    last.is_some_and(|last| last == moment || (last > moment && is_credible(last)))
}

/// Returns the time from `now` until `moment`, or `None` if it is due. Znode timestamps have
/// millisecond resolution, so less than a millisecond counts as due.
fn time_until(moment: SystemTime, now: SystemTime) -> Option<Duration> {
    let left = moment.duration_since(now).ok()?;
    (left >= Duration::from_millis(1)).then_some(left)
}

/// Returns the time since the last multiple of `interval`, counted from the Unix epoch plus
/// `offset`.
fn since_multiple(now: SystemTime, interval: Duration, offset: Duration) -> Duration {
    let now = now.duration_since(UNIX_EPOCH).unwrap_or_default();
    let interval = interval.as_nanos();
    let ahead = interval - offset.as_nanos() % interval;
    let since = (now.as_nanos() + ahead) % interval;
    Duration::from_nanos(u64::try_from(since).unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn schedule_is_independent_of_the_time_of_the_call() {
        const HOUR: Duration = Duration::from_secs(3600);
        let at = |seconds| UNIX_EPOCH + Duration::from_secs(seconds);
        let last = |now, offset| at(now) - since_multiple(at(now), HOUR, offset);
        for now in [7200, 7201, 10_799] {
            assert_eq!(last(now, Duration::ZERO), at(7200), "{now}");
            assert_eq!(last(now, HOUR * 25), at(7200), "{now}");
        }
        assert_eq!(last(7200, Duration::from_secs(60)), at(3660));
        assert_eq!(last(7260, Duration::from_secs(60)), at(7260));
        let early = UNIX_EPOCH - HOUR;
        assert_eq!(since_multiple(early, HOUR, Duration::ZERO), Duration::ZERO);
        let odd = since_multiple(at(5), MAX_INTERVAL, Duration::MAX);
        assert!(odd < MAX_INTERVAL, "{odd:?}");
    }

    #[test]
    fn moment_is_due_at_millisecond_resolution() {
        let moment = UNIX_EPOCH + Duration::from_nanos(2_000_999_999);
        let at = |millis| UNIX_EPOCH + Duration::from_millis(millis);
        assert_eq!(time_until(moment, at(2000)), None);
        assert_eq!(time_until(moment, at(9000)), None);
        let left = time_until(moment, at(1000)).unwrap();
        assert_eq!(left.as_millis(), 1000);
    }

    #[test]
    fn run_recorded_far_in_the_future_is_ignored() {
        let at = |seconds| UNIX_EPOCH + Duration::from_secs(seconds);
        let now = at(10_000);
        for (last, over) in [
            (9_000, false),
            (9_500, true),
            (10_060, true),
            (10_061, false),
        ] {
            assert_eq!(has_run_for(at(9_500), Some(at(last)), now), over, "{last}");
        }
        assert!(has_run_for(at(20_000), Some(at(20_000)), now));
        assert!(!has_run_for(at(9_500), None, now));
    }

    #[test]
    fn timestamp_round_trips() {
        let moment = UNIX_EPOCH + Duration::from_nanos(1_767_225_599_000_000_001);
        let read: Timestamp = format_time(moment).parse().unwrap();
        assert_eq!(SystemTime::try_from(read).unwrap(), moment);
    }
}
