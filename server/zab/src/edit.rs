//! Edited `server` lines are only a proposal (spec: server semantics, section 7.3).
//!
//! ```text
//! server 1   stored 1 2 3   lines 1 2 3       has every write
//! server 2   stored 1 2 3   lines 1 2 3       has every write
//! server 3   stored 1 2 3   lines 1 2 3 4 5   was down during the last writes
//! server 4   nothing        lines 1 2 3 4 5
//! server 5   nothing        lines 1 2 3 4 5
//! ```
//!
//! Servers 3, 4 and 5 are a quorum of their lines that would drop the last writes. So a member with
//! an edit works with its lines, but also needs a quorum of its [stored](PeerState::stored)
//! membership. As leader, it turns the lines into a proposed configuration. From there on, the edit
//! is committed like any pending reconfiguration, by a quorum of both.

use std::fmt;

use quorate_proto::Zxid;

use super::membership::Origin;
use super::peer_state::PeerState;
use super::{Membership, Output, ServerId};

/// `server` lines whose quorums differ from the stored ones. Displays what they wait for, and the
/// remedy.
#[derive(Debug, Clone, Copy)]
pub struct PendingEdit<'a> {
    lines: &'a Membership,
    stored: &'a Membership,
}

impl<'a> PendingEdit<'a> {
    /// Returns the edit, unless every quorum of `lines` is also one of `stored` and vice versa.
    pub fn new(lines: &'a Membership, stored: &'a Membership) -> Option<Self> {
        (!lines.has_same_quorums(stored)).then_some(PendingEdit { lines, stored })
    }

    /// Describes what the edit waits for.
    pub fn reason(&self) -> String {
        let new = self.lines.voter_list();
        let old = self.stored.voter_list();
        if self.has_stored_quorum(|_| true) {
            format!(
                "the edited server lines (voters {new}) take effect only with a quorum of the \
                 stored voters {old}"
            )
        } else {
            format!(
                "the edited server lines (voters {new}) cannot take effect, because they lack a \
                 quorum of the stored voters {old}, which may have newer writes"
            )
        }
    }

    /// Describes the steps that end the wait, starting with the harmless one.
    pub fn remedy(&self) -> &'static str {
        if self.has_stored_quorum(|_| true) {
            "start those servers with the same lines, or revert the lines. See \"Changing the \
             members\" in the manual"
        } else {
            "revert the lines, and remove the voters with `reconfig` or in smaller steps. Only if \
             they are lost for good, see \"Lost quorum\" in the manual"
        }
    }

    /// Returns whether the voters of the lines that are present form a quorum of the stored ones.
    pub(super) fn has_stored_quorum(&self, is_present: impl Fn(ServerId) -> bool) -> bool {
        self.stored
            .is_quorum(|sid| self.lines.is_voter(sid) && is_present(sid))
    }
}

impl fmt::Display for PendingEdit<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.reason(), self.remedy())
    }
}

impl PeerState {
    /// Returns the newest configuration that this member knows its ensemble to have committed.
    pub(super) fn last_committed(&self) -> &Membership {
        self.stored.as_ref().unwrap_or(&self.committed)
    }

    /// Returns whether the member persists its configurations. Without `reconfigEnabled`, it only
    /// keeps up to date what it has stored before.
    pub(super) fn is_storing_configs(&self) -> bool {
        self.settings.reconfig || self.stored.is_some()
    }

    /// As the leader of `epoch`, proposes the `server` lines with a version, so that all members
    /// adopt them. Lines with a wildcard address stay local to each member.
    pub(super) fn propose_lines(&mut self, epoch: u32) {
        let lines = &self.committed;
        let needs_version = match &self.stored {
            None => self.settings.reconfig && lines.origin() == Origin::Lines,
            Some(stored) => self.settings.reconfig || lines.members != stored.members,
        };
        // An earlier proposal may already be committed, so it must be completed instead.
        if needs_version && self.proposed.is_none() && lines.members.hidden().next().is_none() {
            let mut config = lines.clone();
            config.version = Zxid::new(epoch, 0);
            self.propose_config(config);
        }
    }

    /// Records the leader's committed configuration, before any of the leader's history.
    pub(super) fn learn_committed(&mut self, config: Membership) {
        if config.version <= self.last_committed().version {
            return;
        }
        let uses_lines = self.stored.is_some()
            || !self.settings.reconfig
            || self.committed.origin() == Origin::Lines;
        if uses_lines {
            // The leader may be about to propose these lines, and only they may have its address.
            self.store_config(config);
        } else {
            self.activate_config(config);
        }
    }

    /// Replaces the stored membership by a newer one, and keeps using the `server` lines.
    pub(super) fn store_config(&mut self, config: Membership) {
        self.out.push(Output::StoreConfig {
            config: Some(config.clone()),
        });
        self.proposed.take_if(|it| it.version <= config.version);
        if self.proposed.is_none() {
            // This withdraws the proposal that the driver may still have.
            self.out.push(Output::ProposeConfig {
                config: self.committed.clone(),
            });
        }
        self.stored = Some(config);
        self.reconfigured = true;
    }

    /// Removes the stored membership, because the member gives up the history that it belongs to.
    pub(super) fn forget_stored(&mut self) {
        if self.stored.take().is_some() {
            self.out.push(Output::StoreConfig { config: None });
            self.reconfigured = true;
        }
    }
}
