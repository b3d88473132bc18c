//! Listings that omit the children which cannot matter to the caller (spec: extensions, section 8).

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hasher};

use crate::jute::{Decode, DecodeError, Encode, Reader};

/// The flag of this feature among the [`Extensions`](crate::Extensions).
pub const ABRIDGED: i32 = 128;
/// The maximum number of [`Abridgement::kinds`].
pub const MAX_KINDS: usize = 8;
/// The maximum number of [`Abridgement::stems`].
pub const MAX_STEMS: usize = 1024;

/// The maximum length of a kind or a stem, in bytes.
const MAX_LENGTH: usize = 255;
/// The length of a sequence number that is not negative.
const DIGITS: usize = 10;

/// The children that a caller needs. It follows the fields of a `getChildren` request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Abridgement<'a> {
    /// For each kind of sequential child, the text that precedes the sequence number. The first
    /// match counts.
    pub kinds: Vec<&'a str>,
    /// The names of the caller's own children, without their sequence numbers.
    pub stems: Vec<&'a str>,
    /// How many children of each kind to list at the front, and just before each own child.
    pub count: usize,
}

/// The children of one znode, arranged for abridged listings. A `T` identifies a child.
#[derive(Debug)]
pub struct ChildIndex<T> {
    /// Each kind, with its children by number.
    kinds: Vec<(String, BTreeMap<i32, T>)>,
    /// The hash of the stem and the number of each of those children.
    stems: BTreeSet<(u64, i32)>,
    /// The children whose names do not end with a digit.
    unnumbered: BTreeSet<T>,
    /// The children that put the order in doubt.
    unusual: BTreeSet<T>,
}

impl<T: Copy + Ord> ChildIndex<T> {
    /// Indexes `children`, which are given with their names.
    pub fn new<'n>(kinds: &[&str], children: impl Iterator<Item = (T, &'n [u8])>) -> Self {
        let kinds = kinds.iter().map(|&kind| (kind.to_owned(), BTreeMap::new()));
        let mut index = ChildIndex {
            kinds: kinds.collect(),
            stems: BTreeSet::new(),
            unnumbered: BTreeSet::new(),
            unusual: BTreeSet::new(),
        };
        children.for_each(|(child, name)| index.insert(child, name));
        index
    }

    /// Returns whether the index was created for these kinds.
    pub fn has_kinds(&self, kinds: &[&str]) -> bool {
        self.kinds.iter().map(|(kind, _)| kind).eq(kinds)
    }

    /// Adds a child.
    pub fn insert(&mut self, child: T, name: &[u8]) {
        if !name.last().is_some_and(u8::is_ascii_digit) {
            self.unnumbered.insert(child);
        } else if let Some((stem, number)) = split_number(name)
            && let Some(kind) = self.kind_of(stem)
            && let Entry::Vacant(entry) = kind.entry(number)
        {
            entry.insert(child);
            self.stems.insert((hash(stem), number));
        } else {
            self.unusual.insert(child);
        }
    }

    /// Removes a child that was added with this name.
    pub fn remove(&mut self, child: T, name: &[u8]) {
        if self.unnumbered.remove(&child) || self.unusual.remove(&child) {
            return;
        }
        if let Some((stem, number)) = split_number(name)
            && let Some(kind) = self.kind_of(stem)
        {
            kind.remove(&number);
            self.stems.remove(&(hash(stem), number));
        }
    }

    /// Returns the children to list; `None` if their order is in doubt, so that all must be listed.
    pub fn select(&self, wanted: &Abridgement<'_>) -> Option<Vec<T>> {
        debug_assert!(self.has_kinds(&wanted.kinds));
        if !self.unusual.is_empty() {
            return None;
        }
        let own = self.numbers_of(&wanted.stems);
        let mut selected = Vec::from_iter(self.unnumbered.iter().copied());
        for (_, children) in &self.kinds {
            // The children from this number on are not selected yet.
            let mut next = 0;
            for (number, child) in children.iter().take(wanted.count) {
                selected.push(*child);
                next = number + 1;
            }
            for &own in own.range(next..) {
                let earlier = children.range(next..own).rev().take(wanted.count);
                selected.extend(earlier.map(|(_, child)| child));
                selected.extend(children.get(&own));
                next = own + 1;
            }
        }
        Some(selected)
    }

    /// Returns the numbers of the children with these stems. A collision only adds a number.
    fn numbers_of(&self, stems: &[&str]) -> BTreeSet<i32> {
        let hashes = BTreeSet::from_iter(stems.iter().map(|stem| hash(stem.as_bytes())));
        let with_hash = |hash| self.stems.range((hash, 0)..(hash, i32::MAX));
        let found = hashes.into_iter().flat_map(with_hash);
        found.map(|(_, number)| *number).collect()
    }

    fn kind_of(&mut self, stem: &[u8]) -> Option<&mut BTreeMap<i32, T>> {
        let mut kinds = self.kinds.iter_mut();
        kinds.find_map(|(kind, children)| stem.ends_with(kind.as_bytes()).then_some(children))
    }
}

fn hash(stem: &[u8]) -> u64 {
    let mut hasher = DefaultHasher::new();
    hasher.write(stem);
    hasher.finish()
}

/// Splits a name into its stem and a sequence number from a counter that is not exhausted.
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
    let read = |_| {
        let length = read_count(reader, MAX_LENGTH)?;
        str::from_utf8(reader.take(length)?).map_err(|_| DecodeError::InvalidUtf8)
    };
    (0..count).map(read).collect()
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
        let wanted = abridgement();
        let children = names.iter().map(|name| (name.as_bytes(), name.as_bytes()));
        let mut selected = ChildIndex::new(&wanted.kinds, children).select(&wanted)?;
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
