//! The checks, as pure functions of what the clients observed.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Instant;

use quorate_proto::Stat;

/// A create that a member acknowledged.
#[derive(Debug, Clone)]
pub(super) struct Ack {
    pub(super) member: usize,
    pub(super) path: String,
    pub(super) zxid: i64,
    pub(super) invoked: Instant,
    pub(super) acknowledged: Instant,
}

/// The data and the stat of every znode, by path.
pub(super) type Tree = BTreeMap<String, (Vec<u8>, Stat)>;

/// A failed check, with its evidence.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Violation {
    LostWrite(String),
    TwoLeaders(String),
    TreesDiffer(String),
    NoService(String),
    UncleanExit(String),
    /// The history of the mixed load is not linearizable.
    InvalidHistory(String),
    /// A session has outlived one of its ephemeral znodes.
    LostEphemeral(String),
    WrongMembership(String),
    /// A command succeeded although it could see that its precondition did not hold.
    UnsafeCommand(String),
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (name, evidence) = match self {
            Violation::LostWrite(evidence) => ("lost write", evidence),
            Violation::TwoLeaders(evidence) => ("two leaders", evidence),
            Violation::TreesDiffer(evidence) => ("trees differ", evidence),
            Violation::NoService(evidence) => ("no service", evidence),
            Violation::UncleanExit(evidence) => ("unclean exit", evidence),
            Violation::InvalidHistory(evidence) => ("invalid history", evidence),
            Violation::LostEphemeral(evidence) => ("lost ephemeral", evidence),
            Violation::WrongMembership(evidence) => ("wrong membership", evidence),
            Violation::UnsafeCommand(evidence) => ("unsafe command", evidence),
        };
        write!(f, "{name}: {evidence}")
    }
}

impl fmt::Display for Ack {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Ack { path, zxid, .. } = self;
        write!(f, "{path} (zxid {zxid:#x}, member {})", self.member)
    }
}

/// Checks that the tree of `member`, read after a sync, has every acknowledged write.
pub(super) fn writes_survive(acks: &[Ack], member: usize, tree: &Tree) -> Result<(), Violation> {
    let is_lost = |ack: &&Ack| tree.get(&ack.path).map(|(_, stat)| stat.czxid) != Some(ack.zxid);
    let lost: Vec<&Ack> = acks.iter().filter(is_lost).collect();
    let (Some(first), Some(last)) = (lost.first(), lost.last()) else {
        return Ok(());
    };
    Err(Violation::LostWrite(format!(
        "member {member} lacks {} of {} acknowledged writes, from {first} to {last}",
        lost.len(),
        acks.len()
    )))
}

/// Checks that the acknowledgements can come from a single succession of leaders: zxids are
/// unique, and a write that begins after another was acknowledged has the higher zxid.
///
/// A deposed leader may still deliver the reply to a write that was committed earlier. That write
/// began before the new leader acknowledged anything, so it passes.
pub(super) fn single_leader(acks: &[Ack]) -> Result<(), Violation> {
    let mut by_zxid: Vec<&Ack> = acks.iter().collect();
    by_zxid.sort_by_key(|ack| ack.zxid);
    if let Some(pair) = by_zxid.windows(2).find(|pair| pair[0].zxid == pair[1].zxid) {
        let evidence = format!("{} and {} have the same zxid", pair[0], pair[1]);
        return Err(Violation::TwoLeaders(evidence));
    }
    let mut last_invoked: Option<&Ack> = None;
    for ack in by_zxid {
        match last_invoked {
            Some(lower) if lower.invoked > ack.acknowledged => {
                let evidence = format!("{lower} began after {ack} was acknowledged");
                return Err(Violation::TwoLeaders(evidence));
            }
            Some(lower) if lower.invoked >= ack.invoked => {}
            _ => last_invoked = Some(ack),
        }
    }
    Ok(())
}

/// Checks that all members have the same znodes, data and stats.
pub(super) fn trees_equal(trees: &BTreeMap<usize, Tree>) -> Result<(), Violation> {
    for ((a, left), (b, right)) in trees.iter().zip(trees.iter().skip(1)) {
        let mut paths = left.keys().chain(right.keys());
        if let Some(path) = paths.find(|path| left.get(*path) != right.get(*path)) {
            let show = |tree: &Tree| match tree.get(path) {
                Some((data, stat)) => format!("{:.500} {stat:?}", data.escape_ascii().to_string()),
                None => "no such znode".to_owned(),
            };
            let (left, right) = (show(left), show(right));
            let evidence = format!("{path}: member {a} has {left}; member {b} has {right}");
            return Err(Violation::TreesDiffer(evidence));
        }
    }
    Ok(())
}

/// Returns the first acknowledgement of a write that began after `healed`.
pub(super) fn resumption(acks: &[Ack], healed: Instant) -> Option<&Ack> {
    let later = acks.iter().filter(|ack| ack.invoked >= healed);
    later.min_by_key(|ack| ack.acknowledged)
}

/// Checks that the output of `member` reports no panic, which a task can suffer without the
/// process exiting.
pub(super) fn no_panic(member: usize, log: &str) -> Result<(), Violation> {
    let Some(start) = log.find("panicked at") else {
        return Ok(());
    };
    let lines: Vec<&str> = log[start..].lines().take(2).collect();
    let evidence = format!("member {member} {}", lines.join(" "));
    Err(Violation::UncleanExit(evidence))
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::time::Duration;

    use super::*;

    const EPOCH: i64 = 1 << 32;

    /// Builds a history from zxids and the milliseconds of invocation and acknowledgement.
    fn history(writes: &[(i64, u64, u64)]) -> Vec<Ack> {
        let start = Instant::now();
        let acks = writes.iter().enumerate().map(|(n, (zxid, from, to))| Ack {
            member: 1,
            path: format!("/{n}"),
            zxid: *zxid,
            invoked: start + Duration::from_millis(*from),
            acknowledged: start + Duration::from_millis(*to),
        });
        acks.collect()
    }

    fn tree(acks: &[Ack]) -> Tree {
        let stat = |czxid| Stat {
            czxid,
            ..Stat::default()
        };
        let znode = |ack: &Ack| (ack.path.clone(), (Vec::new(), stat(ack.zxid)));
        acks.iter().map(znode).collect()
    }

    #[test]
    fn writes_survive_rejects_a_missing_or_reordered_write() {
        let acks = history(&[(1, 0, 1), (2, 2, 3)]);
        assert_eq!(writes_survive(&acks, 1, &tree(&acks)), Ok(()));
        assert_eq!(writes_survive(&acks[..1], 1, &tree(&acks)), Ok(()));
        for bad in [&acks[..1], &history(&[(1, 0, 1), (3, 2, 3)])] {
            let result = writes_survive(&acks, 1, &tree(bad));
            assert_matches!(result, Err(Violation::LostWrite(_)));
        }
    }

    #[test]
    fn late_reply_from_a_deposed_leader_is_no_violation() {
        let acks = history(&[(EPOCH + 1, 0, 50), (2 * EPOCH + 1, 10, 20)]);
        assert_eq!(single_leader(&acks), Ok(()));
    }

    #[test]
    fn new_write_in_an_old_epoch_or_a_reused_zxid_shows_two_leaders() {
        let old_epoch = [(2 * EPOCH, 10, 20), (EPOCH + 1, 30, 40), (EPOCH + 2, 0, 50)];
        let reused = [(EPOCH + 1, 0, 10), (EPOCH + 1, 0, 10)];
        for bad in [&old_epoch[..], &reused] {
            assert_matches!(single_leader(&history(bad)), Err(Violation::TwoLeaders(_)));
        }
    }

    #[test]
    fn trees_equal_rejects_an_extra_znode_and_different_data() {
        let acks = history(&[(1, 0, 1), (2, 2, 3)]);
        let good = tree(&acks[..1]);
        let with = |third| BTreeMap::from([(1, good.clone()), (2, good.clone()), (3, third)]);
        assert_eq!(trees_equal(&with(good.clone())), Ok(()));
        let mut changed = good.clone();
        changed.get_mut("/0").unwrap().0.push(1);
        for bad in [tree(&acks), changed] {
            assert_matches!(trees_equal(&with(bad)), Err(Violation::TreesDiffer(_)));
        }
    }

    #[test]
    fn resumption_ignores_writes_that_began_before_healing() {
        let acks = history(&[(1, 0, 30), (2, 20, 40)]);
        let healed = acks[0].invoked + Duration::from_millis(10);
        assert!(resumption(&acks[..1], healed).is_none());
        assert_eq!(resumption(&acks, healed).unwrap().zxid, 2);
    }

    #[test]
    fn no_panic_rejects_a_panic_message() {
        assert_eq!(no_panic(1, "INFO leading\n"), Ok(()));
        let log = "INFO leading\nthread 'member' panicked at zab.rs:1:1:\noverflow\n";
        assert_matches!(no_panic(1, log), Err(Violation::UncleanExit(_)));
    }
}
