//! The state of a znode when a one-shot watch was set (spec: client behaviour, section 6.6).

use quorate_proto::Stat;

/// What a watcher has seen of its znode.
///
/// A znode that was restored from a backup can have zxids above the server's, and a write can lower
/// them. A stat therefore shows a change by differing from the earlier one, not by being higher.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Baseline {
    /// The znode did not exist.
    Absent,
    /// The last write of the data.
    Data { mzxid: i64, version: i32 },
    /// The children. A delete never lowers `pzxid`, so it may change only their count.
    Children { pzxid: i64, count: i32 },
    /// A listing without a stat: the zxid of its reply, and the number of its names.
    Listed { zxid: i64, count: i32 },
    /// The reply showed nothing of the znode, as for a persistent watch.
    Unknown,
}

impl Baseline {
    /// Returns the baseline of a data watch.
    pub(crate) fn of_data(stat: &Stat) -> Self {
        Baseline::Data {
            mzxid: stat.mzxid,
            version: stat.version,
        }
    }

    /// Returns the baseline of a child watch.
    pub(crate) fn of_children(stat: &Stat) -> Self {
        Baseline::Children {
            pzxid: stat.pzxid,
            count: stat.num_children,
        }
    }

    /// Returns whether `stat`, from a reply with the zxid `now`, shows a change since this baseline.
    pub(crate) fn is_outdated(self, stat: Option<&Stat>, now: i64) -> bool {
        let Some(stat) = stat else {
            return self != Baseline::Absent;
        };
        match self {
            Baseline::Absent => true,
            Baseline::Data { .. } => self != Baseline::of_data(stat),
            Baseline::Children { .. } => self != Baseline::of_children(stat),
            // A create would have lowered a restored `pzxid`, so only deletes are possible.
            Baseline::Listed { count, .. } if stat.pzxid > now => stat.num_children != count,
            Baseline::Listed { zxid, .. } => stat.pzxid > zxid,
            Baseline::Unknown => false,
        }
    }
}
