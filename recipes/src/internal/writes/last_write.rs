//! A handle's latest write, which saves the read before the next one (spec: recipes, section 2.11).

use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_client::Stat;

/// The latest write of a handle and its clones.
#[derive(Debug, Clone, Default)]
pub(crate) struct LastWrite(Arc<Mutex<Option<Written>>>);

#[derive(Debug)]
struct Written {
    data: Bytes,
    /// Only its `czxid` and `version` are current.
    stat: Stat,
    /// Whether it has directly followed the handle's previous write, and has not been used since.
    is_likely_current: bool,
}

impl LastWrite {
    /// Records that `data` has replaced the value that had the stat `replaced`.
    pub(crate) fn record(&self, data: Bytes, replaced: Stat) {
        let mut last = self.0.lock();
        let was_replaced =
            |it: &Written| (it.stat.czxid, it.stat.version) == (replaced.czxid, replaced.version);
        *last = Some(Written {
            data,
            stat: Stat {
                version: replaced.version.wrapping_add(1),
                ..replaced
            },
            is_likely_current: last.as_ref().is_some_and(was_replaced),
        });
    }

    /// Returns the write once, if no other handle has written between the last two.
    pub(crate) fn take_if_likely_current(&self) -> Option<(Bytes, Stat)> {
        let mut last = self.0.lock();
        let last = last.as_mut()?;
        std::mem::take(&mut last.is_likely_current).then(|| (last.data.clone(), last.stat))
    }
}
