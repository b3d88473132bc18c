//! Injected bugs in the request pipeline, which the simulator's checks must detect.
//!
//! The simulator runs the real pipeline, and emulates a bug by altering the requests that it reads
//! and the responses that the client receives.

use std::collections::{BTreeMap, VecDeque};

use clap::ValueEnum;
use quorate_proto::{Zxid, frame};
use quorate_server::tree::Tree;

use super::model::{Answer, Op};

/// A bug in the pipeline.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum PipelineBug {
    /// Swaps two responses.
    AnswerOvertakes,
    /// Serves a read immediately, ahead of the session's earlier writes.
    ReadOvertakes,
    /// Sets a watch some time after the read that requested it.
    WatchLate,
}

/// A bug on one connection.
#[derive(Debug)]
pub(super) struct Bugged {
    bug: PipelineBug,
    /// Premature responses, each with the zxid of the tree at that time.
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

    /// Alters a request. May return an extra request for the server to read first, whose response
    /// is hidden from the client.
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

    /// Alters the response to a request.
    pub(super) fn answer(&mut self, xid: i32, answer: (Zxid, Answer)) -> (Zxid, Answer) {
        self.early.remove(&xid).unwrap_or(answer)
    }

    /// Reorders the responses to a client.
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
