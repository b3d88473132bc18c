//! How much of a path the diagnostics show to each caller.

use std::net::SocketAddr;

use quorate_proto::jute::{Decode, Reader};
use quorate_proto::{CreateMode, ErrorCode, Extensions, OpCode, ReplyHeader, SetAclRequest};
use quorate_server::config::{Config, FourLetterWords};
use quorate_testkit::process::word;
use quorate_testkit::raw::{RawClient, read, request, watched, znode};
use quorate_testkit::wait_until;
use serde_json::json;

use super::{
    OK, OPERATOR, ask, connect, create_ephemeral, get_as_operator, restore, server_with_admin,
};
use crate::serving::mine;

const OWNER: &str = "Authorization: digest owner:a\r\n";
const COMMANDS: [&str; 4] = ["dump", "load", "watches", "watches_by_path"];

fn with_words(config: &mut Config) {
    config.four_letter_words = FourLetterWords::from_list("load,wchl");
}

/// Makes a session own, watch and load an open znode two levels below the private `/closed`.
fn use_private_tree(clients: SocketAddr) -> RawClient {
    let mut owner = connect(clients);
    assert_eq!(owner.authenticate("digest", b"owner:a"), OK);
    assert_eq!(owner.ask(OpCode::Create, &mine("/closed")), OK);
    assert_eq!(owner.create("/closed/secret", b"", 0), OK);
    let (path, flags) = ("/closed/secret/name", CreateMode::Ephemeral.number());
    assert_eq!(owner.create(path, &[7; 100_000], flags), OK);
    for _ in 0..3 {
        assert_eq!(owner.ask(OpCode::GetData, &watched(path)), OK);
    }
    owner.call(OpCode::Exists, &watched("/closed/secret-and-missing"));
    owner.sync();
    owner
}

fn command(admin: SocketAddr, name: &str, headers: &str) -> String {
    let answer = ask(admin, "GET", &format!("/commands/{name}"), headers, b"");
    answer.is(200).text().to_owned()
}

#[test]
fn commands_show_private_names_only_to_callers_that_may_list_them() {
    let (_server, clients, admin) = server_with_admin(|_| {});
    let _owner = use_private_tree(clients);
    let other = "Authorization: digest other:b\r\n";
    let proxy = "Authorization: Basic YTpi\r\n";
    for name in COMMANDS {
        for headers in ["", other, proxy] {
            let shown = command(admin, name, headers);
            assert!(shown.contains("/closed/..."), "{shown}");
            assert!(!shown.contains("secret"), "{shown}");
            assert!(shown.contains("may not list"), "{shown}");
        }
        for headers in [OWNER, OPERATOR] {
            let shown = command(admin, name, headers);
            assert!(shown.contains("/closed/secret/name"), "{shown}");
        }
        assert!(!command(admin, name, OPERATOR).contains("may not list"));
    }
}

#[test]
fn words_hide_private_names_and_keep_open_ones() {
    let (_server, clients, _) = server_with_admin(with_words);
    let mut owner = use_private_tree(clients);
    for path in ["/", "/closed", "/missing"] {
        owner.call(OpCode::Exists, &watched(path));
    }
    let watches = word(clients, &format!("wchl {:#x}\n", owner.session().id)).unwrap();
    let paths = Vec::from_iter(watches.lines().filter_map(|it| it.strip_prefix("data\t")));
    let hidden = "/closed/...";
    assert_eq!(paths, ["/", "/closed", hidden, hidden, "/missing"]);
    let load = word(clients, "load").unwrap();
    assert!(load.contains(hidden) && !load.contains("secret"), "{load}");
    assert!(load.contains("may not list") && watches.contains("may not list"));
}

/// Returns whether the server offers its load to a session.
fn offers_load(client: &mut RawClient) -> bool {
    let (_, data) = client.get(Extensions::PATH);
    Extensions::from_slice(&data).unwrap().features & Extensions::LOAD != 0
}

#[test]
fn session_gets_the_load_with_the_paths_that_it_may_list() {
    let (_server, clients, _) = server_with_admin(with_words);
    let mut owner = use_private_tree(clients);
    assert!(offers_load(&mut owner));
    let load = |client: &mut RawClient| String::from_utf8(client.get(Extensions::LOAD_PATH).1);
    assert!(load(&mut owner).unwrap().contains("/closed/secret/name"));
    let shown = load(&mut connect(clients)).unwrap();
    assert!(shown.contains("/closed/..."), "{shown}");
    assert!(!shown.contains("secret"), "{shown}");
}

#[test]
fn load_keeps_its_place_among_the_replies_of_a_session() {
    let (_server, clients, _) = server_with_admin(with_words);
    let mut client = connect(clients);
    let load = |xid| request(xid, OpCode::GetData, &read(Extensions::LOAD_PATH));
    let create = request(2, OpCode::Create, &znode("/a", b"", 0));
    let get = request(5, OpCode::GetData, &read("/a"));
    let requests = [load(1), create, load(3), load(4), get];
    client.send(&requests.concat()).unwrap();
    for xid in 1..=5 {
        let reply = client.read_frame().unwrap().unwrap();
        let header: ReplyHeader = Reader::new(&reply).read().unwrap();
        assert_eq!((header.xid, header.err), (xid, OK));
    }
}

#[test]
fn session_gets_no_load_unless_the_whitelist_has_it() {
    let (_server, clients, _) =
        server_with_admin(|config| config.four_letter_words = FourLetterWords::from_list("srvr"));
    let mut client = connect(clients);
    assert!(!offers_load(&mut client));
    assert_eq!(client.get(Extensions::LOAD_PATH).0, ErrorCode::NO_NODE);
}

#[test]
fn names_stay_hidden_after_their_tree_is_deleted() {
    let (_server, clients, admin) = server_with_admin(|_| {});
    let _owner = use_private_tree(clients);
    let mut deleter = connect(clients);
    assert_eq!(deleter.authenticate("digest", b"owner:a"), OK);
    for path in ["/closed/secret/name", "/closed/secret", "/closed"] {
        assert_eq!(deleter.delete(path), OK);
    }
    for name in ["load", "watches"] {
        let shown = command(admin, name, "");
        assert!(!shown.contains("secret"), "{shown}");
        assert!(command(admin, name, OPERATOR).contains("/closed/secret"));
    }
}

#[test]
fn names_stay_hidden_after_an_open_backup_is_restored() {
    let (_server, clients, admin) = server_with_admin(|_| {});
    let backup = get_as_operator(admin, "/commands/snapshot");
    let _owner = use_private_tree(clients);
    restore(admin, &backup.body).is(200);
    let load = |headers| ask(admin, "GET", "/commands/load", headers, b"");
    wait_until("the server serves again", || {
        load(OPERATOR).text().contains("/closed/secret")
    });
    let shown = command(admin, "load", "");
    assert!(!shown.contains("secret"), "{shown}");
}

#[test]
fn open_tree_shows_names_below_a_missing_znode() {
    let (_server, clients, admin) = server_with_admin(|_| {});
    let mut client = connect(clients);
    client.call(OpCode::Exists, &watched("/missing/name"));
    assert!(command(admin, "watches", "").contains("/missing/name"));
}

#[test]
fn caller_without_the_required_login_sees_no_name() {
    let (_server, clients, admin) = server_with_admin(|config| {
        config.enforce_auth_enabled = true;
        config.enforce_auth_schemes = vec!["digest".into()];
    });
    let mut owner = connect(clients);
    assert_eq!(owner.authenticate("digest", b"owner:a"), OK);
    create_ephemeral(&mut owner, "/open");
    assert!(command(admin, "dump", "").contains("\"/...\""));
    assert!(command(admin, "dump", OWNER).contains("\"/open\""));
}

#[test]
fn console_lists_only_the_ephemerals_that_its_user_may_list() {
    let (_server, clients, admin) = server_with_admin(|config| config.admin_console_enabled = true);
    let mut owner = use_private_tree(clients);
    create_ephemeral(&mut owner, "/open");
    // This user may use the console, but is not the superuser.
    let mut user = connect(clients);
    assert_eq!(user.authenticate("digest", b"user:b"), OK);
    let (path, acl, version) = ("/", mine("/").acl, -1);
    let root = SetAclRequest { path, acl, version };
    assert_eq!(user.ask(OpCode::SetAcl, &root), OK);

    let page = format!("/console/data/session?id={:#x}", owner.session().id);
    let show = |headers| ask(admin, "GET", &page, headers, b"");
    let shown = show("Authorization: digest user:b\r\n");
    assert_eq!(shown.json()["paths"], json!(["/open"]));
    assert!(!shown.text().contains("secret"), "{}", shown.text());
    let all = json!(["/closed/secret/name", "/open"]);
    assert_eq!(show(OPERATOR).json()["paths"], all);
}
