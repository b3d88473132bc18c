//! The children of a znode, and the total size of its subtree.

use quorate_proto::jute::Encode;
use quorate_proto::path;

use super::node::NodeId;

/// If there are more children than these, their names are kept together.
const MAX_UNNAMED_CHILDREN: usize = 4096;
/// Names in one piece, which each change has to search.
const NAMES_PER_PIECE: usize = 256;

/// The total size of all znodes below another.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct SubtreeSize {
    /// The number of znodes.
    pub(crate) nodes: i64,
    /// The bytes of their data.
    pub(crate) bytes: i64,
}

/// The children of one znode, in no order.
///
/// Their names are listed while nothing else can change the tree. Looking up each child takes a
/// cache miss or two, which for a million children is a fifth of a second. So a znode with many has
/// a copy of the names, encoded for clients.
#[derive(Debug, Default)]
pub(super) struct Children {
    ids: Vec<NodeId>,
    /// The names in the order of `ids`, [`NAMES_PER_PIECE`] of them in each piece; empty while
    /// there are few.
    names: Vec<Vec<u8>>,
    pub(super) below: SubtreeSize,
}

impl Children {
    pub(super) fn ids(&self) -> &[NodeId] {
        &self.ids
    }

    /// Adds a child at the end. Returns true if all names are to be [set](Self::set_names).
    #[must_use]
    pub(super) fn push(&mut self, id: NodeId, path: &str) -> bool {
        self.ids.push(id);
        if !self.names.is_empty() {
            push_name(&mut self.names, self.ids.len() - 1, path);
        }
        self.names.is_empty() && self.ids.len() > MAX_UNNAMED_CHILDREN
    }

    /// Keeps the names of all children from now on. `paths` are in the order of the ids.
    pub(super) fn set_names<'a>(&mut self, paths: impl Iterator<Item = &'a str>) {
        self.names.clear();
        for (rank, path) in paths.enumerate() {
            push_name(&mut self.names, rank, path);
        }
    }

    /// Removes the child at `rank`. The last one takes its place.
    pub(super) fn swap_remove(&mut self, rank: usize) {
        self.ids.swap_remove(rank);
        if self.ids.len() <= MAX_UNNAMED_CHILDREN / 2 {
            self.names = Vec::new();
        }
        let Some(last_piece) = self.names.last_mut() else {
            return;
        };
        // The id is removed already.
        let last = self.ids.len();
        let moved = last_piece.split_off(place(last_piece, last % NAMES_PER_PIECE));
        if last_piece.is_empty() {
            self.names.pop();
        }
        if rank < last {
            let piece = &mut self.names[rank / NAMES_PER_PIECE];
            let start = place(piece, rank % NAMES_PER_PIECE);
            let end = start + place(&piece[start..], 1);
            piece.splice(start..end, moved);
        }
    }

    /// Appends the encoded names, without their number. Returns false if they are not kept.
    pub(super) fn encode_names(&self, out: &mut Vec<u8>) -> bool {
        out.reserve(self.names.iter().map(Vec::len).sum());
        self.names
            .iter()
            .for_each(|piece| out.extend_from_slice(piece));
        !self.names.is_empty()
    }
}

/// Adds the name of the last child, which is at `rank`.
fn push_name(names: &mut Vec<Vec<u8>>, rank: usize, path: &str) {
    if rank.is_multiple_of(NAMES_PER_PIECE) {
        names.last_mut().map(Vec::shrink_to_fit);
        names.push(Vec::new());
    }
    if let Some(piece) = names.last_mut() {
        path::name(path).encode(piece);
    }
}

/// Returns the offset of the name number `index` in a piece.
fn place(piece: &[u8], index: usize) -> usize {
    let mut at = 0;
    for _ in 0..index {
        let Some(length) = piece[at..].first_chunk() else {
            break;
        };
        at += size_of::<i32>() + i32::from_be_bytes(*length) as usize;
    }
    at
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Names of different lengths.
    fn path(n: usize) -> String {
        format!("/p/{}{n}", "x".repeat(n % 7))
    }

    /// Returns true if the names that are kept are those with these numbers.
    fn has_names(children: &Children, numbers: &[usize]) -> bool {
        let (mut kept, mut expected) = (Vec::new(), Vec::new());
        for n in numbers {
            path::name(&path(*n)).encode(&mut expected);
        }
        children.encode_names(&mut kept) && kept == expected
    }

    #[test]
    fn the_names_of_many_children_are_kept_in_step() {
        let mut children = Children::default();
        let mut numbers = Vec::new();
        for n in 0..2 * MAX_UNNAMED_CHILDREN {
            numbers.push(n);
            let due = children.push(NodeId::default(), &path(n));
            assert_eq!(due, n == MAX_UNNAMED_CHILDREN);
            if due {
                let paths: Vec<String> = numbers.iter().map(|n| path(*n)).collect();
                children.set_names(paths.iter().map(String::as_str));
            }
        }
        assert!(has_names(&children, &numbers));
        // The first, the last, and some in between, until there are few again.
        let mut seed = 1;
        while numbers.len() > MAX_UNNAMED_CHILDREN / 2 + 1 {
            seed = seed * 48271 % 0x7fff_ffff;
            let rank = match seed % 10 {
                0 => 0,
                1 => numbers.len() - 1,
                _ => seed % numbers.len(),
            };
            children.swap_remove(rank);
            numbers.swap_remove(rank);
            if numbers.len() % 500 == 0 {
                assert!(has_names(&children, &numbers), "{} are left", numbers.len());
            }
        }
        assert!(has_names(&children, &numbers));
        children.swap_remove(0);
        assert!(
            !children.encode_names(&mut Vec::new()),
            "few are looked at one by one"
        );
    }
}
