//! The handle of a scheduled job.

use std::time::{Duration, SystemTime};

use quorate_client::{Client, Outcome};
use quorate_proto::recipes::names;
use tracing::{instrument, warn};

use super::moments::Moments;
use super::output::JobOutput;
use super::record::Record;
use super::run::JobRun;
use super::turn::Turns;
use crate::contender::Contender;
use crate::error::{Error, LostReason};
use crate::internal::paths::join;
use crate::internal::requests::Found;
use crate::internal::runtime::background::in_any_session;
use crate::internal::settings::{Settings, setters};
use crate::layout::Layout;
use crate::lock::Lock;
use crate::payload::describe_data;

/// A scheduled job that runs on only one of many hosts, like a distributed cron: a nightly report
/// or an hourly cleanup.
///
/// Each scheduled time is called a *moment*. Every host runs the same code, and for each moment one
/// of them does the work:
///
/// ```no_run
/// # async fn write_report(_: std::time::SystemTime) {}
/// # async fn demo(client: quorate_recipes::Client) -> quorate_recipes::Result<()> {
/// use quorate_recipes::{Job, Schedule};
///
/// let nightly = Schedule::cron("30 2 * * *", "Europe/Berlin")?;
/// Job::new(&client, "/jobs/report")
///     .every(nightly, async |run| write_report(run.moment()).await)
///     .until(tokio::signal::ctrl_c())
///     .await
/// # }
/// ```
///
/// [`until`](crate::Every::until) lets the current run finish at a planned stop. For a calendar that a
/// [`Schedule`](crate::Schedule) cannot express, compute the next moment and pass it to [`run_at`](Job::run_at).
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
/// An at-most-once run is recorded as unfinished until it has succeeded. `quorate-cli recipe PATH`
/// shows that mark, and the next run logs a warning if it finds it.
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
    pub(super) settings: Settings,
    pub(super) offset: Duration,
    pub(super) at_least_once: bool,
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

    /// Delays each moment of the schedule of [`every`](Job::every).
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
        let turns = Turns::default();
        match self.run_next(Moments::At(moment), &turns, start).await {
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
        let found = self.settings.requests().get(&self.record_path()).await?;
        Ok(self.read(found)?.map(|record| record.moment))
    }

    pub(super) fn read(&self, found: Found) -> Result<Option<Record>, Error> {
        let Some((data, _)) = found else {
            return Ok(None);
        };
        let record = Record::decode(&data).ok_or_else(|| Error::Mismatch {
            path: self.record_path(),
            expected: "a time such as 2026-01-31T23:59:59Z".into(),
            found: describe_data(&data),
        })?;
        Ok(Some(record))
    }

    pub(super) fn record_path(&self) -> String {
        join(self.path(), names::LAST_RUN)
    }

    pub(super) fn lock(&self) -> Lock {
        Lock::with_settings(self.settings.clone())
    }
}
