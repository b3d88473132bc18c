//! The generator of session ids.

use std::sync::atomic::{AtomicI64, Ordering};

use quorate_proto::SessionId;

use crate::membership::ServerId;

/// Generates session ids, whose top byte is the server id.
#[derive(Debug)]
pub struct SessionIds(Source);

#[derive(Debug)]
enum Source {
    /// The start time is in the middle, and a counter in the low bits.
    Counter {
        next: AtomicI64,
        /// The difference between consecutive ids.
        step: i64,
    },
    /// The other bits are random.
    Random(ServerId),
}

impl SessionIds {
    /// The largest server id that [`SessionIds::for_replica`] keeps apart from all others.
    pub(crate) const LAST_REPLICA: ServerId = ServerId(0xffff);

    /// Creates a generator for `server_id`. `millis` must come from a clock that does not go
    /// backwards between restarts.
    pub fn new(server_id: ServerId, millis: u64) -> Self {
        Self::starting_at(first_id(server_id, millis), 1)
    }

    /// Creates a generator for a replica, whose id may exceed one byte. The lowest byte of each
    /// session id is the second byte of `server_id` (spec: replicas, section 5).
    pub(crate) fn for_replica(server_id: ServerId, millis: u64) -> Self {
        let second_byte = (server_id.0 >> 8) & 0xff;
        Self::starting_at(first_id(server_id, millis) | second_byte, 1 << 8)
    }

    /// Creates a generator whose ids cannot be guessed. A client resumes a session before it logs
    /// in, and the password follows from the id, so only a secret id keeps strangers out.
    pub(crate) fn secret(server_id: ServerId) -> Self {
        SessionIds(Source::Random(server_id))
    }

    fn starting_at(first: i64, step: i64) -> Self {
        // As an `ephemeralOwner`, this value marks a container.
        let first = if first == i64::MIN {
            first + step
        } else {
            first
        };
        let next = AtomicI64::new(first);
        SessionIds(Source::Counter { next, step })
    }

    /// Returns a new, unique session id.
    pub fn next(&self) -> SessionId {
        SessionId(match &self.0 {
            Source::Counter { next, step } => next.fetch_add(*step, Ordering::Relaxed),
            Source::Random(server_id) => {
                #[expect(
                    clippy::expect_used,
                    reason = "no secured server can work without them"
                )]
                let random = getrandom::u64().expect("the system provides random numbers");
                // Bit 55 excludes 0, and the owners that mark containers and TTL znodes.
                (server_id.0 << 56) | (1 << 55) | (random >> 9).cast_signed()
            }
        })
    }
}

fn first_id(server_id: ServerId, millis: u64) -> i64 {
    ((millis << 24) >> 8).cast_signed() | (server_id.0 << 56)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::tree::Owner;

    #[test]
    fn replicas_that_start_together_share_no_session_id() {
        let mut seen = BTreeSet::from([SessionId(i64::MIN)]);
        for server in (0x80..=SessionIds::LAST_REPLICA.0).step_by(0x80) {
            let ids = SessionIds::for_replica(ServerId(server), 0);
            for _ in 0..300 {
                assert!(seen.insert(ids.next()), "server {server}");
            }
        }
    }

    #[test]
    fn secret_ids_are_never_stored_as_another_kind_of_owner() {
        let ids = SessionIds::secret(ServerId(0xff));
        // Without bit 55, one in 65,536 would mark a TTL znode.
        for id in std::iter::repeat_with(|| ids.next()).take(500_000) {
            assert_eq!(Owner::from_stored(id.0), Owner::Session(id));
        }
    }

    #[test]
    fn session_ids_contain_server_id_and_start_time() {
        let ids = SessionIds::new(ServerId(1), 0x20_5f93);
        assert_eq!(ids.next(), SessionId(0x0100_0020_5f93_0000));
        assert_eq!(ids.next(), SessionId(0x0100_0020_5f93_0001));
        assert_ne!(
            SessionIds::new(ServerId(0x80), 0).next().0.cast_unsigned(),
            1 << 63
        );
    }
}
