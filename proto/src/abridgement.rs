//! Listings that omit the children which cannot matter to the caller (spec: extensions, section 8).

use std::collections::BTreeSet;

use crate::jute::{Decode, DecodeError, Encode, Reader};

/// The flag of this feature among the [`Extensions`](crate::Extensions).
pub const ABRIDGED: i32 = 128;
/// The maximum number of [`Abridgement::kinds`].
pub const MAX_KINDS: usize = 8;
/// The maximum number of [`Abridgement::stems`].
pub const MAX_STEMS: usize = 1024;

/// The length of a sequence number that is not negative.
const DIGITS: usize = 10;

/// The children that a caller needs. It follows the fields of a `getChildren` request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Abridgement<'a> {
    /// For each kind of sequential child, the text that precedes the sequence number. None may be a
    /// suffix of another.
    pub kinds: Vec<&'a str>,
    /// The names of the caller's own children, without their sequence numbers.
    pub stems: Vec<&'a str>,
    /// How many children of each kind to list at the front, and just before each own child.
    pub count: usize,
}

/// A sequence number, and the name that ends with it.
type Numbered<'n> = (i32, &'n [u8]);

impl Abridgement<'_> {
    /// Returns the names to list; `None` if their order is in doubt, so that all must be listed.
    pub fn select<'n>(&self, names: impl Iterator<Item = &'n [u8]>) -> Option<Vec<&'n [u8]>> {
        let stems = Stems::new(&self.stems);
        let mut selected = Vec::new();
        let mut own = Vec::new();
        let mut by_kind =
            Vec::from_iter(self.kinds.iter().map(|kind| (kind.as_bytes(), Vec::new())));
        for name in names {
            if !name.last().is_some_and(u8::is_ascii_digit) {
                selected.push(name);
                continue;
            }
            let (stem, number) = split_number(name)?;
            let kind = by_kind.iter().position(|(kind, _)| stem.ends_with(kind))?;
            by_kind[kind].1.push((number, name));
            // The next child is probably of the same kind.
            if kind > 0 {
                by_kind.swap(0, kind);
            }
            if stems.contains(stem) {
                own.push(number);
            }
        }
        own.sort_unstable();
        for (_, mut children) in by_kind {
            children.sort_unstable_by_key(|(number, _)| *number);
            if children.windows(2).any(|pair| pair[0].0 == pair[1].0) {
                return None;
            }
            self.select_of_kind(&children, &own, &mut selected);
        }
        Some(selected)
    }

    /// Selects among the sorted `children` of one kind, given the sorted numbers of the `own` ones.
    fn select_of_kind<'n>(
        &self,
        children: &[Numbered<'n>],
        own: &[i32],
        selected: &mut Vec<&'n [u8]>,
    ) {
        let (front, mut rest) = children.split_at(self.count.min(children.len()));
        selected.extend(front.iter().map(|(_, name)| name));
        for own in own {
            let earlier = rest.partition_point(|(number, _)| number < own);
            let start = earlier.saturating_sub(self.count);
            let end = rest.partition_point(|(number, _)| number <= own);
            selected.extend(rest[start..end].iter().map(|(_, name)| name));
            rest = &rest[end..];
        }
    }
}

/// A set of stems. Every child is looked up in it, so the first bytes rule out most of them.
struct Stems<'a> {
    starts: Vec<u64>,
    whole: BTreeSet<&'a [u8]>,
}

impl<'a> Stems<'a> {
    fn new(stems: &[&'a str]) -> Self {
        let whole = BTreeSet::from_iter(stems.iter().map(|stem| stem.as_bytes()));
        let mut starts = Vec::from_iter(whole.iter().map(|stem| Stems::start(stem)));
        starts.sort_unstable();
        Stems { starts, whole }
    }

    #[inline]
    fn contains(&self, stem: &[u8]) -> bool {
        self.starts.binary_search(&Stems::start(stem)).is_ok() && self.whole.contains(stem)
    }

    fn start(stem: &[u8]) -> u64 {
        stem.first_chunk().map_or(0, |it| u64::from_le_bytes(*it))
    }
}

/// Splits a name into its stem and a sequence number from a counter that is not exhausted.
#[inline]
fn split_number(name: &[u8]) -> Option<(&[u8], i32)> {
    let (stem, digits) = name.split_last_chunk::<DIGITS>()?;
    let number = digits.iter().try_fold(0_u64, |number, digit| {
        digit
            .is_ascii_digit()
            .then(|| number * 10 + u64::from(digit - b'0'))
    })?;
    let number = i32::try_from(number).ok()?;
    (number < i32::MAX).then_some((stem, number))
}

impl Encode for Abridgement<'_> {
    fn encode(&self, out: &mut Vec<u8>) {
        ABRIDGED.encode(out);
        self.kinds.encode(out);
        self.stems.encode(out);
        i32::try_from(self.count).unwrap_or(i32::MAX).encode(out);
    }
}

impl<'a> Decode<'a> for Abridgement<'a> {
    const MIN_SIZE: usize = 4 * size_of::<i32>();

    fn decode(reader: &mut Reader<'a>) -> Result<Self, DecodeError> {
        match reader.read()? {
            ABRIDGED => Ok(Abridgement {
                kinds: read_strings(reader, MAX_KINDS)?,
                stems: read_strings(reader, MAX_STEMS)?,
                count: read_count(reader, usize::MAX)?,
            }),
            value => Err(DecodeError::Unknown {
                what: "feature",
                value,
            }),
        }
    }
}

fn read_strings<'a>(reader: &mut Reader<'a>, max: usize) -> Result<Vec<&'a str>, DecodeError> {
    let count = read_count(reader, max)?;
    (0..count).map(|_| reader.read()).collect()
}

fn read_count(reader: &mut Reader<'_>, max: usize) -> Result<usize, DecodeError> {
    let claimed: i32 = reader.read()?;
    let count = usize::try_from(claimed).ok().filter(|count| *count <= max);
    count.ok_or(DecodeError::InvalidLength(claimed))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn abridgement() -> Abridgement<'static> {
        Abridgement {
            kinds: vec!["r-", "w-"],
            stems: vec!["own-w-"],
            count: 1,
        }
    }

    fn select(extra: &str) -> Option<Vec<String>> {
        let stems = ["w-", "r-", "w-", "r-", "r-", "w-", "own-w-", "r-", "w-"];
        let numbered = stems.iter().enumerate().rev();
        let mut names: Vec<_> = numbered.map(|(n, stem)| format!("{stem}{n:010}")).collect();
        names.push(extra.to_owned());
        let mut selected = abridgement().select(names.iter().map(String::as_bytes))?;
        selected.sort_unstable();
        Some(
            selected
                .iter()
                .map(|name| String::from_utf8_lossy(name).into())
                .collect(),
        )
    }

    #[test]
    fn selection_has_the_first_and_the_preceding_child_of_each_kind() {
        let expected = [
            "notes",
            "own-w-0000000006",
            "r-0000000001",
            "r-0000000004",
            "w-0000000000",
            "w-0000000005",
        ];
        assert_eq!(select("notes").unwrap(), expected);
    }

    #[test]
    fn unusual_number_selects_everything() {
        for name in [
            "w-2147483647",
            "w--2147483648",
            "w--000000001",
            "w-9999999999",
            "w-7",
            "other-w-0000000002",
            "x-0000000011",
        ] {
            assert_eq!(select(name), None, "{name}");
        }
    }

    #[test]
    fn decoder_rejects_lists_above_their_limits() {
        for (kinds, stems, is_valid) in [
            (MAX_KINDS, MAX_STEMS, true),
            (MAX_KINDS + 1, 0, false),
            (0, MAX_STEMS + 1, false),
        ] {
            let sent = Abridgement {
                kinds: vec!["a"; kinds],
                stems: vec!["b"; stems],
                count: 3,
            };
            let encoded = sent.to_vec();
            assert_eq!(
                Abridgement::from_slice(&encoded).ok(),
                is_valid.then_some(sent)
            );
        }
    }
}
