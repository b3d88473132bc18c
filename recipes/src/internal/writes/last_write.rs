//! A handle's latest write, which saves the read before the next one (spec: recipes, section 2.11).

use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_client::Stat;
use quorate_proto::SessionId;

/// The latest write of a handle and its clones.
#[derive(Debug, Clone, Default)]
pub(crate) struct LastWrite(Arc<Mutex<Option<Written>>>);

#[derive(Debug)]
struct Written {
    /// A restore from a backup repeats versions with other data, but it also ends all sessions.
    session: Option<SessionId>,
    data: Bytes,
    /// Only its `czxid` and `version` are current.
    stat: Stat,
    /// Whether it has directly followed the handle's previous write, and has not been used since.
    is_likely_current: bool,
}

impl LastWrite {
    /// Records that `data` has replaced the value that had the stat `replaced`, in a call that
    /// began in `session`.
    pub(crate) fn record(&self, session: Option<SessionId>, data: Bytes, replaced: Stat) {
        let mut last = self.0.lock();
        let was_replaced =
            |it: &Written| (it.stat.czxid, it.stat.version) == (replaced.czxid, replaced.version);
        *last = Some(Written {
            session,
            data,
            stat: Stat {
                version: replaced.version.wrapping_add(1),
                ..replaced
            },
            is_likely_current: last.as_ref().is_some_and(was_replaced),
        });
    }

    /// Returns the write once, if it is of `session`, and no other handle has written between the
    /// last two.
    pub(crate) fn take_if_likely_current(
        &self,
        session: Option<SessionId>,
    ) -> Option<(Bytes, Stat)> {
        let mut last = self.0.lock();
        let last = last
            .as_mut()
            .filter(|it| it.session == session && session.is_some())?;
        std::mem::take(&mut last.is_likely_current).then(|| (last.data.clone(), last.stat))
    }
}
