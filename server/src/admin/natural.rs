//! The order of names in the console, in which `shard-2` precedes `shard-10`.

use std::cmp::Ordering;

/// A name that sorts in the order of [`compare`].
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Natural<T>(pub(crate) T);

impl<T: AsRef<str> + Eq> Ord for Natural<T> {
    fn cmp(&self, other: &Self) -> Ordering {
        compare(self.0.as_ref(), other.0.as_ref())
    }
}

impl<T: AsRef<str> + Eq> PartialOrd for Natural<T> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// Compares runs of digits by their value, and everything else by its bytes. Only identical names
/// are equal, which pagination relies on.
pub(crate) fn compare(a: &str, b: &str) -> Ordering {
    let a = a.as_bytes();
    let b = b.as_bytes();
    let common = a.iter().zip(b).take_while(|(a, b)| a == b).count();
    // The first difference may be in the middle of a number.
    let last_other = a[..common].iter().rposition(|byte| !byte.is_ascii_digit());
    let start = last_other.map_or(0, |at| at + 1);
    let a = &a[start..];
    let b = &b[start..];
    match (Number::leading(a), Number::leading(b)) {
        (Some(first), Some(second)) => first.cmp(&second).then_with(|| a.cmp(b)),
        _ => a.cmp(b),
    }
}

/// A decimal number of any length. The order of the fields makes it sort by value.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Number<'a> {
    magnitude: usize,
    significant_digits: &'a [u8],
    leading_zeros: usize,
}

impl<'a> Number<'a> {
    /// Returns the number with which `text` starts, if any.
    fn leading(text: &'a [u8]) -> Option<Self> {
        let length = text.iter().take_while(|byte| byte.is_ascii_digit()).count();
        let leading_zeros = text.iter().take_while(|byte| **byte == b'0').count();
        (length > 0).then(|| Number {
            magnitude: length - leading_zeros,
            significant_digits: &text[leading_zeros..length],
            leading_zeros,
        })
    }
}
