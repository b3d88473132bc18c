//! Elections, with every way to campaign and observe: there is at most one leader at a time, and no
//! observer sees an older leader after a newer one.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use futures::StreamExt as _;
use quorate_proto::TxnEntry;
use quorate_recipes::{Client, Contender, Election, Error, Guard, Layout, Leadership};
use quorate_simulation::Checked;
use quorate_simulation::faults::Rejection;
use quorate_simulation::world::{Host, broken};
use tokio::time::timeout;

use super::calls::{Period, maybe_cancel};
use super::grants::{Grants, WORK};
use super::lock_requests::Contention;
use super::short_timeouts::after_short_timeouts;
use super::{
    Bypass, Fail, LOOK, Main, Recipe, Round, Scenario, Through, any_layout, check_open, is_tired,
    participants, rounds,
};

pub(super) const LEADERSHIP: Recipe = Recipe {
    name: "leadership",
    bypasses: &["ignores-loss", "looks-anywhere", "looks-once"],
    make: |bypass| {
        Rc::new(Elections {
            bypass,
            candidates: participants(1..=5),
            contention: Contention::default(),
            layout: any_layout(),
            like_selector: fastrand::bool(),
            grants: Grants::of(1),
            next: Cell::default(),
            through: Through::default(),
        })
    },
};

const PATH: &str = "/election";

struct Elections {
    bypass: Bypass,
    /// The number of candidates. The other processes observe.
    candidates: usize,
    contention: Contention,
    layout: Layout,
    like_selector: bool,
    grants: Grants,
    /// The next value to proclaim.
    next: Cell<u32>,
    /// Candidates that have finished.
    through: Through,
}

impl Scenario for Elections {
    fn slots(&self) -> usize {
        self.candidates + 2
    }

    fn rejections(&self) -> &[Rejection] {
        Rejection::ALL
    }

    fn main(self: Rc<Self>, host: Host) -> Main {
        if host.process.slot < self.candidates {
            self.through.count(rounds(&self, host, 200, Self::stand))
        } else {
            rounds(&self, host, 200, Self::observe)
        }
    }

    fn committed(&self, entry: &TxnEntry<'_>) -> Checked {
        self.contention.committed(entry);
        self.grants.committed(entry)
    }
}

impl Elections {
    fn election(&self, client: &Client) -> Election {
        let election = Election::new(client, PATH).layout(self.layout).data("0");
        if self.like_selector {
            election.like_selector()
        } else {
            election
        }
    }

    /// Campaigns and leads, through one of the available APIs.
    async fn stand(&self, host: &Host, client: &Client) -> Round {
        host.prepare(client, WORK).await?;
        loop {
            let term = maybe_cancel(host, "campaign", self.serve_a_term(host, client)).await;
            if term.is_some() || fastrand::bool() {
                return term.unwrap_or(Ok(()));
            }
        }
    }

    async fn serve_a_term(&self, host: &Host, client: &Client) -> Round {
        let election = self.election(client);
        match fastrand::u32(..4) {
            0 => {
                let timed = |time| election.campaign_timeout(time);
                let leadership = after_short_timeouts(host, timed, election.campaign()).await?;
                self.govern(host, &leadership).await?;
                Ok(leadership.release().await?)
            }
            1 => loop {
                let time = Duration::from_millis([0, 500][fastrand::usize(..2)]);
                let campaign = async { election.campaign_timeout(time).await.map(Some) };
                match self.contention.check(host, client, campaign).await? {
                    Some(leadership) => break self.govern(host, &leadership).await,
                    None => host.work(200).await,
                }
            },
            2 => {
                let led = election.lead(async |leadership| self.govern(host, &leadership).await);
                led.await?
            }
            _ => self.stand_by(host, client, &election).await,
        }
    }

    /// Campaigns continuously in the background.
    async fn stand_by(&self, host: &Host, client: &Client, election: &Election) -> Round {
        let period = Period::begin(host, client);
        let mut candidacy = election.stand();
        let leadership = loop {
            let leadership = candidacy.leading().await?;
            match self.govern(host, &leadership).await {
                Err(Fail::Error(Error::Lost { .. })) if !period.is_calm() => {}
                governed => break governed.map(|()| leadership)?,
            }
        };
        if let Some(current) = candidacy.leadership() {
            self.grants.still_held(host, current.node())?;
        }
        if fastrand::bool() {
            candidacy.resign().await?;
            if !leadership.state().is_lost() {
                broken::<()>("status", format!("{host:?} leads after resigning"))?;
            }
        }
        Ok(())
    }

    async fn govern(&self, host: &Host, leadership: &Leadership) -> Round {
        let guard: &Guard = leadership;
        let token = guard.fencing_token().get();
        self.grants.granted(host, guard.node(), token, true)?;
        for _ in 0..fastrand::u32(1..4) {
            host.work(1_000).await;
            let lost = guard.state().is_lost();
            if !lost {
                self.grants.still_held(host, guard.node())?;
            }
            if !lost || self.bypass == Some("ignores-loss") {
                self.grants.write_outside(host, token)?;
            }
            let fenced = guard.transaction();
            self.grants.write_inside(fenced, WORK, token).await?;
            self.next.set(self.next.get() + 1);
            let word = self.next.get().to_string();
            leadership.proclaim(&word).await?;
        }
        Ok(())
    }

    /// Observes the leaders until none is left.
    async fn observe(&self, host: &Host, client: &Client) -> Round {
        if self.bypass == Some("looks-anywhere") && !host.is_over() {
            return self.look_anywhere(host).await;
        }
        let election = self.election(client);
        let mut leaders = election.observe();
        let mut sight = Sight::default();
        let mut leader = None;
        loop {
            if self.bypass == Some("looks-once") && leader.is_some() {
                host.work(200).await;
            } else if let Ok(next) = timeout(LOOK, leaders.next()).await {
                let next =
                    next.map_or_else(|| broken("stream", "it ends without an error"), Ok)??;
                sight.catches(next.as_ref())?;
                leader = Some(next);
                continue;
            }
            let is_settled = host.is_over() && self.through.get() == self.candidates;
            if (is_settled && leader == Some(None)) || is_tired(host) {
                return Ok(());
            }
            self.ask(&election).await?;
            check_open(client)?;
        }
    }

    /// Queries the leader, which must not be older than any leader already known.
    async fn ask(&self, election: &Election) -> Round {
        let newest = self.grants.newest();
        let candidates = election.candidates().await?;
        if !candidates.is_sorted_by_key(|candidate| candidate.token) {
            return Ok(broken("order", format!("candidates: {candidates:?}"))?);
        }
        let first = candidates.first().map(|candidate| candidate.token.get());
        if let Some(token) = first.filter(|token| Some(*token) < newest) {
            let what = format!("{token:x} leads after {newest:x?}");
            return Ok(broken("order", what)?);
        }
        Ok(())
    }

    /// Observes with a series of sessions.
    async fn look_anywhere(&self, host: &Host) -> Round {
        let mut sight = Sight::default();
        let others = [host.client(), host.client(), host.client()];
        for other in others.iter().cycle() {
            let mut leaders = self.election(other).observe();
            if let Ok(Some(Ok(leader))) = timeout(LOOK, leaders.next()).await {
                sight.catches(leader.as_ref())?;
            }
            if host.is_over() {
                break;
            }
        }
        Ok(())
    }
}

/// An observer's latest observation: a leader and its proclaimed value.
#[derive(Debug, Default)]
struct Sight(Option<(i64, u32)>);

impl Sight {
    fn catches(&mut self, leader: Option<&Contender>) -> Checked {
        let Some(leader) = leader else { return Ok(()) };
        let text = std::str::from_utf8(&leader.data).unwrap_or_default();
        let now = Some((leader.token.get(), text.parse().unwrap_or(0)));
        if now < self.0 {
            let what = format!("leader and its word {now:x?} after {:x?}", self.0);
            return broken("order", what);
        }
        self.0 = now;
        Ok(())
    }
}
