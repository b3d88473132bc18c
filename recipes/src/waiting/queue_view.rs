//! What a listing shows about a wait queue. An abridged listing leads to the same decisions as the
//! full one (spec: extensions, section 8.2).

use crate::error::Error;
use crate::internal::paths::join;
use crate::layout::{Child, Naming, Sequence};

/// The contenders in a listing, in no particular order.
#[derive(Debug)]
pub(super) struct QueueView<'a>(Vec<Entry<'a>>);

#[derive(Debug)]
struct Entry<'a> {
    name: &'a str,
    sequence: Sequence,
    is_conflicting: bool,
}

/// A contender's [distance](Sequence::distance_from) from a waiter, and its name.
pub(super) type Neighbour<'a> = (i32, &'a str);

/// The contenders that a waiter may have to wait for.
#[derive(Debug, Default)]
pub(super) struct Conflicts<'a> {
    /// Those with an earlier number.
    pub(super) ahead: Vec<Neighbour<'a>>,
    /// Those whose number does not show whether they are older than the waiter.
    pub(super) undecided: Vec<Neighbour<'a>>,
}

impl<'a> QueueView<'a> {
    /// Finds the contenders among the children of `path`. Fails if a child is foreign.
    pub(super) fn new(
        path: &str,
        naming: Naming,
        names: impl ExactSizeIterator<Item = &'a str>,
    ) -> Result<Self, Error> {
        let mut entries = Vec::with_capacity(names.len());
        for name in names {
            let (sequence, is_conflicting) = match naming.read(name) {
                Child::Conflicting(sequence) => (sequence, true),
                Child::Compatible(sequence) => (sequence, false),
                Child::Unrelated => continue,
                Child::Foreign => {
                    let path = join(path, name);
                    return Err(Error::ForeignChild { path });
                }
            };
            entries.push(Entry {
                name,
                sequence,
                is_conflicting,
            });
        }
        Ok(QueueView(entries))
    }

    pub(super) fn names(&self) -> impl Iterator<Item = &'a str> {
        self.0.iter().map(|entry| entry.name)
    }

    /// Returns whether a new contender would be first.
    pub(super) fn is_free(&self) -> bool {
        !self.0.iter().any(|entry| entry.is_conflicting)
    }

    /// Returns the conflicts of the waiter with this name and number; `None` if it is not listed.
    pub(super) fn conflicts_of(&self, name: &str, own: Sequence) -> Option<Conflicts<'a>> {
        let mut conflicts = Conflicts::default();
        let mut is_listed = false;
        for entry in &self.0 {
            let distance = entry.sequence.distance_from(own);
            let is_ambiguous = own.is_ambiguous() && entry.sequence.is_ambiguous();
            match distance {
                0 if entry.name == name => is_listed = true,
                _ if !entry.is_conflicting => {}
                ..0 => conflicts.ahead.push((distance, entry.name)),
                1.. if !is_ambiguous => {}
                _ => conflicts.undecided.push((distance, entry.name)),
            }
        }
        is_listed.then_some(conflicts)
    }

    /// Returns the first `count` contenders in order; `None` if the numbers do not show the order.
    pub(super) fn foremost(&self, count: usize) -> Option<Vec<&'a str>> {
        if self.0.iter().any(|entry| entry.sequence.is_ambiguous()) {
            return None;
        }
        let Some(any) = self.0.first() else {
            return Some(Vec::new());
        };
        let place = |entry: &Entry<'a>| (entry.sequence.distance_from(any.sequence), entry.name);
        let mut places: Vec<_> = self.0.iter().map(place).collect();
        if count < places.len() {
            places.select_nth_unstable(count);
            places.truncate(count);
        }
        places.sort_unstable();
        Some(places.into_iter().map(|(_, name)| name).collect())
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use fastrand::Rng;
    use quorate_proto::abridgement::ChildIndex;
    use uuid::Uuid;

    use super::*;
    use crate::layout::{Layout, abridgement};

    const SEEDS: Range<u64> = 0..3000;

    /// The children of a path, one of which belongs to a waiter unless it was deleted.
    struct Queue {
        names: Vec<String>,
        naming: Naming,
        /// The stems of the waiter, and of the others that share its listing.
        stems: Vec<String>,
        own: (String, Sequence),
        count: usize,
    }

    /// Everything that the recipes conclude from a listing.
    #[derive(Debug, PartialEq, Eq)]
    struct Decision<'a> {
        is_free: bool,
        foremost: Option<Vec<&'a str>>,
        is_listed: bool,
        first: Option<Neighbour<'a>>,
        nearest: Option<Neighbour<'a>>,
        /// The number of contenders ahead, as far as a waiter relies on it.
        ahead: usize,
        undecided: Vec<Neighbour<'a>>,
    }

    fn draw_roles(rng: &mut Rng) -> [Naming; 2] {
        let layout = rng.choice([Layout::Curator, Layout::Kazoo]).unwrap();
        let recipes = [
            [layout.lock(); 2],
            [layout.candidate(); 2],
            [layout.reader(), layout.writer()],
        ];
        rng.choice(recipes).unwrap()
    }

    impl Queue {
        fn draw(seed: u64) -> Queue {
            let rng = &mut Rng::with_seed(seed);
            let roles = draw_roles(rng);
            let mut counter = rng
                .choice([0, 0, 0, 999_999_990, i32::MAX - 30, -30])
                .unwrap();
            let wraps = rng.bool();
            let mut contenders = Vec::new();
            for _ in 0..rng.usize(1..40) {
                let roles = if rng.u8(..) == 0 {
                    draw_roles(rng)
                } else {
                    roles
                };
                let naming = rng.choice(roles).unwrap();
                let stem = naming.prefix(Uuid::from_u128(rng.u128(..)));
                contenders.push((naming, stem, format!("{counter:010}")));
                // A downgrade repeats a number.
                let step = if rng.u8(..40) == 0 { 0 } else { rng.i32(1..3) };
                counter = if wraps {
                    counter.wrapping_add(step)
                } else {
                    counter.saturating_add(step)
                };
            }
            rng.shuffle(&mut contenders);
            let mut names: Vec<_> = contenders
                .iter()
                .map(|(_, stem, n)| format!("{stem}{n}"))
                .collect();
            let own = (names[0].clone(), Sequence::parse(&contenders[0].2).unwrap());
            match rng.u8(..20) {
                0 => drop(names.remove(0)),
                1 => names.push("notes".into()),
                2 => names.push("queue-0000000007".into()),
                _ => {}
            }
            let sharing = contenders.iter().take(rng.usize(1..4));
            Queue {
                names,
                naming: contenders[0].0,
                stems: sharing.map(|(_, stem, _)| stem.clone()).collect(),
                own,
                count: rng.usize(1..4),
            }
        }

        fn full(&self) -> Vec<&str> {
            self.names.iter().map(String::as_str).collect()
        }

        fn abridged(&self) -> Vec<&str> {
            let wanted = abridgement(self.stems.iter().map(String::as_str).collect(), self.count);
            let children = self
                .names
                .iter()
                .map(|name| (name.as_str(), name.as_bytes()));
            let selected = ChildIndex::new(&wanted.kinds, children).select(&wanted);
            selected.unwrap_or_else(|| self.full())
        }

        /// Returns `None` if the listing has a foreign name.
        fn decide<'a>(&self, names: Vec<&'a str>) -> Option<Decision<'a>> {
            let view = QueueView::new("/", self.naming, names.into_iter()).ok()?;
            let conflicts = view.conflicts_of(&self.own.0, self.own.1);
            let is_listed = conflicts.is_some();
            let Conflicts {
                ahead,
                mut undecided,
            } = conflicts.unwrap_or_default();
            undecided.sort_unstable();
            Some(Decision {
                is_free: view.is_free(),
                foremost: view.foremost(self.count),
                is_listed,
                first: ahead.iter().min().copied(),
                nearest: ahead.iter().max().copied(),
                ahead: ahead.len().min(self.count + 1),
                undecided,
            })
        }
    }

    #[test]
    fn abridged_listing_gives_the_same_decision_as_the_full_one() {
        let mut shortened = 0;
        for seed in SEEDS {
            let queue = Queue::draw(seed);
            let abridged = queue.abridged();
            shortened += u64::from(abridged.len() < queue.names.len());
            assert_eq!(
                queue.decide(abridged),
                queue.decide(queue.full()),
                "seed {seed}"
            );
        }
        assert!(shortened > SEEDS.end / 4, "{shortened}");
    }

    #[test]
    fn planted_omissions_change_a_decision() {
        let foreign: fn(&Queue, &str) -> bool = |_, name| name == "notes";
        let first = |_: &Queue, name: &str| name.ends_with("0000000000");
        let downgraded = |queue: &Queue, name: &str| {
            name != queue.own.0 && name.ends_with(&queue.own.1.to_string())
        };
        let predecessor = |queue: &Queue, name: &str| {
            let sequence = queue.naming.sequence(name);
            sequence.is_some_and(|it| it.distance_from(queue.own.1) == -1)
        };
        for (index, is_omitted) in [foreign, first, downgraded, predecessor]
            .into_iter()
            .enumerate()
        {
            let is_found = SEEDS.map(Queue::draw).any(|queue| {
                let mut names = queue.abridged();
                let is_abridged = names.len() < queue.names.len();
                names.retain(|name| !is_omitted(&queue, name));
                is_abridged && queue.decide(names) != queue.decide(queue.full())
            });
            assert!(is_found, "omission {index}");
        }
    }
}
