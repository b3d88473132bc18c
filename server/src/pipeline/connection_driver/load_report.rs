//! The request of a session for the report of the word `load` (spec: extensions, section 9).

use quorate_proto::jute::{Encode, Reader};
use quorate_proto::{ErrorCode, Extensions, GetDataResponse, OpCode, ReplyHeader, Stat, frame};

use super::state::{ConnectionDriver, Offloaded};
use crate::pipeline::monitoring::load;

impl ConnectionDriver {
    /// Returns whether a request asks for the report, and the whitelist allows that.
    pub(super) fn is_for_load_report(&self, op: OpCode, body: &[u8]) -> bool {
        const BYTES: usize = size_of::<i32>() + Extensions::LOAD_PATH.len() + size_of::<bool>();
        op == OpCode::GetData
            && body.len() == BYTES
            && Reader::new(body)
                .read::<&str>()
                .is_ok_and(|path| path == Extensions::LOAD_PATH)
            && self.service.config.answers(load::WORD)
    }

    /// Accepts no more requests until the report is sent. None may be in flight.
    pub(super) fn await_load_report(&mut self, xid: i32) {
        self.offloaded = Some(Box::new(Offloaded::LoadReport { xid }));
    }

    /// Returns the xid of the request that waits for the report, if any. The caller must then call
    /// [`finish_load_report`](Self::finish_load_report).
    pub(crate) fn pending_load_report(&self) -> Option<i32> {
        match self.offloaded.as_deref()? {
            Offloaded::LoadReport { xid } => Some(*xid),
            Offloaded::KerberosToken { .. } => None,
        }
    }

    /// Sends the report and resumes taking requests, or closes the connection if there is none.
    pub(crate) fn finish_load_report(&mut self, xid: i32, report: Option<&str>) {
        self.offloaded = None;
        let zxid = self.service.tree().last_zxid().0;
        // The events up to that zxid must precede the reply.
        self.drain_outbox();
        let Some(report) = report.filter(|_| !self.closing) else {
            return self.close_now();
        };
        let err = ErrorCode::OK;
        let response = GetDataResponse {
            data: Some(report.as_bytes()),
            stat: Stat::default(),
        };
        frame::write(&mut self.output.bytes, |out| {
            ReplyHeader { xid, zxid, err }.encode(out);
            response.encode(out);
        });
        self.record_last_request(OpCode::GetData, xid);
        self.count_reply();
    }
}
