//! Servers that grant a resumed session a longer timeout than their leader uses, as Apache
//! ZooKeeper does across a leader change.

use std::cell::RefCell;
use std::collections::BTreeMap;

use quorate_proto::ConnectResponse;
use quorate_proto::jute::{Decode as _, Encode as _};
use quorate_simulation::ensemble::interceptor::{ConnId, Interceptor, each_frame};

/// Triples the timeout in the response to each resumption, unless the client has shortened it.
#[derive(Default)]
pub(super) struct LongerTimeouts {
    /// The first timeout of each session.
    first: RefCell<BTreeMap<i64, i32>>,
}

impl Interceptor for LongerTimeouts {
    fn responses(&self, _: ConnId, frames: &mut [u8]) {
        each_frame(frames, |frame| {
            // Any other frame starts with an xid, which is never 0.
            let response = ConnectResponse::from_slice(frame).ok();
            let Some(mut response) = response.filter(|it| it.protocol_version == 0) else {
                return;
            };
            let mut first = self.first.borrow_mut();
            if first.get(&response.session_id) == Some(&response.timeout) {
                response.timeout *= 3;
            }
            first.entry(response.session_id).or_insert(response.timeout);
            let rewritten = response.to_vec();
            frame.copy_from_slice(&rewritten);
        });
    }
}
