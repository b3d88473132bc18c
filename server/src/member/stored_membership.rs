//! The membership that a tree shows to clients.

use crate::membership::Membership;
use crate::tree::{CONFIG_PATH, Tree};

/// Returns the configuration stored in a tree.
pub fn stored_membership(tree: &Tree) -> Option<Membership> {
    let text = tree.get(CONFIG_PATH)?.data()?;
    std::str::from_utf8(text).ok()?.parse().ok()
}
