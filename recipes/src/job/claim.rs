//! One run of a job: waiting for its moment, claiming it, and recording it.

use std::pin::pin;
use std::time::{Duration, SystemTime};

use futures::StreamExt;
use quorate_client::{Client, Error as ClientError};
use tokio::time::{sleep, timeout};
use tracing::{debug, info, warn};

use super::handle::Job;
use super::moments::{Moments, time_until};
use super::output::JobOutput;
use super::record::{Record, format_time, has_run_for};
use super::run::JobRun;
use super::turn::{Turn, Turns};
use crate::error::Error;
use crate::internal::reads::node_values::watch_node;
use crate::internal::requests::Requests;
use crate::internal::runtime::background::{in_any_session, is_simulated};
use crate::internal::runtime::backoff::Backoff;
use crate::internal::runtime::env;
use crate::internal::runtime::progress::finishing;
use crate::internal::settings::Settings;
use crate::internal::writes::acl::acl_for;
use crate::internal::writes::in_doubt::InDoubt;

/// The longest sleep between clock checks: the clock may be adjusted, or the machine suspended.
const MAX_SLEEP: Duration = Duration::from_secs(60);
/// How long the output of a single run waits until the run is marked as finished.
const MARK_PATIENCE: Duration = Duration::from_secs(1);
/// How long a host tries to mark its run as finished after an outage. That keeps its session open.
const MARK_TIMEOUT: Duration = Duration::from_mins(10);

/// The result of trying to claim a run.
enum Claim<'a> {
    /// This host has claimed the run, and holds the job's lock.
    Own(JobRun, Turn<'a>),
    /// Another host has claimed or completed the run, or has made this choice of a moment outdated.
    Taken,
    /// The ensemble's clock, which shows this time, has not reached the moment yet.
    Early(SystemTime),
}

impl Job {
    /// Like [`run_at`](Job::run_at), for the next of the `moments`.
    pub(super) async fn run_next<F: Future<Output: JobOutput>>(
        &self,
        moments: Moments<'_>,
        turns: &Turns,
        mut work: impl FnMut(JobRun) -> F,
    ) -> Result<Option<F::Output>, Error> {
        let client = &self.settings.client;
        let mut moment = moments.next(env::now(client));
        let mut backoff = Backoff::default();
        loop {
            moment = self.reach(moments, moment).await;
            // The boxes keep these large futures out of the caller's.
            let (run, mut turn) = match Box::pin(self.claim(moments, moment, turns)).await {
                Ok(Claim::Own(run, turn)) => (run, turn),
                Ok(Claim::Taken) => return Ok(None),
                Ok(Claim::Early(there)) => {
                    // A local clock that is several intervals ahead skips the moment that is really
                    // next.
                    moment = moment.min(moments.next(there));
                    self.wait_for_the_ensemble(moment, there).await;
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
            let finish = Box::pin(self.finish(moments, &run, work(run.clone())));
            match turn.step(&run, finish).await {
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

    /// Waits until the local clock has reached `moment`, or an earlier one, which it returns. Ends
    /// early if the client is closed.
    async fn reach(&self, moments: Moments<'_>, mut moment: SystemTime) -> SystemTime {
        let client = &self.settings.client;
        let mut now = env::now(client);
        // This stream outlasts an expiry, and ends with the client.
        let mut closed = pin!(client.states().count());
        while let Some(left) = time_until(moment, now) {
            let pause = left.min(max_sleep(client));
            let woken = now + pause;
            // The claim then reports the error.
            if timeout(pause, &mut closed).await.is_ok() {
                break;
            }
            now = env::now(client);
            // A clock that was ahead has been corrected.
            if now < woken {
                moment = moment.min(moments.next(now));
            }
        }
        moment
    }

    /// Waits until the ensemble's clock, which shows `there`, may have reached `moment`.
    async fn wait_for_the_ensemble(&self, moment: SystemTime, there: SystemTime) {
        let Some(left) = time_until(moment, there) else {
            return;
        };
        if left > MAX_SLEEP {
            warn!(
                path = self.path(),
                ?left,
                "job delayed: the ensemble's clock is behind the local clock"
            );
        }
        sleep(left.min(MAX_SLEEP)).await;
    }

    /// Returns whether a host must choose its moment again because a run has completed meanwhile.
    /// Without a completion, an at-least-once job keeps its moment, which it may have to repeat.
    fn is_outdated(&self, moments: Moments<'_>, recorded: Option<SystemTime>) -> bool {
        self.at_least_once && matches!(moments, Moments::Every(series) if series.last < recorded)
    }

    /// Waits until this host may run the job, or another host has.
    async fn claim<'a>(
        &'a self,
        moments: Moments<'_>,
        mut moment: SystemTime,
        turns: &'a Turns,
    ) -> Result<Claim<'a>, Error> {
        let lock = self.lock();
        let log = self.settings.wait_log("job");
        let (guard, queued) = tokio::select! {
            biased;
            taken = self.has_run(moments, moment) => return taken.map(|()| Claim::Taken),
            acquired = lock.acquire_timed(&log) => acquired?,
        };
        drop(log);
        let client = guard.client();
        let found = Requests::new(client).get(&self.record_path()).await?;
        let there = guard.server_time(queued).await?;
        let now = there.min(env::now(client));
        let latest = moments.next(now);
        // Further moments may have passed during another host's run.
        if !self.at_least_once && latest <= now {
            moment = moment.max(latest);
        }
        let record = self.read(found)?;
        let last = record.map(|it| it.moment);
        if has_run_for(moment, last, there) || self.is_outdated(moments, last) {
            return Ok(Claim::Taken);
        }
        if time_until(moment, there).is_some() {
            return Ok(Claim::Early(there));
        }
        self.require_recordable(record.is_some()).await?;
        let mut turn = Turn::begin(turns, self.path()).await;
        let run = JobRun { guard, moment };
        turn.step(&run, pin!(self.start(&run, record))).await?;
        Ok(Claim::Own(run, turn))
    }

    /// Records the start of a run that must not be repeated.
    async fn start(&self, run: &JobRun, previous: Option<Record>) -> Result<(), Error> {
        let path = self.path();
        if let Some(previous) = previous.filter(|it| !it.is_finished) {
            let moment = format_time(previous.moment);
            warn!(path, %moment, "the previous job run has failed, or was interrupted before it was recorded");
        }
        if !self.at_least_once {
            let record = run.record_as(false);
            self.record_run(run, previous.is_some(), record).await?;
        }
        info!(path, moment = %format_time(run.moment), "job run started");
        Ok(())
    }

    /// Runs the work, and records its success. Cancels it if the guard is lost.
    async fn finish<T: JobOutput>(
        &self,
        moments: Moments<'_>,
        run: &JobRun,
        work: impl Future<Output = T>,
    ) -> Result<T, Error> {
        let done = tokio::select! {
            biased;
            reason = run.lost() => return Err(run.lost_as(reason)),
            done = work => done,
        };
        if done.failure().is_some() {
            return Ok(done);
        }
        let record = run.record_as(true);
        if self.at_least_once {
            let found = Requests::new(run.client()).get(&self.record_path()).await?;
            self.record_run(run, found.is_some(), record).await?;
            return Ok(done);
        }
        // The run counts already, so neither a failure nor an outage may withhold its output.
        let _finishing = finishing();
        // `every` returns no output, and the process may exit after `until`, so it has no timeout.
        let is_awaited = matches!(moments, Moments::At(_));
        let is_written = tokio::select! {
            biased;
            written = self.record_run(run, true, record) => written.is_ok(),
            _ = run.lost() => false,
            () = sleep(MARK_PATIENCE), if is_awaited => false,
        };
        if !is_written {
            warn!(
                path = self.path(),
                "job run finished; recording that in the background"
            );
            let client = &self.settings.client;
            client.spawn(mark_finished(client.clone(), self.record_path(), record));
        }
        Ok(done)
    }

    /// Waits until the job has run for `moment` or a later one, or the choice is outdated.
    async fn has_run(&self, moments: Moments<'_>, moment: SystemTime) -> Result<(), Error> {
        let mut found = watch_node(self.settings.client.clone(), self.record_path());
        while let Some(found) = found.next().await {
            let now = env::now(&self.settings.client);
            let last = self.read(found?)?.map(|it| it.moment);
            if has_run_for(moment, last, now) || self.is_outdated(moments, last) {
                return Ok(());
            }
        }
        Err(ClientError::Closed.into())
    }

    /// Fails if the first record would need an ACL that the client cannot learn. Work that cannot be
    /// recorded would be repeated.
    pub(super) async fn require_recordable(&self, exists: bool) -> Result<(), Error> {
        if !exists {
            let Settings { client, acl, .. } = &self.settings;
            acl_for(client, &self.record_path(), acl.as_deref()).await?;
        }
        Ok(())
    }

    /// Writes the record, if `run` still holds the lock.
    async fn record_run(&self, run: &JobRun, exists: bool, record: Record) -> Result<(), Error> {
        let path = self.record_path();
        let acl = self.settings.acl.as_deref();
        let data = record.encode();
        let in_doubt = InDoubt::default();
        let written = run
            .write(&path, data.as_bytes(), exists, acl, &in_doubt)
            .await;
        written.map_err(|error| in_doubt.or(error))
    }
}

/// Replaces the mark of an unfinished run by its `finished` record. That needs no lock, because the
/// record of any other run stays as it is.
async fn mark_finished(client: Client, path: String, finished: Record) {
    let (requests, data) = (Requests::new(&client), finished.encode());
    let mark = || async {
        if let Some((found, stat)) = requests.get(&path).await?
            && Record::decode(&found)
                .is_some_and(|it| it.moment == finished.moment && !it.is_finished)
        {
            let write = || client.set_data(&path, &data, Some(stat.version));
            requests.retry_idempotent(write).await?;
        }
        Ok(())
    };
    if let Ok(Err(error)) = timeout(MARK_TIMEOUT, in_any_session(&client, mark)).await {
        debug!(path, %error, "job run not marked as finished");
    }
}

/// Returns [`MAX_SLEEP`], or more in a simulation whose long session timeout stretches all events.
fn max_sleep(client: &Client) -> Duration {
    let simulated = client.session().filter(|_| is_simulated(client));
    simulated.map_or(MAX_SLEEP, |session| MAX_SLEEP.max(session.timeout() / 100))
}
