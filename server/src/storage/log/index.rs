//! A sparse in-memory index of the log, through which the writer publishes its progress and record
//! offsets to readers.

use std::collections::VecDeque;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use quorate_proto::Zxid;

/// The approximate distance between two marks.
const BYTES_PER_MARK: u64 = 256 << 10;
/// The maximum number of marks, which covers the newest 4 GiB.
const MAX_MARKS: usize = 16 << 10;

/// The position of a record. It is only a hint: the file may have been replaced since.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Mark {
    pub(super) zxid: Zxid,
    /// The zxid in the file's name.
    pub(super) file: Zxid,
    /// The record's offset in the file.
    pub(super) offset: u64,
}

/// The index of one log, shared by its writer and readers. See the [module](self).
#[derive(Debug, Default)]
pub(in crate::storage) struct LogIndex {
    marks: Mutex<VecDeque<Mark>>,
    last_zxid: Mutex<Zxid>,
    grown: Condvar,
}

impl LogIndex {
    /// Records that the log starts after `zxid`, and that a snapshot has all earlier transactions.
    pub(in crate::storage) fn begins_after(&self, zxid: Zxid) {
        let mut marks = self.marks.lock();
        marks.clear();
        marks.push_back(Mark {
            zxid,
            file: zxid,
            offset: 0,
        });
    }

    /// Adds a mark, unless there is one shortly before it.
    pub(super) fn mark(&self, mark: Mark) {
        let mut marks = self.marks.lock();
        // Records written after a truncation replace the removed ones.
        while marks.pop_back_if(|last| last.zxid >= mark.zxid).is_some() {}
        let is_near = |last: &Mark| {
            last.file == mark.file && mark.offset.saturating_sub(last.offset) < BYTES_PER_MARK
        };
        if marks.back().is_some_and(is_near) {
            return;
        }
        if marks.len() == MAX_MARKS {
            marks.pop_front();
        }
        marks.push_back(mark);
    }

    /// Returns the last mark in `file` at or before `zxid`.
    pub(super) fn before(&self, zxid: Zxid, file: Zxid) -> Option<Mark> {
        let marks = self.marks.lock();
        let newer = marks.partition_point(|mark| mark.zxid <= zxid);
        let mark = marks.get(newer.checked_sub(1)?)?;
        (mark.file == file).then_some(*mark)
    }

    /// Returns a zxid about `bytes` before the end of the log, or the oldest known one if the log
    /// is shorter.
    pub(super) fn before_newest(&self, bytes: u64) -> Zxid {
        let marks = self.marks.lock();
        let mut oldest = Zxid::MIN;
        let mut left = bytes;
        let mut newer: Option<&Mark> = None;
        for mark in marks.iter().rev() {
            oldest = mark.zxid;
            // The data after a file's last mark is negligible.
            let same_file = newer.filter(|newer| newer.file == mark.file);
            let size = same_file.map_or(0, |newer| newer.offset.saturating_sub(mark.offset));
            let Some(rest) = left.checked_sub(size) else {
                break;
            };
            left = rest;
            newer = Some(mark);
        }
        oldest
    }

    /// Records that the log ends with `zxid`.
    pub(in crate::storage) fn ends_with(&self, zxid: Zxid) {
        *self.last_zxid.lock() = zxid;
        self.grown.notify_all();
    }

    /// Waits until the log has `zxid`. Returns false on a timeout.
    pub(in crate::storage) fn wait_for(&self, zxid: Zxid, patience: Duration) -> bool {
        let mut last_zxid = self.last_zxid.lock();
        let lacks_it = |last: &mut Zxid| *last < zxid;
        let waited = self
            .grown
            .wait_while_for(&mut last_zxid, lacks_it, patience);
        !waited.timed_out()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mark(zxid: i64, file: i64, offset: u64) -> Mark {
        Mark {
            zxid: Zxid(zxid),
            file: Zxid(file),
            offset,
        }
    }

    #[test]
    fn index_finds_the_last_mark_before_a_zxid() {
        let written = LogIndex::default();
        let marks = [
            mark(1, 1, 16),
            mark(5, 1, 16 + BYTES_PER_MARK),
            mark(9, 9, 16),
        ];
        marks.into_iter().for_each(|mark| written.mark(mark));
        written.mark(mark(7, 1, 20 + BYTES_PER_MARK));
        written.mark(mark(9, 9, 16));
        written.mark(mark(10, 9, 100));
        let before = |zxid, file| written.before(Zxid(zxid), Zxid(file));
        assert_eq!(before(0, 0), None);
        assert_eq!(before(4, 1), Some(marks[0]));
        assert_eq!(before(8, 1), Some(marks[1]));
        assert_eq!(before(20, 9), Some(marks[2]));
        assert_eq!(
            before(20, 12),
            None,
            "a file from before startup has no marks"
        );
    }

    #[test]
    fn index_finds_the_zxid_a_given_number_of_bytes_before_the_end_of_the_log() {
        let written = LogIndex::default();
        let newest = |marks| written.before_newest(marks * BYTES_PER_MARK);
        assert_eq!(newest(1), Zxid::MIN);
        written.begins_after(Zxid(4));
        assert_eq!(newest(1), Zxid(4));
        let place = |n: u64| 16 + n * BYTES_PER_MARK;
        for n in 0..4 {
            written.mark(mark(5 + n, 5, place(n.cast_unsigned())));
        }
        written.mark(mark(9, 9, place(0)));
        written.mark(mark(10, 9, place(1)));
        assert_eq!(newest(0), Zxid(9));
        assert_eq!(newest(2), Zxid(6));
        assert_eq!(newest(4), Zxid(4), "all of it");
        // A reader has found transactions that precede the snapshot in the log, too.
        written.begins_after(Zxid(4));
        written.mark(mark(2, 2, place(0)));
        assert_eq!(newest(1), Zxid(2));
    }

    #[test]
    fn index_size_is_bounded() {
        let written = LogIndex::default();
        for n in 0..=MAX_MARKS as i64 {
            written.mark(mark(n, 0, n.cast_unsigned() * BYTES_PER_MARK));
        }
        assert_eq!(written.marks.lock().len(), MAX_MARKS);
        assert_eq!(written.before(Zxid(0), Zxid(0)), None);
    }
}
