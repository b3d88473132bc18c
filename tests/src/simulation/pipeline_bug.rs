//! Bugs of the way from a client's request to its answer, which the checks of the simulator must
//! notice.
//!
//! The simulator runs the real pipeline. One with a bug is made of that by changing what it reads
//! from a client, and what the client hears.

use std::collections::{BTreeMap, VecDeque};

use clap::ValueEnum;
use quorate_proto::{Zxid, frame};
use quorate_server::tree::Tree;

use super::model::{Answer, Op};

/// What a pipeline does wrong.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum PipelineBug {
    /// Sends the second of two answers first.
    AnswerOvertakes,
    /// Answers a read from the tree at once, whatever its session has written before it.
    ReadOvertakes,
    /// Leaves a watch only some time after the read that was to set it.
    WatchLate,
}

/// A bug on one connection.
#[derive(Debug)]
pub(super) struct Bugged {
    bug: PipelineBug,
    /// Answers that were found too early, and the transaction that the tree was at.
    early: BTreeMap<i32, (Zxid, Answer)>,
    /// Reads that are to set their watches late.
    late: VecDeque<Op>,
}

impl Bugged {
    pub(super) fn new(bug: PipelineBug) -> Self {
        Bugged {
            bug,
            early: BTreeMap::new(),
            late: VecDeque::new(),
        }
    }

    /// Changes a request. Returns another one that the server is to read before it, without an
    /// answer for the client.
    pub(super) fn hear(&mut self, xid: i32, op: &mut Op, tree: &Tree) -> Option<Op> {
        let late = self.late.pop_front();
        if let Op::Get { path, watch } = op {
            match self.bug {
                PipelineBug::ReadOvertakes => {
                    let answer = Answer::node(tree, path);
                    self.early.insert(xid, (tree.last_zxid(), answer));
                }
                PipelineBug::WatchLate if std::mem::take(watch) => {
                    let path = path.clone();
                    self.late.push_back(Op::Get { path, watch: true });
                }
                _ => {}
            }
        }
        late
    }

    /// Changes the answer to a request.
    pub(super) fn answer(&mut self, xid: i32, answer: (Zxid, Answer)) -> (Zxid, Answer) {
        self.early.remove(&xid).unwrap_or(answer)
    }

    /// Changes the order of what a client is sent.
    pub(super) fn send(&self, sent: &mut [u8]) {
        let size = |sent: &[u8]| {
            let frame = frame::split(sent, usize::MAX).ok().flatten()?;
            Some(frame::LENGTH_SIZE + frame.len())
        };
        if self.bug == PipelineBug::AnswerOvertakes
            && let Some(first) = size(sent)
            && let Some(second) = size(&sent[first..])
        {
            sent[..first + second].rotate_left(first);
        }
    }
}
