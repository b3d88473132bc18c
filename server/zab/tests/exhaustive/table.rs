//! Fingerprints, and tables that give each distinct value a small number.

use std::collections::HashMap;
use std::hash::{BuildHasher, Hash};
use std::ops::Index;

use foldhash::{fast, quality};

/// Returns a hash that stands for the value. It is the same in every run.
pub(crate) fn fingerprint(value: &impl Hash) -> u64 {
    quality::FixedState::default().hash_one(value)
}

/// The number of a value in its [`Table`].
pub(crate) type Id = u32;

/// Stores each value once.
pub(crate) struct Table<T> {
    values: Vec<T>,
    ids: HashMap<u64, Id, fast::FixedState>,
}

impl<T: Hash> Table<T> {
    /// Returns the id of the value, which is added if it is new. Ids count from 0.
    pub(crate) fn intern(&mut self, value: T) -> Id {
        *self.ids.entry(fingerprint(&value)).or_insert_with(|| {
            self.values.push(value);
            (self.values.len() - 1) as Id
        })
    }

    pub(crate) fn len(&self) -> usize {
        self.values.len()
    }
}

impl<T> Default for Table<T> {
    fn default() -> Self {
        Table {
            values: Vec::new(),
            ids: HashMap::default(),
        }
    }
}

impl<T> Index<Id> for Table<T> {
    type Output = T;

    fn index(&self, id: Id) -> &T {
        &self.values[id as usize]
    }
}
