//! The paths of a queue's znodes.

use quorate_proto::recipes::names;

use super::order::Order;
use crate::internal::paths::join;
use crate::internal::settings::Settings;
use crate::layout::Layout;

/// Where a queue stores its items and claims.
#[derive(Debug, Clone)]
pub(super) struct Znodes {
    pub(super) settings: Settings,
    pub(super) order: Order,
    /// The parent of the claims, unless it is the layout's default.
    pub(super) claims: Option<String>,
}

impl Znodes {
    /// Returns the parent of the items.
    pub(super) fn entries(&self) -> String {
        match self.settings.layout {
            Layout::Curator => self.settings.path.clone(),
            Layout::Kazoo => join(&self.settings.path, names::ENTRIES),
        }
    }

    /// Returns the path of an item.
    pub(super) fn item(&self, name: &str) -> String {
        join(&self.entries(), name)
    }

    /// Returns the path of a new item of this rank, without the sequence number.
    pub(super) fn new_item(&self, rank: i64) -> String {
        self.item(&self.order.prefix(self.settings.layout, rank))
    }

    /// Returns the parent of the claims.
    pub(super) fn claims_path(&self) -> String {
        let path = &self.settings.path;
        match (&self.claims, self.settings.layout) {
            (Some(claims), _) => claims.clone(),
            (None, Layout::Curator) => format!("{path}{}", names::CLAIMS),
            (None, Layout::Kazoo) => join(path, names::TAKEN),
        }
    }

    /// Returns whether a new item can overtake older ones. All of kazoo's items have a priority.
    pub(super) fn is_ranked(&self) -> bool {
        self.order != Order::Arrival || self.settings.layout == Layout::Kazoo
    }
}
