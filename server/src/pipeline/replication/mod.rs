//! The interface to Zab, and the packets between a leader and its learners.

pub(super) mod leader_packets;
pub(super) mod learner_packets;
pub(super) mod quorum_handle;
pub(super) mod session_list;
pub(super) mod zab_outputs;
