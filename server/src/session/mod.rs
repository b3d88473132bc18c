//! Session ids, passwords and expiry (spec: client protocol, section 2.1; server semantics, section
//! 2).
//!
//! Transactions create and close a session. In between, its state is spread over several servers:
//!
//! | State | Location |
//! |---|---|
//! | Existence, and the timeout, which never changes | `Tree::sessions`, replicated to all servers |
//! | Creation or closure proposed but not committed | `txn::Preparer`, on the leader |
//! | Expiry deadline and owning server | `Sessions::global`, on the leader |
//! | Activity not yet reported to the leader | `Sessions::global`, on a learner |
//! | Local sessions | `Sessions::local` |
//! | The session's connection on this server | `pipeline::Connections`, indexed by session |
//! | The session that a connection requested and was granted | `pipeline::Connection` |
//! | Handshakes that wait for revalidation by the leader | `pipeline::RequestQueue` |
//! | Requests that wait for a commit | `pipeline::CommitQueue` |
//!
//! `pipeline::sessions` implements the session lifecycle, and `pipeline::expiry` its timeouts.

mod ids;
mod sessions;
mod tracker;

use quorate_proto::SessionId;

pub use ids::SessionIds;
pub(crate) use sessions::Sessions;
pub use tracker::{Session, Tracker};

/// The length of a session password in bytes.
pub const PASSWORD_BYTES: usize = 16;

/// Returns the [password](SessionId::password) of a session.
pub fn password(session: SessionId) -> [u8; PASSWORD_BYTES] {
    session.password()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn session_passwords_match_zookeeper() {
        let expected = 0xaf22_9ad6_1030_b362_a5a2_3ada_d9c6_d534_u128.to_be_bytes();
        assert_eq!(password(SessionId(0x0100_0020_5f93_0000)), expected);
        assert_eq!(
            password(SessionId(0x0700_0020_5f93_0000)),
            expected,
            "the server is not covered"
        );
    }
}
