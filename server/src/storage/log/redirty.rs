//! Writes log records over themselves, so that the next fsync cannot skip them.

use quorate_proto::Zxid;

use super::file::LogFile;
use super::format::{HEADER_SIZE, encode_record};
use super::index::LogIndex;
use crate::storage::disk::LatchedDisk;
use crate::storage::error::StorageError;
use crate::storage::files::DataFile;

/// Records are written once they reach this size.
const BATCH_BYTES: usize = 256 << 10;

/// Writes the records of `log` that follow the transaction `durable` again, unchanged. Returns the
/// last of them, or `durable` if there is none.
///
/// Each record is verified again, because the kernel may have evicted its only copy since recovery
/// read it. The caller must compare the result with what it has recovered.
pub(in crate::storage) fn redirty(
    disk: &LatchedDisk,
    log: &DataFile,
    durable: Zxid,
    index: &LogIndex,
) -> Result<Zxid, StorageError> {
    let mut reader = LogFile::open(disk, &log.path)?;
    let file = disk.modify(&log.path)?;
    if let Some(mark) = index.before(durable, log.zxid) {
        reader.skip_to(mark.offset, mark.zxid)?;
    }
    if log.zxid > durable {
        let mut header = [0; HEADER_SIZE];
        let length = file.read_at(&mut header, 0)?;
        file.write_at(&header[..length], 0)?;
    }
    let mut last = durable;
    let mut batch = Vec::new();
    let mut end = 0;
    loop {
        let has_more = reader.next_valid()?;
        if has_more && (last > durable || reader.record().zxid > durable) {
            let record = reader.record();
            encode_record(&mut batch, |body| body.extend_from_slice(record.body));
            last = last.max(record.zxid);
            end = reader.offset();
        }
        if batch.len() >= BATCH_BYTES || !has_more && !batch.is_empty() {
            file.write_at(&batch, end - batch.len() as u64)?;
            batch.clear();
        }
        if !has_more {
            return Ok(last);
        }
    }
}
