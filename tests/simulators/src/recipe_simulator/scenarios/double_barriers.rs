//! The double barrier: no member enters or leaves early, the members of a round get one true report,
//! no caller counts twice, and live members never wait for each other in a cycle.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::future::poll_fn;
use std::rc::Rc;
use std::sync::OnceLock;
use std::time::Duration;

use quorate_proto::{SessionId, Txn, TxnEntry};
use quorate_recipes::client::{Error as ClientError, path};
use quorate_recipes::{Client, Departures, DoubleBarrier, Error, Inside, Layout};
use quorate_simulation::Checked;
use quorate_simulation::faults::Rejection;
use quorate_simulation::world::{Host, broken};
use tokio::select;
use tokio::time::sleep;

use super::calls::{Period, maybe_cancel};
use super::{
    Bypass, LOOK, Main, Recipe, Round, Scenario, Through, any_layout, participants, parts,
    rounds_of,
};

pub(super) const DOUBLE_BARRIER: Recipe = Recipe {
    name: "double-barrier",
    bypasses: &["enters-at-once", "leaves-at-once"],
    make: |bypass| {
        let slots = participants(1..=6);
        Rc::new(DoubleBarriers {
            bypass,
            layout: any_layout(),
            slots,
            // There may be a surplus of members, or too few.
            needed: fastrand::usize(1..=slots) + usize::from(fastrand::u32(..8) == 0),
            pace: [20, 200, 1_000][fastrand::usize(..3)],
            model: RefCell::default(),
            through: Through::default(),
            entering: Rc::default(),
        })
    },
};

const PATH: &str = "/barrier";
/// The number of times that a process enters after the faults, when no call is cancelled.
const FINAL_ENTRIES: usize = 8;

struct DoubleBarriers {
    bypass: Bypass,
    layout: Layout,
    slots: usize,
    /// The number of members that opens a round.
    needed: usize,
    /// The longest time that a member works or pauses, in milliseconds.
    pace: u64,
    model: RefCell<Model>,
    through: Through,
    /// Each call to `enter` holds a clone.
    entering: Rc<()>,
}

impl Scenario for DoubleBarriers {
    fn slots(&self) -> usize {
        self.slots
    }

    fn rejections(&self) -> &[Rejection] {
        Rejection::ALL
    }

    fn main(self: Rc<Self>, host: Host) -> Main {
        let connect = [Host::client, Host::lasting_client][fastrand::usize(..2)];
        let this = Rc::clone(&self);
        self.through.count(Box::pin(async move {
            let round = async |client: &Client| this.entries(&host, client).await;
            rounds_of(&host, connect, 1_000, round).await
        }))
    }

    fn committed(&self, entry: &TxnEntry<'_>) -> Checked {
        let (mut model, zxid) = (self.model.borrow_mut(), entry.header.zxid.0);
        for part in parts(entry) {
            match part {
                // The cleanup of an unused path creates a member that no client can list.
                Txn::Create(create) | Txn::Create2(create) if is_transient(entry, create.path) => {}
                Txn::Create(create) | Txn::Create2(create) => {
                    model.add(create.path, entry.header.session_id, self.needed)?;
                }
                Txn::Delete(delete) => model.remove(delete.path, zxid),
                Txn::CloseSession(Some(paths)) => {
                    paths.iter().for_each(|path| model.remove(path, zxid));
                }
                _ => {}
            }
        }
        Ok(())
    }
}

impl DoubleBarriers {
    /// Enters several times in a row, sometimes without a pause.
    async fn entries(&self, host: &Host, client: &Client) -> Round {
        let is_hasty = self.bypass == Some("enters-at-once");
        let needed = if is_hasty { 1 } else { self.needed };
        let barrier = DoubleBarrier::new(client, PATH, needed).layout(self.layout);
        let count = if host.is_over() {
            FINAL_ENTRIES
        } else {
            fastrand::usize(1..=3)
        };
        for _ in 0..count {
            let Some(inside) = self.enter(host, client, &barrier).await? else {
                if host.is_over() {
                    break;
                }
                // Retry immediately, while the cancelled call is still being cleaned up.
                continue;
            };
            self.maybe_work(host).await;
            if fastrand::u32(..8) == 0 {
                drop(inside);
            } else {
                self.leave(host, client, inside).await?;
            }
            self.maybe_work(host).await;
        }
        Ok(())
    }

    async fn maybe_work(&self, host: &Host) {
        if fastrand::bool() {
            host.work(self.pace).await;
        }
    }

    /// Returns `None` if the call is cancelled, or if the barrier must never open again.
    async fn enter(
        &self,
        host: &Host,
        client: &Client,
        barrier: &DoubleBarrier,
    ) -> Round<Option<Inside>> {
        let _entering = Rc::clone(&self.entering);
        let mut enter = Box::pin(enter_with_retries(host, barrier, self.pace));
        let enter = poll_fn(move |cx| {
            self.model.borrow_mut().identify(client);
            enter.as_mut().poll(cx)
        });
        let inside = select! {
            biased;
            inside = maybe_cancel(host, "enter", enter) => inside.transpose()?,
            () = self.too_few_remain(host) => None,
        };
        if let Some(inside) = &inside {
            host.note(|| format!("is inside as {}", inside.node()));
            self.model.borrow_mut().entered(inside)?;
        }
        Ok(inside)
    }

    /// Waits until all remaining processes are entering, and are too few. Withdrawing any earlier
    /// could break a wait cycle.
    async fn too_few_remain(&self, host: &Host) {
        loop {
            sleep(LOOK).await;
            let remaining = self.slots - self.through.get();
            let entering = Rc::strong_count(&self.entering) - 1;
            if host.is_over() && remaining < self.needed && entering == remaining {
                return;
            }
        }
    }

    async fn leave(&self, host: &Host, client: &Client, inside: Inside) -> Round {
        let period = Period::begin(host, client);
        let over_quota = ClientError::QuotaExceeded { path: PATH.into() }.into();
        let own = path::name(inside.node()).to_owned();
        self.model.borrow_mut().leaving.insert(own.clone());
        let leave = async {
            if self.bypass == Some("leaves-at-once") {
                drop(inside);
                Ok(None)
            } else if fastrand::u32(..4) == 0 {
                inside.leave_without_report().await.map(|()| None)
            } else {
                match inside.leave().await {
                    // A round whose report exceeds a quota ends without one.
                    Err(Error::Payload { .. }) if period.explains(&over_quota) => Ok(None),
                    report => report.map(Some),
                }
            }
        };
        if let Some(report) = maybe_cancel(host, "leave", leave).await.transpose()? {
            let mut model = self.model.borrow_mut();
            model.left(&own)?;
            report.map_or(Ok(()), |report| model.reported(&own, &report))?;
        }
        Ok(())
    }
}

/// Enters the barrier. Until the faults are over, one call in three times out and retries immediately.
/// Half of its deadlines are within the members' `pace`, and thus near the opening.
async fn enter_with_retries(
    host: &Host,
    barrier: &DoubleBarrier,
    pace: u64,
) -> Result<Inside, Error> {
    let has_timeout = fastrand::u32(..3) == 0;
    while has_timeout && !host.is_over() {
        let longest = if fastrand::bool() { pace } else { 2_000 };
        let time = Duration::from_millis(fastrand::u64(1..longest));
        match barrier.enter_timeout(0, time).await {
            Err(Error::TimedOut { .. }) => {}
            entered => return entered,
        }
    }
    barrier.enter(0).await
}

/// The committed znodes of the barrier, and what its members have observed. Sets contain names.
#[derive(Default)]
struct Model {
    /// The session of each member.
    members: BTreeMap<String, SessionId>,
    /// The caller of each session, identified by the first session of its client.
    callers: BTreeMap<SessionId, SessionId>,
    /// The peak number of distinct callers since the barrier was closed.
    peak: usize,
    is_open: bool,
    /// The transaction that closed it last.
    closed_by: i64,
    /// The members whose `enter` has returned, and whose znode exists.
    inside: BTreeSet<String>,
    /// For each member, the others that were inside at the same time.
    peers: BTreeMap<String, BTreeSet<String>>,
    /// The members that have called `leave`, and those for which it has succeeded.
    leaving: BTreeSet<String>,
    left: BTreeSet<String>,
    /// The first report that listed each member.
    reports: BTreeMap<String, Departures>,
}

impl Model {
    /// Records the caller of the client's current session.
    fn identify(&mut self, client: &Client) {
        if let Some(session) = client.session().map(|session| session.id()) {
            let first = client.attachment::<OnceLock<SessionId>>();
            self.callers.insert(session, *first.get_or_init(|| session));
        }
    }

    fn distinct_callers(&self) -> usize {
        let sessions = self.members.values();
        let callers: BTreeSet<_> = sessions
            .map(|it| self.callers.get(it).unwrap_or(it))
            .collect();
        callers.len()
    }

    fn add(&mut self, path: &str, session: SessionId, needed: usize) -> Checked {
        match child_name(path) {
            Some("ready") if self.peak < needed => {
                return broken(
                    "early",
                    format!("opened with {} of {needed} callers", self.peak),
                );
            }
            Some("ready") => self.is_open = true,
            Some(name) => {
                self.members.insert(name.to_owned(), session);
                // Any member could now count the caller twice, or admit it because of its former znode.
                if self.distinct_callers() < self.members.len() {
                    return broken(
                        "doubled",
                        format!("the caller of {name} is a member already"),
                    );
                }
                self.peak = self.peak.max(self.distinct_callers());
            }
            None => {}
        }
        Ok(())
    }

    fn remove(&mut self, path: &str, zxid: i64) {
        match child_name(path) {
            Some("ready") => {
                (self.is_open, self.closed_by, self.peak) = (false, zxid, self.distinct_callers());
            }
            Some(name) => {
                self.members.remove(name);
                self.inside.remove(name);
            }
            None => {}
        }
    }

    fn entered(&mut self, inside: &Inside) -> Checked {
        let own = path::name(inside.node());
        if !self.is_open && self.closed_by < inside.fencing_token().get() {
            return broken("early", format!("{own} entered a closed barrier"));
        }
        if self.members.contains_key(own) {
            for peer in &self.inside {
                self.peers
                    .entry(peer.clone())
                    .or_default()
                    .insert(own.to_owned());
            }
            self.peers.insert(own.to_owned(), self.inside.clone());
            self.inside.insert(own.to_owned());
        }
        Ok(())
    }

    fn left(&mut self, own: &str) -> Checked {
        self.left.insert(own.to_owned());
        if let Some(peer) = self.peers_of(own).find(|peer| self.inside.contains(*peer)) {
            return broken("early", format!("{own} left while {peer} is inside"));
        }
        match self.reports.get(own) {
            Some(report) if report.lost.iter().any(|name| name == own) => {
                broken("report", format!("{own} left, but was reported as lost"))
            }
            _ => Ok(()),
        }
    }

    fn reported(&mut self, own: &String, report: &Departures) -> Checked {
        let wrong = |problem| {
            broken(
                "report",
                format!("the report of {own} {problem}: {report:?}"),
            )
        };
        let listed: BTreeSet<_> = report.finished.iter().chain(&report.lost).collect();
        if !self
            .peers_of(own)
            .chain([own])
            .all(|name| listed.contains(name))
        {
            return wrong("omits a member");
        }
        if listed.iter().any(|name| self.members.contains_key(*name)) {
            return wrong("lists a member that has not left");
        }
        if !report
            .finished
            .iter()
            .all(|name| self.leaving.contains(name))
            || report.lost.iter().any(|name| self.left.contains(name))
        {
            return wrong("has a member in the wrong list");
        }
        for name in listed {
            if self
                .reports
                .entry(name.clone())
                .or_insert_with(|| report.clone())
                != report
            {
                return wrong("differs from an earlier one");
            }
        }
        Ok(())
    }

    fn peers_of(&self, own: &str) -> impl Iterator<Item = &String> {
        self.peers.get(own).into_iter().flatten()
    }
}

fn child_name(path: &str) -> Option<&str> {
    path.strip_prefix(PATH)?.strip_prefix('/')
}

/// Returns whether the transaction that creates the znode at `path` also deletes it.
fn is_transient(entry: &TxnEntry<'_>, path: &str) -> bool {
    let deletes = |part: &Txn<'_>| matches!(part, Txn::Delete(delete) if delete.path == path);
    parts(entry).iter().any(deletes)
}
