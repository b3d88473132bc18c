//! Ensemble membership, quorum rules (spec: election, section 8), and reconfiguration.

mod configuration;
mod link;
mod members;
mod roster;
mod rules;
mod server_id;

pub use configuration::{Membership, Origin};
pub use link::Link;
pub use members::{
    Ensemble, HostPort, Member, Members, PeerAddress, PeerType, bracketed, is_own_everywhere,
    is_wildcard,
};
pub use roster::Roster;
pub use rules::MembershipRules;
pub use server_id::ServerId;
