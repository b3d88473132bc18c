//! Closing a round of a double barrier, and deleting its records.

use std::collections::BTreeSet;

use futures::TryFutureExt;
use futures::future::{try_join_all, try_join3};
use quorate_client::{Error as ClientError, Stat, path};
use quorate_proto::recipes::names::{JOINED, ROUND_DIRECTORY};
use tracing::warn;

use super::foreign::{self, is_foreign};
use super::report::Roster;
use super::round::{REPORT, Round};
use super::znodes::{Znodes, ignore_conflict};
use crate::error::Error;
use crate::internal::grants::handover::deleted;
use crate::internal::paths::join;
use crate::internal::requests::optional;
use crate::internal::writes::deletion::delete_created;
use crate::internal::writes::protect::Protected;

/// The maximum number of deletes in flight.
const MAX_DELETES_IN_FLIGHT: usize = 256;

/// Waits until the members of `round` are gone, and closes it. Any number of clients may do so
/// concurrently. `closer` is the znode whose deletion wakes the finished members.
pub(super) async fn close(
    znodes: &Znodes,
    round: &Round,
    closer: Option<Protected>,
) -> Result<(), Error> {
    let directory = znodes.requests().data(&round.directory).err_into();
    let reads = try_join3(
        directory,
        round.is_open(znodes),
        Survey::read(znodes, round),
    );
    let (Some((roster, _)), true, survey) = reads.await? else {
        // The round is closed already, unless an operator has deleted part of its records.
        delete_created(znodes.client(), &znodes.round, round.czxid).await?;
        return Ok(());
    };
    let mut roster = Roster::decode(&round.directory, &roster)?;
    let survey = wait_for_founders(znodes, round, &mut roster, survey).await?;
    let survey = wait_for_joined(znodes, round, &mut roster, survey).await?;
    if let Some(node) = &closer
        && survey.is_regular(round, &roster)
        && publish_regular(znodes, round, &roster, node).await?
    {
        closer.into_iter().for_each(Protected::mark_deleted);
        return Ok(());
    }

    let mut records = survey.records;
    let has_closed = publish(znodes, round, &mut roster, &records).await?;
    if !has_closed {
        // The listing may have records of a later round.
        records.retain(|name| roster.contains(name) || name == path::name(&round.directory));
    }
    log_failed_cleanup(znodes, delete_records(znodes, &records).await);
    Ok(())
}

/// Closes a round for a client that has no member in it, and deletes its directory unless a member
/// has yet to read the report.
pub(super) async fn close_from_outside(
    znodes: &Znodes,
    round: &Round,
    closer: Protected,
) -> Result<(), Error> {
    Box::pin(close(znodes, round, None)).await?;
    closer.delete().await?;
    Ok(delete_directory(znodes, &round.directory).await?)
}

/// The znodes of a round, read in this order in one round trip.
struct Survey {
    members: Vec<String>,
    /// The children of the round's directory.
    entries: Vec<String>,
    records: BTreeSet<String>,
    ready: Option<Stat>,
}

impl Survey {
    async fn read(znodes: &Znodes, round: &Round) -> Result<Self, Error> {
        let client = znodes.client();
        let read = || {
            let [members, entries, records] = [znodes.path(), &round.directory, &znodes.records]
                .map(|path| client.get_children(path));
            let ready = client.exists(&znodes.ready);
            async {
                let lists = [
                    optional(members.await)?,
                    optional(entries.await)?,
                    optional(records.await)?,
                ];
                Ok((lists.map(Option::unwrap_or_default), ready.await?))
            }
        };
        let ([members, entries, records], ready) = znodes.requests().retry(read).await?;
        Ok(Survey {
            members: znodes.members_among(members)?,
            entries,
            records: BTreeSet::from_iter(records),
            ready,
        })
    }

    /// Returns whether a small round has only founders of ours that have all finished, and no other
    /// round has left records.
    fn is_regular(&self, round: &Round, roster: &Roster) -> bool {
        let is_own = |name: &String| {
            !name.starts_with(ROUND_DIRECTORY) || name == path::name(&round.directory)
        };
        let finished = self.records.iter().filter(|name| !is_foreign(name));
        self.records.len() <= MAX_DELETES_IN_FLIGHT
            && finished.eq(roster.names())
            && self.records.iter().all(is_own)
            && !self.entries.iter().any(|name| name.starts_with(JOINED))
            && self.ready.is_some_and(|ready| ready.czxid == round.czxid)
    }
}

/// Returns a survey from after the last founder has gone.
async fn wait_for_founders(
    znodes: &Znodes,
    round: &Round,
    roster: &mut Roster,
    mut survey: Survey,
) -> Result<Survey, Error> {
    while !survey.members.is_empty() {
        let founders = round.founders(znodes, survey.members).await?;
        let unlisted = founders.iter().filter(|it| it.czxid > round.listed);
        for founder in unlisted.filter(|it| round.step.is_none_or(|step| step.includes(&it.name))) {
            roster.add(&founder.name, &founder.data);
        }
        // Names are random, so this takes a logarithmic number of iterations.
        match founders.last() {
            Some(last) if is_foreign(&last.name) => foreign::wait_for(znodes, last).await?,
            Some(last) => deleted(znodes.client(), &znodes.member(&last.name)).await?,
            None => return Survey::read(znodes, round).await,
        }
        survey = Survey::read(znodes, round).await?;
    }
    Ok(survey)
}

/// Returns a survey from after the last member that joined has gone.
async fn wait_for_joined(
    znodes: &Znodes,
    round: &Round,
    roster: &mut Roster,
    survey: Survey,
) -> Result<Survey, Error> {
    let (names, records) = joined_among(&round.directory, &survey.entries);
    if names.is_empty() {
        return Ok(survey);
    }
    for (name, found) in names.iter().zip(znodes.read_all(&records).await?) {
        roster.add(name, &found.unwrap_or_default().0);
    }
    for member in znodes.read_members(names).await? {
        deleted(znodes.client(), &znodes.member(&member.name)).await?;
    }
    Survey::read(znodes, round).await
}

/// Returns the names of the members that joined a round, and the paths of their records.
fn joined_among(directory: &str, entries: &[String]) -> (Vec<String>, Vec<String>) {
    let joined = entries.iter().filter_map(|entry| {
        let name = entry.strip_prefix(JOINED)?;
        Some((name.to_owned(), join(directory, entry)))
    });
    joined.unzip()
}

/// Closes a [regular](Survey::is_regular) round, deletes its records and wakes its members, all in
/// one transaction. Returns `false` if that fails; [`publish`] handles the possible causes.
async fn publish_regular(
    znodes: &Znodes,
    round: &Round,
    roster: &Roster,
    closer: &Protected,
) -> Result<bool, Error> {
    let finished = roster.names().map(str::to_owned).collect();
    let report = roster.report(&round.report(), &finished)?;
    let mut close = round
        .close(znodes, Some(&report))
        .delete(&znodes.ready, None)
        .delete(closer.path(), None);
    for name in &finished {
        close = close.delete(&join(&znodes.records, name), None);
    }
    Ok(znodes.commit(close).await.is_ok())
}

/// Closes the round with its report. Returns `false` if it was closed already.
async fn publish(
    znodes: &Znodes,
    round: &Round,
    roster: &mut Roster,
    finished: &BTreeSet<String>,
) -> Result<bool, Error> {
    let mut report = Some(roster.report(&round.report(), finished)?);
    loop {
        let mut close = round.close(znodes, report.as_deref());
        if round.has_ready(znodes).await? {
            close = close.delete(&znodes.ready, None);
        }
        match znodes.commit(close).await {
            Ok(()) => return Ok(true),
            Err(ClientError::NoNode { path, .. }) if path == znodes.ready => {}
            Err(ClientError::NoNode { .. }) => return Ok(false),
            Err(ClientError::TooLarge { .. }) if roster.drop_labels() => {
                report = Some(roster.report(&round.report(), finished)?);
            }
            // A round that could not be closed would block the barrier permanently.
            Err(ClientError::TooLarge { .. } | ClientError::QuotaExceeded { .. })
                if report.is_some() =>
            {
                report = None;
            }
            Err(error) => return Err(error.into()),
        }
    }
}

/// Deletes the `records` of closed rounds, except the reports that members have yet to read.
async fn delete_records(znodes: &Znodes, records: &BTreeSet<String>) -> Result<(), ClientError> {
    let path = |name: &String| join(&znodes.records, name);
    let finished = records.iter().filter(|name| !is_foreign(name));
    delete_all(znodes, &Vec::from_iter(finished.map(path))).await?;
    for name in records
        .iter()
        .filter(|name| name.starts_with(ROUND_DIRECTORY))
    {
        let directory = path(name);
        let entries = znodes.requests().names(&directory).await?;
        delete_all(znodes, &joined_among(&directory, &entries).1).await?;
        delete_directory(znodes, &directory).await?;
    }
    Ok(())
}

/// Deletes uniquely named znodes, unless they are gone.
pub(super) async fn delete_all(znodes: &Znodes, paths: &[String]) -> Result<(), ClientError> {
    for paths in paths.chunks(MAX_DELETES_IN_FLIGHT) {
        let deletes = paths.iter().map(|path| znodes.requests().delete_any(path));
        try_join_all(deletes).await?;
    }
    Ok(())
}

/// Deletes the directory of a closed round, if only the report remains in it.
pub(super) async fn delete_directory(znodes: &Znodes, directory: &str) -> Result<(), ClientError> {
    let transaction = znodes.client().transaction();
    let transaction = transaction
        .delete(&join(directory, REPORT), None)
        .delete(directory, None);
    let result = match znodes.commit(transaction).await {
        // The round may have no report.
        Err(ClientError::NoNode { .. }) => delete_all(znodes, &[directory.to_owned()]).await,
        result => result,
    };
    match result {
        Err(ClientError::NotEmpty { .. }) => Ok(()),
        result => result,
    }
}

/// Deletes the `ready` znode, created at `czxid`, that members without a round have left behind.
pub(super) async fn delete_stale_ready(znodes: &Znodes, czxid: i64) -> Result<(), Error> {
    let delete = async {
        let records = znodes.create_records().await?;
        // A round that has opened meanwhile has a `ready` of its own.
        let transaction = znodes.unless_open().delete(&znodes.ready, None);
        znodes
            .commit(transaction)
            .await
            .map(|()| records.mark_used())
    };
    match delete.await {
        Err(ClientError::NoAuth { .. }) => {
            delete_created(znodes.client(), &znodes.ready, czxid).await?;
            Ok(())
        }
        result => ignore_conflict(result),
    }
}

/// Logs a failure to delete records, which does not affect the outcome of any round.
pub(super) fn log_failed_cleanup(znodes: &Znodes, result: Result<(), ClientError>) {
    if let Err(error) = result
        && !error.is_session_over()
    {
        let path = &znodes.records;
        warn!(path, %error, "failed to delete the records of a round; the next round retries");
    }
}
