//! The assignment by hashing, which members can compute without shared state.

use std::collections::{BTreeMap, BTreeSet};

/// Returns the items of the member `id`, by rendezvous hashing with bounded loads: each item goes
/// to the highest-weighted member that still has capacity. The result depends only on the
/// arguments, so all members agree.
pub(super) fn share(
    id: &str,
    members: &BTreeSet<String>,
    items: &BTreeSet<String>,
) -> BTreeSet<String> {
    if members.is_empty() {
        return BTreeSet::new();
    }
    let part = items.len() / members.len();
    let mut left_over = items.len() % members.len();
    let mut taken: BTreeMap<&String, usize> = members.iter().map(|member| (member, 0)).collect();
    let mut mine = BTreeSet::new();
    for item in items {
        let has_room = |taken: usize| taken < part || (taken == part && left_over > 0);
        let free = taken.iter().filter(|(_, taken)| has_room(**taken));
        let Some(chosen) = free
            .map(|(member, _)| *member)
            .max_by_key(|member| weight(member, item))
        else {
            continue;
        };
        if let Some(taken) = taken.get_mut(chosen) {
            left_over -= usize::from(*taken == part);
            *taken += 1;
        }
        if chosen == id {
            mine.insert(item.clone());
        }
    }
    mine
}

/// Returns the rendezvous weight of `member` for `item`. The hash is stable across platforms and
/// versions.
pub(super) fn weight(member: &str, item: &str) -> u64 {
    let bytes = member.bytes().chain([0]).chain(item.bytes());
    let hash = bytes.fold(0xcbf2_9ce4_8422_2325, |hash: u64, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
    });
    let mixed = (hash ^ (hash >> 33)).wrapping_mul(0xff51_afd7_ed55_8ccd);
    mixed ^ (mixed >> 33)
}

#[cfg(test)]
mod tests {
    use proptest::collection::btree_set;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn shares_are_disjoint_complete_and_balanced(
            members in btree_set("[a-z]{1,8}", 1..8),
            items in btree_set("[a-z]{1,8}", 0..40),
        ) {
            let shares: Vec<_> = members.iter().map(|id| share(id, &members, &items)).collect();
            let total: usize = shares.iter().map(BTreeSet::len).sum();
            prop_assert_eq!(total, items.len());
            let all: BTreeSet<_> = shares.iter().flatten().cloned().collect();
            prop_assert_eq!(&all, &items);
            let most = items.len().div_ceil(members.len());
            let least = items.len() / members.len();
            prop_assert!(shares.iter().all(|share| (least..=most).contains(&share.len())));
        }
    }

    #[test]
    fn shares_mostly_stay_when_a_member_joins() {
        let items: BTreeSet<String> = (0..100).map(|n| n.to_string()).collect();
        let members = |n: usize| {
            (0..n)
                .map(|n| format!("host-{n},even"))
                .collect::<BTreeSet<_>>()
        };
        let kept: usize = members(4)
            .iter()
            .map(|id| {
                let before = share(id, &members(4), &items);
                share(id, &members(5), &items).intersection(&before).count()
            })
            .sum();
        assert!(kept > 60, "{kept}");
    }
}
