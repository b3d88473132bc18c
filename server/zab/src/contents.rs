//! What a server's data amounts to, as far as elections and operators need to know
//! (spec: election, section 10.2).

use std::fmt;

use quorate_proto::Zxid;

use crate::EnsembleId;

/// Whether a server's history contains a client's write. Sessions do not count.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub enum ClientData {
    /// The server does not report it, or cannot tell whether its writes were committed.
    #[default]
    Unknown,
    /// The history has never contained one.
    Never,
    /// The history contains one that was committed.
    Committed,
}

impl ClientData {
    /// Returns whether a server with this data and `id` belongs to an *unused* ensemble: one that
    /// has never stored a client's write, and therefore has no id of its own.
    pub fn is_unused(self, id: EnsembleId) -> bool {
        self == ClientData::Never && id.joined() == EnsembleId::NONE
    }
}

/// The extent of a server's tree. No rule depends on it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct TreeSize {
    /// The last transaction in the tree.
    pub last_zxid: Zxid,
    /// The number of znodes, including the built-in ones.
    pub znodes: u64,
}

/// What an operator must know about a server before removing its data.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Contents {
    /// The server's ensemble.
    pub ensemble_id: EnsembleId,
    /// Whether clients have written to it.
    pub client_data: ClientData,
    /// `None` if the server has not reported it.
    pub tree: Option<TreeSize>,
}

impl fmt::Display for Contents {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "id is {}", self.ensemble_id)?;
        match self.tree {
            Some(TreeSize { last_zxid, znodes }) => {
                write!(f, ", with last zxid {last_zxid} and {znodes} znodes")?;
            }
            None => f.write_str(", with an unreported last zxid and number of znodes")?,
        }
        if self.client_data == ClientData::Never {
            f.write_str(" (no client has ever written to it)")?;
        }
        Ok(())
    }
}
