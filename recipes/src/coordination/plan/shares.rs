//! How many tasks each worker should have.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

/// Divides `total` tasks in proportion to `capacities`, so that no worker is more loaded
/// than another would be with one more task.
///
/// A tie goes to the lowest `cost(worker, share)`: the cost of giving a worker one task more than
/// `share`.
pub(super) fn shares<C: Ord>(
    total: usize,
    capacities: &[u32],
    cost: impl Fn(usize, usize) -> C,
) -> Vec<usize> {
    let sum: u128 = capacities.iter().copied().map(u128::from).sum();
    let rounded_down = |&capacity| (total as u128 * u128::from(capacity) / sum.max(1)) as usize;
    let mut shares: Vec<_> = capacities.iter().map(rounded_down).collect();
    let bid = |worker: usize, share: usize| {
        // 64 fractional bits order all fractions with 32-bit denominators exactly.
        let load = ((share as u128 + 1) << 64) / u128::from(capacities[worker]);
        Reverse((load, cost(worker, share), worker))
    };
    let bidders = (0..shares.len()).filter(|at| capacities[*at] > 0);
    let mut bids: BinaryHeap<_> = bidders.map(|at| bid(at, shares[at])).collect();
    for _ in shares.iter().sum()..total {
        let Some(Reverse((_, _, worker))) = bids.pop() else {
            break;
        };
        shares[worker] += 1;
        bids.push(bid(worker, shares[worker]));
    }
    shares
}
