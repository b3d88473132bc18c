//! Entering a double barrier: opening a round, or joining one.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{OptionFuture, join, join4};
use quorate_client::{Acl, Error as ClientError, EventKind, OneshotWatch, Stat, path};
use tokio::select;
use tokio::time::{Instant, timeout};
use tracing::info;

use super::closing::{close, delete_stale_ready};
use super::foreign;
use super::presence::Presence;
use super::report::Roster;
use super::round::Round;
use super::znodes::{Listing, Member, State, Znodes, ignore_conflict};
use crate::error::Error;
use crate::guard::Guard;
use crate::internal::reads::watched_read::is_unbroken;
use crate::internal::requests::Found;
use crate::internal::runtime::backoff::Backoff;
use crate::internal::wait_log::WaitLog;

/// How long, per member, the others leave it to the last arrival to open a round. Opening reads all
/// members, so it would be costly if all that arrive together tried it.
const HEAD_START: Duration = Duration::from_millis(2);
/// The round trips that the head start also allows, and the most that each of them counts.
const HEAD_START_ROUND_TRIPS: u32 = 4;
const MAX_ROUND_TRIP: Duration = Duration::from_millis(100);
/// Up to this many members, each arrival lists the others in case that it is the last.
const MAX_LISTED_ON_ARRIVAL: usize = 16;

/// The round that has admitted a member, or the error with which the servers rejected its records.
/// The member is inside in either case, but needs a round to leave.
pub(super) type Admission = Result<Round, ClientError>;

/// Enters the barrier in one session, and waits until `needed` members have arrived.
pub(super) async fn enter(
    znodes: &Arc<Znodes>,
    needed: usize,
    log: &WaitLog<'_>,
) -> Result<(Guard, Admission, Presence), Error> {
    let mut backoff = Backoff::default();
    loop {
        let presence = Presence::begin(znodes).await?;
        if let Some((guard, admission)) = attempt(znodes, needed, &presence, log).await? {
            return Ok((guard, admission, presence));
        }
        backoff.wait().await;
    }
}

/// Enters as a new member. Returns `None` if its znode is lost first.
async fn attempt(
    znodes: &Znodes,
    needed: usize,
    presence: &Presence,
    log: &WaitLog<'_>,
) -> Result<Option<(Guard, Admission)>, Error> {
    let client = znodes.client();
    let settings = &znodes.settings;
    let connection = client.watch_state();
    let _session = client.hold_session();
    let begun = Instant::now();
    let node_spec = settings.node_spec(settings.layout.unique());
    let (watched, created, state, listing) = join4(
        // Watch first: kazoo may create and delete `ready` before this member's next request.
        watch_ready(znodes),
        presence.plan(node_spec).create(node_spec),
        znodes.state(),
        OptionFuture::from((needed <= MAX_LISTED_ON_ARRIVAL).then(|| znodes.list())),
    )
    .await;
    let (node, czxid) = created?;
    let (ready, watch) = watched?;
    // A retry may have changed the order of the requests.
    let is_in_order =
        |state: &State| ready.is_none() && state.parent.pzxid >= czxid && is_unbroken(&connection);
    let prefetched = state.ok().filter(is_in_order).map(|state| {
        let listing = listing
            .and_then(Result::ok)
            .filter(|it| it.zxid >= state.parent.pzxid);
        (state, listing)
    });
    let Some(guard) = Guard::of_created(None, znodes.path(), node, connection).await? else {
        return Ok(None);
    };
    let arrival = Arrival {
        znodes,
        needed,
        log,
        name: path::name(guard.node()),
        czxid,
        round_trip: begun.elapsed().min(MAX_ROUND_TRIP),
        prefetched,
        has_seen_ready: false,
        has_deferred: false,
    };
    select! {
        biased;
        _ = guard.lost() => Ok(None),
        admission = arrival.admission(watch) => Ok(Some((guard, admission?))),
    }
}

async fn watch_ready(znodes: &Znodes) -> Result<(Option<Stat>, OneshotWatch), ClientError> {
    znodes.requests().stat_watched(&znodes.ready).await
}

/// A member that is entering the barrier.
struct Arrival<'a> {
    znodes: &'a Znodes,
    /// The number of members that opens a round.
    needed: usize,
    log: &'a WaitLog<'a>,
    name: &'a str,
    /// The zxid that created the member's znode.
    czxid: i64,
    /// How long it took to create that znode.
    round_trip: Duration,
    /// What the member has read together with the create, for its first step.
    prefetched: Option<(State, Option<Listing>)>,
    /// Whether `ready` was created after the member's znode. If there is no round nevertheless, a
    /// foreign member has opened the barrier.
    has_seen_ready: bool,
    /// Whether the member has given a later arrival its [`HEAD_START`].
    has_deferred: bool,
}

/// What an arrival does next.
enum Step {
    Enter(Admission),
    /// The znodes have changed: read them again.
    Retry,
    /// Leave the opening to another member for this long.
    Defer(Duration),
    /// Wait for more members.
    Wait,
}

impl Arrival<'_> {
    /// Waits until a round admits this member. `watch` is on `ready`, and older than the member.
    async fn admission(mut self, mut watch: OneshotWatch) -> Result<Admission, Error> {
        if let Some(event) = (&mut watch).now_or_never().transpose()? {
            self.has_seen_ready = event.kind == EventKind::Created && event.zxid > Some(self.czxid);
            self.prefetched = None;
            watch = watch_ready(self.znodes).await?.1;
        }
        let mut backoff = Backoff::default();
        loop {
            let event = match self.step().await? {
                Step::Enter(admission) => return Ok(admission),
                Step::Retry => {
                    backoff.wait().await;
                    continue;
                }
                Step::Defer(delay) => match timeout(delay, &mut watch).await {
                    Ok(event) => event?,
                    Err(_) => continue,
                },
                Step::Wait => self.znodes.requests().wait(&mut watch).await?,
            };
            // After this event the member never waits again, so it needs no new watch.
            self.has_seen_ready = event.kind == EventKind::Created;
            if !self.has_seen_ready {
                watch = watch_ready(self.znodes).await?.1;
            }
        }
    }

    async fn step(&mut self) -> Result<Step, Error> {
        let znodes = self.znodes;
        let (state, listing) = match self.prefetched.take() {
            Some(prefetched) => prefetched,
            None => (znodes.state().await?, None),
        };
        let State {
            round,
            ready,
            parent,
        } = state;
        if let Some(round) = round {
            return self.join(Round::decode(znodes, &round)?).await;
        }
        if ready.is_none() && !self.has_seen_ready {
            let members = parent.num_children.unsigned_abs();
            if (members as usize) < self.needed {
                let needed = self.needed;
                let obstacle = format!("{needed} members to enter; it found {members} on arrival");
                self.log.waits_for(obstacle);
                return Ok(Step::Wait);
            }
            if parent.pzxid > self.czxid && !std::mem::replace(&mut self.has_deferred, true) {
                let latency = self.round_trip * HEAD_START_ROUND_TRIPS;
                return Ok(Step::Defer(latency + HEAD_START * members));
            }
        }
        let listing = match listing {
            Some(listing) => listing,
            None => znodes.list().await?,
        };
        self.open(ready, listing).await
    }

    /// Enters the open round, or closes it if it admits no more members.
    async fn join(&self, round: Round) -> Result<Step, Error> {
        if self.czxid <= round.listed {
            return Ok(Step::Enter(Ok(round)));
        }
        // A founder that the roster lacks joins too, so that the report lists it.
        let founder = if self.czxid < round.opened {
            Some(self.name.to_owned())
        } else {
            // Of the foreign members that arrive late, only Curator's are certain to be inside.
            let is_inside = |it: &Member| it.czxid < round.opened || foreign::is_curator(&it.name);
            let members = self.znodes.list().await?.members;
            let founders = round.founders(self.znodes, members).await?;
            founders.into_iter().rfind(is_inside).map(|it| it.name)
        };
        if let Some(founder) = founder {
            if round.join(self.znodes, self.name, &founder).await? {
                if self.czxid > round.opened {
                    info!(
                        path = self.znodes.path(),
                        "arrived late at a double barrier, and joined its running round"
                    );
                }
                return Ok(Step::Enter(Ok(round)));
            }
            if round.is_open(self.znodes).await? {
                return Ok(Step::Retry);
            }
        }
        self.log.waits_for("the previous round's members to leave");
        Box::pin(close(self.znodes, &round, None)).await?;
        Ok(Step::Retry)
    }

    /// Tries to open the barrier, if enough members have arrived or another member has counted them.
    async fn open(&self, ready: Found, listing: Listing) -> Result<Step, Error> {
        let znodes = self.znodes;
        let (members, acl) =
            join(znodes.read_members(listing.members), znodes.directory_acl()).await;
        let members = members?;
        if let Some((_, stat)) = &ready
            && members.iter().all(|member| member.czxid > stat.czxid)
        {
            delete_stale_ready(znodes, stat.czxid).await?;
            return Ok(Step::Retry);
        }
        let is_announced = ready.is_some() || self.has_seen_ready;
        if !is_announced && members.len() < self.needed {
            return Ok(Step::Retry);
        }
        let mut roster = Roster::default();
        for member in &members {
            roster.add(&member.name, &member.data);
        }
        let opened = async {
            self.open_round(roster, listing.zxid, acl?, is_announced)
                .await
        };
        match opened.await {
            Err(Error::Client(error @ ClientError::NoAuth { .. })) if is_announced => {
                return Ok(Step::Enter(Err(error)));
            }
            Err(Error::Client(ClientError::NoAuth { .. })) => self.announce().await?,
            opened => opened?,
        }
        Ok(Step::Retry)
    }

    /// Tries to open a round. `acl` is that of its directory, if the parent of that exists.
    async fn open_round(
        &self,
        mut roster: Roster,
        listed: i64,
        acl: Option<Vec<Acl<'static>>>,
        is_announced: bool,
    ) -> Result<(), Error> {
        let znodes = self.znodes;
        if acl.is_none() {
            znodes.create_records().await?;
        }
        let acl = acl.as_ref().unwrap_or(&znodes.settings.acl);
        loop {
            let mut open = Round::open(znodes, self.name, &roster, listed, acl)?;
            if !is_announced {
                open = open.create(&znodes.ready, "", znodes.persistent());
            }
            match znodes.commit(open).await {
                Err(ClientError::TooLarge { .. }) if roster.drop_labels() => {}
                result => return ignore_conflict(result),
            }
        }
    }

    /// Opens the barrier without a round, as a foreign member does.
    async fn announce(&self) -> Result<(), Error> {
        let znodes = self.znodes;
        let transaction = znodes.client().transaction();
        let transaction = transaction.check(&znodes.member(self.name), None).create(
            &znodes.ready,
            "",
            znodes.persistent(),
        );
        ignore_conflict(znodes.commit(transaction).await)
    }
}
