//! The changes of a member's ensemble id (spec: election, section 10.1).

use quorate_proto::Zxid;

use super::peer_state::PeerState;
use super::{ClientData, EnsembleId, IdProposal, Identity, Output};
use crate::epoch::EpochFile;

/// The last epoch of the id that a member takes when it leaves its ensemble: that id never expires.
const UNTIL_JOINED: u32 = u32::MAX;

impl PeerState {
    /// Returns the member's id once all requested writes are durable.
    pub(super) fn ensemble_id(&self) -> EnsembleId {
        self.identity.id_in(self.requested_epochs.current)
    }

    /// Returns what the member knows about the writes of clients in its history.
    pub(super) fn client_data(&self) -> ClientData {
        let is_committed = match self.ensemble_id() {
            // A server that is alone commits whatever it logs.
            EnsembleId::NONE => self.was_standalone,
            EnsembleId::SINGLE_SERVER => !self.newest_config().is_change(),
            // An agreement follows the commit of a write, and a restore counts as one.
            _ => true,
        };
        match (self.has_client_data, is_committed) {
            (false, _) => ClientData::Never,
            (true, false) => ClientData::Unknown,
            (true, true) => ClientData::Committed,
        }
    }

    /// Returns whether the member has [left](Self::leave_ensemble) its ensemble, and joined no other.
    pub(super) fn has_left(&self) -> bool {
        self.identity.epoch == UNTIL_JOINED
    }

    /// Makes `epoch` the current one, in the ensemble `id`. Repeating it changes nothing.
    pub(super) fn enter_epoch(&mut self, epoch: u32, id: EnsembleId) {
        // In this order, because the id expires when the current epoch passes its own.
        self.take_id(epoch, id);
        if self.requested_epochs.current != epoch {
            self.write_epoch(EpochFile::Current, epoch);
        }
    }

    /// Stores the id that the leader of `epoch` has announced.
    pub(super) fn take_id(&mut self, epoch: u32, id: EnsembleId) {
        if self.identity.id_in(epoch) == id && !self.has_left() {
            return;
        }
        let proposal = if id.is_agreed() {
            IdProposal { epoch, id }
        } else {
            self.identity.proposal
        };
        self.write_identity(id, epoch, proposal);
    }

    /// Makes the member's id hold in `epoch` too, if its leader is of the same ensemble.
    pub(super) fn extend_id(&mut self, epoch: u32, leaders: EnsembleId) {
        let own = self.ensemble_id();
        let is_same_ensemble = leaders != EnsembleId::NONE
            && leaders.restore_epoch == own.restore_epoch
            && !leaders.is_foreign(own);
        if is_same_ensemble && !self.has_left() {
            self.take_id(epoch, own);
        }
    }

    /// Stores the id that the leader of `epoch` has proposed.
    pub(super) fn accept_id(&mut self, epoch: u32, id: EnsembleId) {
        // Rule `agreement`: another leader may still choose another number.
        let without_number = EnsembleId::restored_in(id.restore_epoch);
        self.write_identity(without_number, epoch, IdProposal { epoch, id });
    }

    /// Prepares for the history of another ensemble: keeps a copy of the data, and takes an id that
    /// no other server has. The member must have no transaction of a later epoch.
    pub(super) fn leave_ensemble(&mut self, leader_epoch: u32) {
        if self.history.last() > Zxid(0) {
            let zxid = Zxid::new(leader_epoch, 0);
            self.out.push(Output::SetAside { zxid });
        }
        // Rule `leave-first`: after a crash, neither ensemble may elect the other's history.
        let id = self.draw_id(EnsembleId::NONE);
        self.write_identity(id, UNTIL_JOINED, IdProposal::default());
        // The epochs of the old ensemble would force an election in the new one.
        if self.requested_epochs.accepted > leader_epoch {
            self.write_epoch(EpochFile::Current, self.history.last().epoch());
            self.write_epoch(EpochFile::Accepted, leader_epoch);
        }
        self.newest_promised_epoch = leader_epoch;
        self.newest_heard_epoch = 0;
        self.forget_stored();
    }

    /// Returns `id` with a new random number.
    pub(super) fn draw_id(&mut self, id: EnsembleId) -> EnsembleId {
        // An odd factor maps distinct values to distinct values.
        self.random_number = (self.random_number | 1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let number = self.random_number;
        EnsembleId { number, ..id }
    }

    pub(super) fn is_identity_durable(&self) -> bool {
        self.identity_writes == 0
    }

    fn write_identity(&mut self, id: EnsembleId, epoch: u32, proposal: IdProposal) {
        self.identity = Identity {
            id,
            epoch,
            proposal,
        };
        self.identity_writes += 1;
        self.out.push(Output::WriteIdentity(self.identity));
    }
}
