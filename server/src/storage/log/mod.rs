//! The write-ahead transaction log: one writer that appends and fsyncs in batches, and readers that
//! distinguish a torn tail from corruption (spec: disk formats, sections 3, 4 and 10).

mod corruption;
mod file;
mod format;
mod index;
mod range;
mod read_ahead;
mod reader;
mod redirty;
mod writer;

pub(super) use corruption::CorruptLogs;
pub(super) use file::cut;
pub(super) use format::HEADER_SIZE;
pub(crate) use format::MAX_BODY;
pub use format::{Record, encode_record, record_body};
pub(super) use index::LogIndex;
pub use range::LogRange;
pub(super) use range::recent;
pub use reader::LogReader;
pub(super) use redirty::redirty;
pub use writer::{LogOptions, LogWriter};
pub(crate) use zab::follows;
pub use zab::{Entry, LogRead};
