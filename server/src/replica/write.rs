//! The requests with which a replica changes the registry or the voters.

use std::net::{Ipv4Addr, SocketAddr};

use quorate_proto::jute::Encode;
use quorate_proto::{ErrorCode, Id, OpCode};

use crate::pipeline::Service;
use crate::pipeline::write::admin_requests;

/// A conditional write, which fails if another replica has been faster.
#[derive(Debug)]
pub struct Write {
    op: OpCode,
    body: Vec<u8>,
}

impl Write {
    pub(super) fn new(op: OpCode, request: &impl Encode) -> Self {
        let mut body = Vec::new();
        request.encode(&mut body);
        Write { op, body }
    }

    /// Executes the write as the superuser. Returns `None` if the leader was lost meanwhile.
    pub async fn submit(&self, service: &Service) -> Option<ErrorCode> {
        let from = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        let ids = [Id::new("super", "")];
        admin_requests::write(service, from, &ids, self.op, &self.body).await
    }
}
