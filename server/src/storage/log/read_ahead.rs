//! Pipelines the replay of a long log: one thread reads and verifies records while another applies
//! them.

use std::path::{Path, PathBuf};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::{mem, panic, thread};

use super::format::zxid_of;
use super::{LogReader, Record};
use crate::storage::error::StorageError;

/// The minimum log size at which a second thread pays off.
const MIN_BYTES_FOR_PIPELINE: usize = 1 << 20;
/// The size of a batch from the reading thread, and the number of batches that may be queued.
const BATCH_BYTES: usize = 128 << 10;
const BATCHES_AHEAD: usize = 32;

/// Records of one file, passed between the threads.
#[derive(Default)]
struct Batch {
    path: PathBuf,
    bodies: Vec<u8>,
    /// The offset of each record in the file, and the length of its body.
    places: Vec<(u64, usize)>,
}

impl Batch {
    fn records(&self) -> Vec<Record<'_>> {
        let mut rest = &self.bodies[..];
        let record = |&(offset, len): &(u64, usize)| {
            let body;
            (body, rest) = rest.split_at(len);
            let zxid = zxid_of(body);
            Record { offset, zxid, body }
        };
        self.places.iter().map(record).collect()
    }
}

impl LogReader {
    /// Calls `each` with batches of the remaining records, and their file.
    ///
    /// # Errors
    ///
    /// Returns the first error in log order, whether from the reader or from `each`.
    pub(in crate::storage) fn for_each(
        &mut self,
        mut each: impl FnMut(&Path, &[Record<'_>]) -> Result<(), StorageError>,
    ) -> Result<(), StorageError> {
        let mut bytes = 0;
        while self.advance()? {
            each(self.path(), &[self.record()])?;
            bytes += self.record().body.len();
            if bytes >= MIN_BYTES_FOR_PIPELINE {
                match self.for_each_pipelined(&mut each) {
                    Some(done) => return done,
                    None => bytes = 0,
                }
            }
        }
        Ok(())
    }

    /// Returns `None` if the thread cannot be spawned.
    fn for_each_pipelined(
        &mut self,
        each: &mut impl FnMut(&Path, &[Record<'_>]) -> Result<(), StorageError>,
    ) -> Option<Result<(), StorageError>> {
        let (batches, received) = sync_channel::<Batch>(BATCHES_AHEAD);
        thread::scope(|scope| {
            let thread = thread::Builder::new().name("loader".to_owned());
            let reader = thread.spawn_scoped(scope, move || self.send_batches(&batches));
            let reader = reader.ok()?;
            let take = |batch: Batch| each(&batch.path, &batch.records());
            let taken = received.into_iter().try_for_each(take);
            let read = reader.join();
            Some(taken.and(read.unwrap_or_else(|cause| panic::resume_unwind(cause))))
        })
    }

    /// Reads until the end, an error, or the receiver is dropped.
    fn send_batches(&mut self, batches: &SyncSender<Batch>) -> Result<(), StorageError> {
        let mut batch = Batch::default();
        let mut files = 0;
        loop {
            let more = self.advance();
            let has_more = matches!(more, Ok(true));
            let is_complete = batch.bodies.len() >= BATCH_BYTES || files != self.opened().len();
            if is_complete || !has_more {
                let next = Batch {
                    path: self.path().to_owned(),
                    bodies: Vec::with_capacity(2 * BATCH_BYTES),
                    places: Vec::new(),
                };
                if batches.send(mem::replace(&mut batch, next)).is_err() || !has_more {
                    return more.map(drop);
                }
                files = self.opened().len();
            }
            let Record { offset, body, .. } = self.record();
            batch.bodies.extend_from_slice(body);
            batch.places.push((offset, body.len()));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use quorate_proto::Zxid;

    use super::super::{LogOptions, LogWriter, encode_record};
    use super::*;
    use crate::storage::Case;
    use crate::storage::cases::Finding;
    use crate::storage::disk::LatchedDisk;
    use crate::storage::mem_disk::MemDisk;

    const BODY_BYTES: usize = 10_000;
    /// Enough to use two threads and to fill the queue.
    const LAST: i64 =
        ((MIN_BYTES_FOR_PIPELINE + 2 * BATCH_BYTES * BATCHES_AHEAD) / BODY_BYTES) as i64;

    /// Returns a log in many files that lacks one transaction.
    fn log_without(missing: i64) -> impl Fn() -> LogReader {
        let (disk, dir) = (
            LatchedDisk::new(Arc::new(MemDisk::new())),
            Path::new("/log"),
        );
        disk.create_dir(dir).unwrap();
        let options = LogOptions {
            preallocation: 0,
            size_limit: Some(300_000),
            ..LogOptions::default()
        };
        let mut log = LogWriter::new(disk.clone(), dir.to_owned(), options);
        for zxid in (1..=LAST).filter(|zxid| *zxid != missing) {
            let (mut record, mut body) = (Vec::new(), vec![1; BODY_BYTES + zxid as usize]);
            body[12..20].copy_from_slice(&zxid.to_be_bytes());
            encode_record(&mut record, |out| out.extend(body));
            log.append(Zxid(zxid - 1), Zxid(zxid), &record).unwrap();
            log.sync().unwrap();
        }
        move || LogReader::open(disk.clone(), dir, Zxid(0)).unwrap()
    }

    #[test]
    fn pipelined_read_matches_a_sequential_read() {
        let open = log_without(0);
        let (mut alone, mut log) = (open(), open());
        log.for_each(|path, records| {
            for record in records {
                assert!(alone.advance().unwrap());
                assert!((path, *record) == (alone.path(), alone.record()));
            }
            Ok(())
        })
        .unwrap();
        assert_eq!(alone.record().zxid, Zxid(LAST));
        assert_eq!(log.opened(), alone.opened());
    }

    #[test]
    fn first_error_in_log_order_is_returned() {
        let open = log_without(LAST - 1);
        let refusal = Case::RecordUnknown;
        for (refused, case) in [(200, refusal), (LAST - 2, refusal), (LAST, Case::Hole)] {
            let ended = open().for_each(|path, records| {
                let is_refused = records.iter().any(|record| record.zxid == Zxid(refused));
                let error = is_refused.then(|| Finding::new(refusal, path).into());
                error.map_or(Ok(()), Err)
            });
            assert_eq!(ended.unwrap_err().case(), Some(case), "{refused}");
        }
    }
}
