//! The frames of the client port, in both directions.
#![no_main]

use quorate_fuzz::round_trip;
use quorate_proto::abridgement::{Abridgement, ChildIndex};
use quorate_proto::jute::{Decode, Encode, Reader};
use quorate_proto::{OpCode, SessionId, frame, path};
use quorate_server::tree::Tree;
use quorate_server::txn::{Preparer, Requester, Rules, ServerWrite};

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    let _ = frame::split(input, frame::DEFAULT_MAX_FRAME);
    let _ = str::from_utf8(input).map(path::validate);
    round_trip!(input, ConnectRequest, RequestHeader, AuthPacket, SaslToken);
    round_trip!(input, WatchedRequest, WatchRequest, SetWatches, SetWatches2);
    round_trip!(input, MultiRequest, ReconfigRequest, ChangesRequest);
    round_trip!(input, Extensions, RecallRequest, RecallEndedRequest);
    round_trip!(input, ConnectResponse, ReplyHeader, WatcherEvent);
    round_trip!(input, MultiResponse, GetAclResponse, GetChildren2Response);
    round_trip!(input, GetEphemeralsResponse, WhoAmIResponse);
    abridge(input);
    if let [selector, body @ ..] = input
        && let Some(op) = WRITES.get(usize::from(*selector))
    {
        prepare(*op, body);
    }
});

/// Decodes an abridgement, and applies it to the names in the rest of the input.
fn abridge(input: &[u8]) {
    let mut reader = Reader::new(input);
    let Ok(request) = reader.read::<Abridgement<'_>>() else {
        return;
    };
    assert_eq!(Abridgement::from_slice(&request.to_vec()).unwrap(), request);
    let names = reader.remaining().split(|byte| *byte == b'/');
    let index = ChildIndex::new(&request.kinds, names.clone().enumerate());
    if let Some(selected) = index.select(&request) {
        assert!(selected.len() <= names.count());
    }
}

const WRITES: [OpCode; 8] = [
    OpCode::Create,
    OpCode::Create2,
    OpCode::CreateContainer,
    OpCode::CreateTtl,
    OpCode::Delete,
    OpCode::SetData,
    OpCode::SetAcl,
    OpCode::Multi,
];

/// Turns a write into a transaction, which also parses its paths and ACLs.
fn prepare(op: OpCode, body: &[u8]) {
    let rules = Rules {
        skip_acl: false,
        ttl_nodes: true,
        enforce_quota: true,
        digest: true,
        list_ephemerals: true,
        reconfig: false,
        schemes: vec!["digest", "ip", "x509"],
        longest_txn: 2000,
        memory_limit: None,
    };
    let requester = Requester {
        session: SessionId(1),
        cxid: 1,
        ids: &[],
        time: 1,
        local: false,
    };
    thread_local!(static TREE: Tree = Tree::new());
    TREE.with(|tree| {
        let mut preparer = Preparer::new(tree, rules);
        preparer.prepare_internal(
            tree,
            requester,
            ServerWrite::CreateSession(1000),
            &mut Vec::new(),
        );
        preparer.prepare(tree, requester, op, body, &mut Vec::new());
    });
}
