//! Explores every interleaving of votes and finalize timers in one election among three voters.
//!
//! Each direction of a connection holds one vote in flight, and one queued vote that a newer one
//! replaces, as on the election port. A lost vote is one that is never delivered, so safety is
//! checked in every state.

use foldhash::{HashMap, HashSet};

use super::data_loss::{LAGGING, NEWEST, restarted};
use super::*;

const ORDERS: [[usize; 3]; 6] = [
    [0, 1, 2],
    [0, 2, 1],
    [1, 0, 2],
    [1, 2, 0],
    [2, 0, 1],
    [2, 1, 0],
];
/// Resends repeat the current vote, and would make the state space infinite.
const NEVER: Millis = 1 << 40;

/// The index of a member's state, or of a vote, in the [`Explorer`].
type Id = u16;

#[derive(Clone, Copy, Default, PartialEq, Eq, Hash)]
struct World {
    members: [Id; 3],
    /// The undelivered votes by sender and receiver, oldest first; 0 is none.
    links: [[[Id; 2]; 3]; 3],
}

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Event {
    Vote { from: usize, vote: Id },
    Timer,
}

#[derive(Debug, Clone)]
struct Member {
    election: Election,
    /// The leader whose epoch this member would count toward.
    supports: Option<ServerId>,
}

/// A member's next state, and the votes that it sends, with their receivers.
type Transition = (Id, Vec<(usize, Id)>);

/// Runs each distinct step of a member once.
#[derive(Default)]
struct Explorer {
    members: Vec<Member>,
    member_ids: HashMap<String, Id>,
    votes: Vec<Notification>,
    transitions: HashMap<(Id, Event), Transition>,
}

fn sid(index: usize) -> ServerId {
    ServerId(index as i64 + 1)
}

impl World {
    fn apply(mut self, at: usize, (state, sent): &Transition) -> World {
        self.members[at] = *state;
        for (to, vote) in sent {
            let link = &mut self.links[at][*to];
            link[usize::from(link[0] != 0)] = *vote;
        }
        self
    }
}

impl Explorer {
    fn start(&mut self, at: usize, candidacy: Candidacy) -> Transition {
        let settings = Settings {
            notification_interval: (NEVER, NEVER),
            ..settings(sid(at).0)
        };
        let mut election = Election::new(&settings, ensemble(3, &[]), None);
        let mut out = Vec::new();
        assert_eq!(election.start(0, candidacy, &mut out), None);
        self.intern(
            Member {
                election,
                supports: None,
            },
            out,
        )
    }

    fn intern(&mut self, member: Member, out: Vec<Output>) -> Transition {
        let next = Id::try_from(self.members.len()).unwrap();
        let state = *self.member_ids.entry(format!("{member:?}")).or_insert(next);
        if state == next {
            self.members.push(member);
        }
        let sent = out.into_iter().map(|output| {
            let Output::Notify { to, notification } = output else {
                panic!("unexpected election output {output:?}");
            };
            let known = self.votes.iter().position(|it| *it == notification);
            let index = known.unwrap_or_else(|| {
                self.votes.push(notification);
                self.votes.len() - 1
            });
            (to.0 as usize - 1, index as Id + 1)
        });
        (state, sent.collect())
    }

    fn run(&mut self, state: Id, event: Event) -> Transition {
        let mut member = self.members[usize::from(state)].clone();
        let (election, mut out) = (&mut member.election, Vec::new());
        let decision = match event {
            Event::Vote { from, vote } => {
                election.receive(0, sid(from), &self.votes[usize::from(vote) - 1], &mut out)
            }
            Event::Timer => election.wake(WAIT, &mut out),
        };
        if let Some(Decision::Elected {
            leader, abstained, ..
        }) = decision
        {
            member.supports = (!abstained).then_some(leader);
        }
        self.intern(member, out)
    }

    fn step(&mut self, world: World, at: usize, event: Event) -> World {
        let key = (world.members[at], event);
        if let Some(known) = self.transitions.get(&key) {
            return world.apply(at, known);
        }
        let transition = self.run(key.0, event);
        world.apply(at, self.transitions.entry(key).or_insert(transition))
    }

    fn successors(&mut self, world: World) -> Vec<World> {
        let mut successors = Vec::new();
        for at in 0..3 {
            if self.member(world, at).election.deadline() == Some(WAIT) {
                successors.push(self.step(world, at, Event::Timer));
            }
            for from in 0..3 {
                let [vote, queued] = world.links[from][at];
                if vote != 0 {
                    let mut rest = world;
                    rest.links[from][at] = [queued, 0];
                    successors.push(self.step(rest, at, Event::Vote { from, vote }));
                }
            }
        }
        successors
    }

    fn member(&self, world: World, at: usize) -> &Member {
        &self.members[usize::from(world.members[at])]
    }

    /// Returns the member that could begin an epoch.
    fn leader(&self, world: World) -> Option<usize> {
        (0..3).find(|leader| {
            let supports = |at: &usize| self.member(world, *at).supports == Some(sid(*leader));
            supports(leader) && (0..3).filter(supports).count() >= 2
        })
    }
}

/// Returns the sorted outcomes of all elections among these members, under every assignment of IDs:
/// the last zxid of the leader, or `None` for an election that stalls.
fn outcomes(members: [Candidacy; 3]) -> Vec<Option<i64>> {
    let mut outcomes = std::collections::BTreeSet::new();
    for order in ORDERS {
        let members = order.map(|index| members[index]);
        let mut explorer = Explorer::default();
        let first = (0..3).fold(World::default(), |world, at| {
            world.apply(at, &explorer.start(at, members[at]))
        });
        let (mut seen, mut open) = (HashSet::default(), vec![first]);
        while let Some(world) = open.pop() {
            if let Some(leader) = explorer.leader(world) {
                outcomes.insert(Some(members[leader].last_zxid.0));
                continue;
            }
            let successors = explorer.successors(world);
            if successors.is_empty() {
                outcomes.insert(None);
            }
            open.extend(successors.into_iter().filter(|next| seen.insert(*next)));
        }
    }
    outcomes.into_iter().collect()
}

#[test]
#[ignore = "slow"]
fn newest_history_always_wins_beside_an_empty_member() {
    // Without the wait after a restart, so that only the abstention protects the writes.
    let members = [having(NEWEST, 1), having(LAGGING, 1), having(0, 0)];
    assert_eq!(outcomes(members), [Some(NEWEST)]);
}

#[test]
#[ignore = "slow"]
fn older_copy_elects_no_lagging_member_while_it_waits() {
    let members = [
        having(NEWEST, 1),
        having(LAGGING, 1),
        restarted(LAGGING - 1, 1),
    ];
    // The lagging member may consider itself elected. The others then wait until it steps down.
    assert_eq!(outcomes(members), [None, Some(NEWEST)]);
}

/// Also shows that the search finds a loss where one is possible.
#[test]
#[ignore = "slow"]
fn initialize_lets_a_lagging_member_win() {
    let new = Candidacy {
        declared_new: true,
        ..having(0, 0)
    };
    assert!(outcomes([having(NEWEST, 1), having(LAGGING, 1), new]).contains(&Some(LAGGING)));
}
