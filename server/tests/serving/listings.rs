//! Abridged listings (spec: extensions, section 8).

use quorate_proto::abridgement::Abridgement;
use quorate_proto::jute::{Decode, Encode};
use quorate_proto::{Acl, CreateRequest, ErrorCode, GetChildren2Response, OpCode, Perms};
use quorate_testkit::raw::{RawClient, read, znode};

use super::{OK, connect, server};

const PATH: &str = "/queue";
const SEQUENTIAL: i32 = 2;

/// A listing of the queue, followed by these bytes.
struct Listing<'a>(&'a [u8]);

impl Encode for Listing<'_> {
    fn encode(&self, out: &mut Vec<u8>) {
        read(PATH).encode(out);
        out.extend_from_slice(self.0);
    }
}

fn abridgement() -> Vec<u8> {
    let abridgement = Abridgement {
        kinds: vec!["n-"],
        stems: vec!["own-n-"],
        count: 1,
    };
    abridgement.to_vec()
}

fn create_queue(client: &mut RawClient) {
    assert_eq!(client.create(PATH, b"", 0), OK);
    for stem in ["n-", "n-", "n-", "own-n-", "n-"] {
        assert_eq!(
            client.create(&format!("{PATH}/{stem}"), b"", SEQUENTIAL),
            OK
        );
    }
}

#[test]
fn abridged_listing_omits_names_but_keeps_the_stat() {
    let (_server, address) = server(|_| {});
    let mut client = connect(address);
    create_queue(&mut client);
    let (_, body) = client.call(OpCode::GetChildren2, &Listing(&abridgement()));
    let listed = GetChildren2Response::from_slice(&body).unwrap();
    assert_eq!(
        listed.children,
        ["n-0000000000", "n-0000000002", "own-n-0000000003"]
    );
    assert_eq!(listed.stat.num_children, 5);
}

#[test]
fn truncated_abridgement_gets_the_full_listing() {
    let (_server, address) = server(|_| {});
    let mut client = connect(address);
    create_queue(&mut client);
    let fields = abridgement();
    for length in 0..fields.len() {
        let (_, body) = client.call(OpCode::GetChildren2, &Listing(&fields[..length]));
        let listed = GetChildren2Response::from_slice(&body).unwrap();
        assert_eq!(listed.children.len(), 5, "{length} bytes");
    }
}

#[test]
fn abridged_listing_needs_the_read_permission() {
    let (_server, address) = server(|_| {});
    let mut client = connect(address);
    let acl = Some(vec![Acl::world(Perms::CREATE)]);
    let unreadable = CreateRequest {
        acl,
        ..znode(PATH, b"", 0)
    };
    assert_eq!(client.ask(OpCode::Create, &unreadable), OK);
    let listed = client.ask(OpCode::GetChildren, &Listing(&abridgement()));
    assert_eq!(listed, ErrorCode::NO_AUTH);
}

#[test]
fn large_selection_gets_the_full_listing() {
    let (_server, address) = server(|_| {});
    let mut client = connect(address);
    create_queue(&mut client);
    let long = format!("{PATH}/{}", "x".repeat(70_000));
    assert_eq!(client.create(&long, b"", 0), OK);
    let (_, body) = client.call(OpCode::GetChildren2, &Listing(&abridgement()));
    let listed = GetChildren2Response::from_slice(&body).unwrap();
    assert_eq!(listed.children.len(), 6);
}
