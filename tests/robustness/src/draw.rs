//! Weighted random choice.

use fastrand::Rng;

/// Draws one of the choices in proportion to its weight.
pub(super) fn pick<T: Clone>(rng: &mut Rng, choices: &[(u32, T)]) -> T {
    let total: u32 = choices.iter().map(|(weight, _)| weight).sum();
    let mut rest = rng.u32(..total);
    for (weight, choice) in choices {
        if rest < *weight {
            return choice.clone();
        }
        rest -= weight;
    }
    unreachable!("the draw is below the sum of the weights")
}
