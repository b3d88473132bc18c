//! How many tasks each worker should have.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

/// The least probability that a retry leaves the worker on which the task has failed.
const MIN_MOVE_PROBABILITY: f64 = 0.125;

/// Like [`shares`], but the workers without a limit take what exceeds the limits of the others.
pub(super) fn limited_shares<C: Ord>(
    total: usize,
    capacities: &[u32],
    limits: &[Option<usize>],
    cost: impl Fn(usize, usize) -> C,
) -> Vec<usize> {
    let mut all = shares(total, capacities, &cost);
    let (mut rest, mut unlimited) = (total, Vec::new());
    for (at, limit) in limits.iter().enumerate() {
        if let Some(limit) = limit {
            all[at] = all[at].min(*limit);
            rest -= all[at];
        } else {
            unlimited.push(at);
        }
    }
    if all.iter().sum::<usize>() < total {
        let capacities = Vec::from_iter(unlimited.iter().map(|at| capacities[*at]));
        let raised = shares(rest, &capacities, |at, share| cost(unlimited[at], share));
        for (at, share) in unlimited.into_iter().zip(raised) {
            all[at] = share;
        }
    }
    all
}

/// Maps `draw`, in `0.0..1.0`, to a worker other than `failed`, in proportion to capacity.
///
/// If the task `may_stay`, a smaller worker receives only as many retries as it would send back, so
/// the loads remain proportional when all tasks fail.
pub(super) fn retry_target(
    capacities: &[u32],
    failed: Option<usize>,
    may_stay: bool,
    mut draw: f64,
) -> Option<usize> {
    let total: f64 = capacities.iter().copied().map(f64::from).sum();
    let others = total - failed.map_or(0.0, |at| f64::from(capacities[at]));
    let least = if may_stay { MIN_MOVE_PROBABILITY } else { 1.0 };
    let target = (0..capacities.len())
        .filter(|at| Some(*at) != failed && capacities[*at] > 0)
        .find(|at| {
            let capacity = f64::from(capacities[*at]);
            draw -= capacity / others * (others / (total - capacity)).clamp(least, 1.0);
            draw < 0.0
        });
    target
        .or(failed)
        .or_else(|| capacities.iter().rposition(|capacity| *capacity > 0))
}

/// Divides `total` tasks in proportion to positive `capacities`, so that no worker is more loaded
/// than another would be with one more task.
///
/// A tie goes to the lowest `cost(worker, share)`: the cost of giving a worker one task more than
/// `share`.
fn shares<C: Ord>(
    total: usize,
    capacities: &[u32],
    cost: impl Fn(usize, usize) -> C,
) -> Vec<usize> {
    let sum: u128 = capacities.iter().copied().map(u128::from).sum();
    let rounded_down = |&capacity| (total as u128 * u128::from(capacity) / sum) as usize;
    let mut shares: Vec<_> = capacities.iter().map(rounded_down).collect();
    let bid = |worker: usize, share: usize| {
        // 64 fractional bits order all fractions with 32-bit denominators exactly.
        let load = ((share as u128 + 1) << 64) / u128::from(capacities[worker]);
        Reverse((load, cost(worker, share), worker))
    };
    let mut bids: BinaryHeap<_> = (0..shares.len()).map(|at| bid(at, shares[at])).collect();
    for _ in shares.iter().sum()..total {
        let Some(Reverse((_, _, worker))) = bids.pop() else {
            break;
        };
        shares[worker] += 1;
        bids.push(bid(worker, shares[worker]));
    }
    shares
}
