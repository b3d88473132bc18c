//! Writing and reading snapshots (spec: disk formats, section 6).
//!
//! A snapshot is written under a temporary name, fsynced, and then renamed, so every file with a
//! snapshot's name is complete.

mod format;
mod loading;
mod reader;
mod snappy;
mod stream;
mod writer;

pub use format::{Compression, SnapshotHead, SnapshotTail};
pub(super) use loading::load;
pub(super) use reader::follows_start;
pub use reader::read;
pub use stream::{TreeDump, TreeReceiver};
#[cfg(feature = "program")]
pub(crate) use writer::write_to;
pub use writer::{Progress, SnapshotSource, StillTree, WrittenSnapshot};
pub(super) use writer::{UnpublishedSnapshot, write};
