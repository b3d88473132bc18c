//! The epochs that a member stores (spec: quorum protocol, section 2).

/// The highest possible epoch: Apache ZooKeeper stores it as an `int`.
pub const LAST_EPOCH: u32 = i32::MAX.cast_unsigned();

/// How far `quorate-server recover` raises the current epoch. It is a constant so that the
/// survivors keep their order in an election without any coordination.
pub const RECOVERY_STEP: u32 = 100_000;

/// Returns true if `later` is so far ahead of `epoch` that a recovery or a restore lies between the
/// two, rather than elections.
pub fn is_across_recovery(epoch: u32, later: u32) -> bool {
    later.saturating_sub(epoch) >= RECOVERY_STEP / 2
}

/// The files `acceptedEpoch` and `currentEpoch`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum EpochFile {
    /// The newest epoch that this server has accepted. It never decreases.
    Accepted,
    /// The epoch of the last leader that this server followed; never higher than the accepted
    /// epoch.
    Current,
}

/// Both epochs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Epochs {
    /// See [`EpochFile::Accepted`].
    pub accepted: u32,
    /// See [`EpochFile::Current`].
    pub current: u32,
}
