//! The order in which servers are tried, and rebalancing when the list changes (spec: client
//! behaviour, section 2.1).
//!
//! These are pure functions, which take random numbers as arguments.

use std::collections::VecDeque;

use crate::connect_string::Server;

/// The server list of a client, with its position in the round-robin order.
#[derive(Debug)]
pub(crate) struct HostProvider {
    list: Vec<Server>,
    /// The index of the last server tried; `None` before the first.
    last: Option<usize>,
    moving: Option<Move>,
}

/// A move to another server, which rebalances clients after the list has changed.
#[derive(Debug)]
struct Move {
    /// Indices of untried servers that were not in the old list.
    new: VecDeque<usize>,
    /// Indices of untried servers that were in the old list.
    old: VecDeque<usize>,
    /// The probability of trying a new server before an old one.
    prefers_new: f64,
}

impl HostProvider {
    /// Creates a provider that tries the servers in the given order. `list` must not be empty.
    pub(crate) fn new(list: Vec<Server>) -> Self {
        HostProvider {
            list,
            last: None,
            moving: None,
        }
    }

    pub(crate) fn list(&self) -> &[Server] {
        &self.list
    }

    pub(crate) fn is_untried(&self) -> bool {
        self.last.is_none()
    }

    /// Returns the server to try next. `chance` is a random number from `0.0..1.0`.
    pub(crate) fn next(&mut self, chance: f64) -> Server {
        let next = self
            .moving
            .as_mut()
            .and_then(|moving| moving.next(chance))
            .unwrap_or_else(|| {
                self.moving = None;
                self.following()
            });
        self.last = Some(next);
        self.list[next].clone()
    }

    /// Returns the servers in the order in which they will be tried.
    pub(crate) fn rotation(&self) -> Vec<Server> {
        let mut list = self.list.clone();
        list.rotate_left(self.following());
        list
    }

    /// Adds the last server tried to `list` if it is missing there.
    pub(crate) fn add_current(&self, list: &mut Vec<Server>) {
        let current = self.last.map(|last| &self.list[last]);
        list.extend(current.filter(|current| !list.contains(current)).cloned());
    }

    fn following(&self) -> usize {
        self.last.map_or(0, |last| (last + 1) % self.list.len())
    }

    /// Records that the last server tried has accepted the session.
    pub(crate) fn on_connected(&mut self) {
        self.moving = None;
    }

    /// Makes `server` the next one, if it is still in the list.
    pub(crate) fn prefer(&mut self, server: &Server) {
        if let Some(position) = self.list.iter().position(|other| other == server) {
            let new = VecDeque::from([position]);
            self.moving = Some(Move {
                new,
                old: VecDeque::new(),
                prefers_new: 1.0,
            });
        }
    }

    /// Replaces the server list; `list` must not be empty. `current_index` is the position of the
    /// connected server in it, if it is listed under another name.
    ///
    /// Returns whether the client must move to another server. Clients that were balanced across
    /// the old list end up balanced across the new one.
    pub(crate) fn update(
        &mut self,
        list: Vec<Server>,
        current_index: Option<usize>,
        chance: f64,
    ) -> bool {
        let before = std::mem::replace(&mut self.list, list);
        let Some(last) = self.last else {
            return false;
        };
        let current = &before[last];
        let current_index = self
            .list
            .iter()
            .position(|server| server == current)
            .or(current_index);
        let is_old = |at: &usize| Some(*at) == current_index || before.contains(&self.list[*at]);
        let (old, new): (VecDeque<_>, VecDeque<_>) = (0..self.list.len()).partition(is_old);
        let prefers_new = preference(
            before.len(),
            old.len(),
            new.len(),
            current_index.is_some(),
            chance,
        );
        self.last = current_index.or(Some(last % self.list.len()));
        self.moving = prefers_new.map(|prefers_new| Move {
            new,
            old,
            prefers_new,
        });
        self.moving.is_some()
    }
}

impl Move {
    fn next(&mut self, chance: f64) -> Option<usize> {
        let (first, second) = if chance < self.prefers_new {
            (&mut self.new, &mut self.old)
        } else {
            (&mut self.old, &mut self.new)
        };
        first.pop_front().or_else(|| second.pop_front())
    }
}

/// Returns the probability that a moving client picks a new server over an old one, or `None` if
/// the client stays. The previous list had `before` servers, of which `old` remain; `new` were
/// added.
fn preference(before: usize, old: usize, new: usize, has_mine: bool, chance: f64) -> Option<f64> {
    let o = before as f64;
    let m = (old + new) as f64;
    match (m > o, has_mine) {
        // Just enough clients move to give each new server its share.
        (true, true) => (chance < 1.0 - o / m).then_some(1.0),
        (true, false) => Some(1.0),
        (false, true) => None,
        // The remaining servers keep their clients, so they must receive fewer of those that move.
        (false, false) => {
            let gone = o - old as f64;
            let to_old = old as f64 * (o - m) / (m * gone.max(1.0));
            Some(1.0 - to_old)
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use proptest::prelude::*;

    use super::*;

    fn list(ports: impl IntoIterator<Item = u16>) -> Vec<Server> {
        let server = |port| Server {
            host: "h".into(),
            port,
        };
        ports.into_iter().map(server).collect()
    }

    /// Moves clients that are balanced over `before` to `after`; returns the number of clients per
    /// server, and how many have moved.
    fn spread(before: &[u16], after: &[u16], clients: usize) -> (HashMap<u16, usize>, usize) {
        let mut chance = fastrand::Rng::with_seed(7);
        let mut load = HashMap::new();
        let mut moved = 0;
        for client in 0..clients {
            let mut first = list(before.iter().copied());
            first.rotate_left(client % before.len());
            let mut servers = HostProvider::new(first);
            let mut at = servers.next(chance.f64());
            servers.on_connected();
            let mut second = list(after.iter().copied());
            chance.shuffle(&mut second);
            if servers.update(second, None, chance.f64()) {
                at = servers.next(chance.f64());
                moved += 1;
            }
            *load.entry(at.port).or_default() += 1;
        }
        (load, moved)
    }

    #[test]
    fn update_rebalances_clients_with_minimal_moves() {
        const CLIENTS: usize = 30_000;
        for (before, after, share) in [
            (vec![1, 2, 3], vec![1, 2, 3, 4, 5], 0.4),
            (vec![1, 2, 3, 4, 5], vec![1, 2, 3], 0.4),
            (vec![1, 2, 3], vec![1, 2, 4], 1.0 / 3.0),
            (vec![1, 2, 3], vec![4, 5, 6], 1.0),
            (vec![1, 2, 3, 4, 5], vec![1, 2, 6, 7], 0.6),
            (vec![1, 2, 3], vec![2, 4, 5, 6], 0.75),
            (vec![1], vec![1, 2], 0.5),
            (vec![1, 2, 3], vec![3, 2, 1], 0.0),
        ] {
            let (load, moved) = spread(&before, &after, CLIENTS);
            let moved = moved as f64 / CLIENTS as f64;
            let label = format!("{before:?} to {after:?}: {load:?}, {moved} moved");
            assert!((moved - share).abs() < 0.02, "{label}");
            for port in &after {
                let part = load.get(port).copied().unwrap_or(0) as f64 / CLIENTS as f64;
                let fair = 1.0 / after.len() as f64;
                assert!((part - fair).abs() < 0.02, "{label}");
            }
        }
    }

    #[test]
    fn update_recognizes_the_current_server_under_another_name() {
        let mut servers = HostProvider::new(list([1]));
        servers.next(0.0);
        assert!(!servers.update(list([7]), Some(0), 0.0));
        assert_eq!(servers.next(0.0).port, 7);
    }

    #[test]
    fn add_current_appends_a_missing_server_once() {
        let mut servers = HostProvider::new(list([1, 2]));
        let mut other = list([3]);
        servers.add_current(&mut other);
        assert_eq!(other, list([3]));
        servers.next(0.0);
        for _ in 0..2 {
            servers.add_current(&mut other);
            assert_eq!(other, list([3, 1]));
        }
        assert!(!servers.update(other, None, 1.0 - f64::EPSILON));
    }

    #[test]
    fn update_before_the_first_attempt_causes_no_move() {
        let mut servers = HostProvider::new(list([1]));
        assert!(!servers.update(list([2, 3]), None, 0.0));
        assert!(servers.is_untried());
        assert_eq!(servers.next(0.0).port, 2);
    }

    #[test]
    fn preferred_server_is_tried_next_and_the_rotation_continues_after_it() {
        let mut servers = HostProvider::new(list([1, 2, 3]));
        servers.next(0.5);
        servers.prefer(&list([3])[0]);
        servers.prefer(&list([9])[0]);
        assert_eq!(servers.next(0.5).port, 3);
        assert_eq!(servers.next(0.5).port, 1);
        assert_eq!(servers.rotation(), list([2, 3, 1]));
    }

    proptest! {
        /// However the list changes, every server of the new one is tried soon.
        #[test]
        fn rotation_reaches_every_server_after_an_update(
            before in 1u16..8,
            after in prop::collection::hash_set(0u16..12, 1..8),
            tried in 0usize..10,
            chances in prop::collection::vec(0.0f64..1.0, 30),
        ) {
            let mut chances = chances.into_iter().cycle();
            let mut servers = HostProvider::new(list(0..before));
            for _ in 0..tried {
                servers.next(0.5);
            }
            let all = list(after);
            servers.update(all.clone(), None, chances.next().unwrap());
            let mut left = all.clone();
            for _ in 0..2 * all.len() {
                let next = servers.next(chances.next().unwrap());
                left.retain(|server| *server != next);
            }
            prop_assert_eq!(left, vec![]);
        }
    }
}
