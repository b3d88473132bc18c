//! Mutation fuzzing for parsers of external input.

use std::env;

use fastrand::Rng;

use crate::{scaled, seed};

/// Calls `read` with corrupted copies of the samples, each with the index of its sample.
/// `QUORATE_ROUNDS` overrides their number.
pub fn damaged(samples: &[Vec<u8>], mut read: impl FnMut(usize, &[u8])) {
    let rounds = env::var("QUORATE_ROUNDS");
    let rounds = rounds.map_or(scaled(1_000, 5_000), |rounds| rounds.parse().unwrap());
    let mut rng = Rng::with_seed(seed());
    for _ in 0..rounds {
        let sample = rng.usize(..samples.len());
        let mut bytes = samples[sample].clone();
        for _ in 0..rng.usize(1..4) {
            damage(&mut bytes, &samples[rng.usize(..samples.len())], &mut rng);
        }
        read(sample, &bytes);
    }
}

/// Mutates some bytes, or splices in part of `other`.
fn damage(bytes: &mut Vec<u8>, other: &[u8], rng: &mut Rng) {
    /// Delimiters, escapes and terminators of text formats.
    const SIGNS: &[u8] = b"\"\\=,:;/?&%#[]{}<>- \t\r\n\0\x7f\xc3\xff";
    const LENGTHS: [i32; 6] = [i32::MAX, i32::MIN, -1, 0, 0x4000_0000, 0x00ff_ffff];
    let at = rng.usize(..=bytes.len());
    let end = rng.usize(at..=bytes.len().min(at + 20));
    match rng.u8(..8) {
        0 => bytes.truncate(at),
        1 => drop(bytes.drain(at..end)),
        2 => bytes.insert(at, SIGNS[rng.usize(..SIGNS.len())]),
        3 => {
            let from = rng.usize(..=other.len());
            let to = other.len().min(from + rng.usize(..40));
            bytes.splice(at..end, other[from..to].iter().copied());
        }
        4 => {
            let length = LENGTHS[rng.usize(..LENGTHS.len())].to_be_bytes();
            let places = bytes[at..].iter_mut();
            places.zip(length).for_each(|(byte, new)| *byte = new);
        }
        5 => {
            let again = bytes[at..end].repeat(rng.usize(..50));
            bytes.splice(at..at, again);
        }
        _ if at < bytes.len() => bytes[at] = rng.u8(..),
        _ => bytes.push(rng.u8(..)),
    }
}
