//! The data behind the console's pages. `tests/console` tests the pages.

use std::net::SocketAddr;

use quorate_proto::{
    Acl, AddWatchMode, CreateMode, ErrorCode, OpCode, Perms, SetAclRequest, WatchRequest,
};
use quorate_server::Ensemble;
use quorate_server::config::{Config, FourLetterWords, Secret};
use quorate_testkit::eventually;
use quorate_testkit::process::word;
use quorate_testkit::raw::watched;
use serde_json::{Value, json};

use super::{
    Answer, OK, OPERATOR, SUPER, ask, connect, create_ephemeral, get_as_operator, server_with_admin,
};
use crate::serving::{ensemble, mine, tolerate_load};

fn with_console(config: &mut Config) {
    config.admin_enabled = true;
    config.admin_port = Some(0);
    config.admin_console_enabled = true;
    config.super_digest = Some(Secret::new(SUPER));
}

fn show(admin: SocketAddr, what: &str) -> Value {
    get_as_operator(admin, &format!("/console/data/{what}"))
        .is(200)
        .json()
}

/// Returns one field of each row.
fn column(rows: &Value, field: &str) -> Vec<Value> {
    let rows = rows.as_array().unwrap().iter();
    rows.map(|row| row[field].clone()).collect()
}

/// Returns the admin port of the first member.
fn admin_of(ensemble: &Ensemble) -> SocketAddr {
    let first = ensemble.server(ensemble.ids()[0]).unwrap();
    first.admin_addr().unwrap()
}

#[test]
fn console_shows_ephemerals_and_watches_of_a_session_on_another_member() {
    let (ensemble, addresses) = ensemble(Ensemble::builder().configure(|config| {
        tolerate_load(config);
        with_console(config);
        config.four_letter_words = FourLetterWords::from_list("cons,wchl");
    }));
    let mut client = connect(addresses[1]);
    create_ephemeral(&mut client, "/e");
    client.call(OpCode::GetData, &watched("/e"));
    client.call(OpCode::GetChildren, &watched("/e"));
    client.call(OpCode::Exists, &watched("/x\ndata\t/forged"));
    let kind = AddWatchMode::PersistentRecursive.number();
    let recursive = WatchRequest { path: "/", kind };
    assert_eq!(client.ask(OpCode::AddWatch, &recursive), OK);
    connect(addresses[0]).sync();

    let what = format!("session?id={:#x}", client.session().id);
    let session = eventually("the other member responds in time", || {
        client.sync();
        let session = show(admin_of(&ensemble), &what);
        session["watches"]["total"].is_number().then_some(session)
    });
    assert_eq!(session["server"], ensemble.ids()[1].0);
    assert_eq!(session["client"], client.local_addr().to_string());
    assert_eq!(session["paths"], json!(["/e"]));
    let watches = json!([
        { "kind": "recursive", "path": "/" },
        { "kind": "children", "path": "/e" },
        { "kind": "data", "path": "/e" },
        { "kind": "data", "path": "/x\\ndata\\t/forged" },
    ]);
    assert_eq!(
        session["watches"],
        json!({ "total": 4, "watches": watches })
    );
    get_as_operator(admin_of(&ensemble), "/console/data/session?id=0x1").is(404);
    let usage = word(addresses[1], "wchl none\n").unwrap();
    assert!(usage.contains("requires a session id"), "{usage}");
}

#[test]
fn console_names_the_word_that_a_member_does_not_allow() {
    let (ensemble, _) = ensemble(Ensemble::builder().configure(|config| {
        tolerate_load(config);
        with_console(config);
        config.four_letter_words = FourLetterWords::from_list("srvr");
    }));
    let why = "add cons to its 4lw.commands.whitelist";
    let expected = json!([{ "id": 2, "why": why }, { "id": 3, "why": why }]);
    eventually("the other members respond in time", || {
        (show(admin_of(&ensemble), "sessions")["unavailable"] == expected).then_some(())
    });
}

#[test]
fn console_filter_and_branches_respect_acls() {
    let (_server, clients, admin) = server_with_admin(with_console);
    let mut owner = connect(clients);
    assert_eq!(owner.authenticate("digest", b"owner:a"), OK);
    assert_eq!(owner.ask(OpCode::Create, &mine("/closed")), OK);
    for path in [
        "/closed/job-0",
        "/Jobs",
        "/Jobs/b",
        "/Jobs/a",
        "/Jobs/a/job-1",
    ] {
        assert_eq!(owner.create(path, b"", 0), OK);
    }
    let found = |filter: &str| show(admin, &format!("search?filter={filter}"))["paths"].take();
    assert_eq!(
        found("JOB"),
        json!(["/Jobs", "/Jobs/a/job-1", "/closed/job-0"])
    );
    assert_eq!(found("jobs/a"), json!(["/Jobs/a", "/Jobs/a/job-1"]));
    let branch = show(admin, "branch?path=/Jobs&count=1");
    assert_eq!(branch["children"][0]["name"], "a");
    assert_eq!(
        (&branch["total"], &branch["more"]),
        (&json!(2), &json!(true))
    );

    // This user may use the console, but is not the superuser.
    let mut operator = connect(clients);
    assert_eq!(operator.authenticate("digest", b"operator:b"), OK);
    let (path, acl, version) = ("/", mine("/").acl, -1);
    let root = SetAclRequest { path, acl, version };
    assert_eq!(operator.ask(OpCode::SetAcl, &root), OK);
    let limited = |what: &str| {
        let credential = "Authorization: digest operator:b\r\n";
        ask(
            admin,
            "GET",
            &format!("/console/data/{what}"),
            credential,
            b"",
        )
        .is(200)
        .json()
    };
    assert_eq!(
        limited("search?filter=job")["paths"],
        json!(["/Jobs", "/Jobs/a/job-1"])
    );
    assert_eq!(limited("branch?path=/closed")["children"], json!([]));
}

#[test]
fn console_problems_and_holdings_respect_acls() {
    let (_server, clients, admin) = server_with_admin(with_console);
    let mut owner = connect(clients);
    assert_eq!(owner.authenticate("digest", b"owner:a"), OK);
    assert_eq!(owner.ask(OpCode::Create, &mine("/closed")), OK);
    for path in ["/closed/election", "/open", "/open/election", "/partly"] {
        assert_eq!(owner.create(path, b"", 0), OK);
    }
    assert_eq!(owner.ask(OpCode::Create, &mine("/partly/election")), OK);
    for path in ["/closed/tasks", "/open/tasks", "/partly/tasks"] {
        assert_eq!(owner.create(path, b"", 0), OK);
    }
    create_ephemeral(&mut owner, "/open/election/a-latch-0000000000");
    create_ephemeral(&mut owner, "/partly/election/a-latch-0000000000");
    let mut operator = connect(clients);
    assert_eq!(operator.authenticate("digest", b"operator:b"), OK);
    let root = SetAclRequest {
        path: "/",
        acl: mine("/").acl,
        version: -1,
    };
    assert_eq!(operator.ask(OpCode::SetAcl, &root), OK);

    let paths = |credential: &str, what: &str, list: &str| {
        let route = format!("/console/data/{what}");
        let found = ask(admin, "GET", &route, credential, b"").is(200).json();
        column(&found[list], "path")
    };
    let limited = "Authorization: digest operator:b\r\n";
    assert_eq!(
        paths(OPERATOR, "clusters", "clusters"),
        ["/closed", "/open", "/partly"]
    );
    assert_eq!(paths(limited, "clusters", "clusters"), ["/open"]);
    let session = format!("session?id={:#x}", owner.session().id);
    assert_eq!(paths(OPERATOR, &session, "recipes"), ["/open", "/partly"]);
    assert_eq!(paths(limited, &session, "recipes"), ["/open"]);
}

#[test]
fn console_sorts_and_pages_names_by_the_value_of_their_numbers() {
    let (_server, clients, admin) = server_with_admin(with_console);
    let mut client = connect(clients);
    let huge = format!("s{}", "9".repeat(40));
    let names = [
        "s", "s-1", "s0", "s00", "s2", "s2-9", "s2-10", "s2a", "s02", "s10", "s19", "s100", &huge,
        "sa",
    ];
    assert_eq!(client.create("/p", b"", 0), OK);
    for name in names.iter().rev() {
        assert_eq!(client.create(&format!("/p/{name}"), b"", 0), OK);
    }
    for (at, name) in names.iter().enumerate() {
        let page = show(admin, &format!("znode?path=/p&after={name}"));
        assert_eq!(column(&page["children"], "name"), &names[at + 1..]);
    }
}

#[test]
fn console_closes_a_session_only_for_an_operator_on_its_own_page() {
    let (_server, clients, admin) = server_with_admin(with_console);
    let mut client = connect(clients);
    create_ephemeral(&mut client, "/e");
    let path = format!("/console/data/session?session={:#x}", client.session().id);
    let close = |headers: &str| ask(admin, "DELETE", &path, headers, b"");
    close("").is(401);
    close(&format!("{OPERATOR}Sec-Fetch-Site: cross-site\r\n")).is(403);
    assert!(client.exists("/e"));
    close(OPERATOR).is(200);
    assert!(!connect(clients).exists("/e"));
    close(OPERATOR).is(404);
}

#[test]
fn console_does_not_show_receipts_as_a_group() {
    let (_server, clients, admin) = server_with_admin(with_console);
    let mut client = connect(clients);
    for parent in ["/quorate", "/quorate/receipts", "/workers"] {
        assert_eq!(client.create(parent, b"", 0), OK);
    }
    create_ephemeral(&mut client, "/quorate/receipts/a");
    create_ephemeral(&mut client, "/workers/a");
    let found = show(admin, "recipes");
    let paths = found["recipes"].as_array().unwrap().iter();
    let paths: Vec<_> = paths.map(|recipe| &recipe["path"]).collect();
    assert_eq!(paths, ["/workers"]);
}

#[test]
fn console_requires_the_login_that_clients_need() {
    let (_server, clients, admin) = server_with_admin(|config| {
        with_console(config);
        config.enforce_auth_enabled = true;
        config.enforce_auth_schemes = vec!["digest".to_owned()];
    });
    let mut client = connect(clients);
    assert_eq!(client.authenticate("digest", b"ann:secret"), OK);
    let acl = Some(vec![Acl::new(Perms::ALL, "ip", "127.0.0.1")]);
    assert_eq!(
        client.ask(
            OpCode::SetAcl,
            &SetAclRequest {
                path: "/",
                acl,
                version: -1
            }
        ),
        OK
    );
    let session = format!("session?session={:#x}", client.session().id);
    for (method, what) in [
        ("GET", "znode?path=/"),
        ("POST", "znode?path=/a"),
        ("DELETE", &session),
    ] {
        let path = format!("/console/data/{what}");
        ask(admin, method, &path, "Authorization: ip\r\n", b"").is(401);
        ask(
            admin,
            method,
            &path,
            "Authorization: digest ann:secret\r\n",
            b"",
        )
        .is(200);
    }
}

#[test]
fn console_admits_the_superuser_if_clients_need_sasl() {
    let (_server, _, admin) = server_with_admin(|config| {
        with_console(config);
        config.require_sasl = true;
        config.sasl_users.add("ann", "secret");
    });
    get_as_operator(admin, "/console/data/znode?path=/").is(200);
}

fn change(admin: SocketAddr, method: &str, query: &str, data: &[u8]) -> Answer {
    let route = format!("/console/data/znode?{query}");
    ask(admin, method, &route, OPERATOR, data)
}

#[test]
fn console_does_not_change_a_recreated_znode() {
    let (_server, clients, admin) = server_with_admin(with_console);
    let mut client = connect(clients);
    let loaded = || {
        let czxid = show(admin, "znode?path=/a")["stat"]["czxid"].take();
        format!("path=/a&version=0&czxid={}", czxid.as_str().unwrap())
    };
    assert_eq!(client.create("/a", b"old", 0), OK);
    let old = loaded();
    change(admin, "DELETE", &old, b"").is(200);
    change(admin, "PUT", &old, b"mine").is(404);
    assert_eq!(client.create("/a", b"restored", 0), OK);
    for method in ["PUT", "DELETE"] {
        let answer = change(admin, method, &old, b"mine");
        answer.is(409).has("created again");
        change(admin, method, "path=/a&version=0&czxid=none", b"").is(400);
    }
    assert_eq!(client.get("/a"), (OK, b"restored".to_vec()));
    change(admin, "PUT", &loaded(), b"mine").is(200);
}

#[test]
fn console_protects_a_new_znode_like_its_parent() {
    let (_server, clients, admin) = server_with_admin(with_console);
    let mut owner = connect(clients);
    assert_eq!(owner.authenticate("digest", b"owner:a"), OK);
    assert_eq!(owner.ask(OpCode::Create, &mine("/closed")), OK);
    change(admin, "POST", "path=/closed/a", b"secret").is(200);
    change(admin, "POST", "path=/closed/b&acl=open", b"").is(200);
    change(admin, "POST", "path=/closed/c&acl=mine", b"").is(400);
    assert_eq!(owner.get("/closed/a"), (OK, b"secret".to_vec()));
    let mut anonymous = connect(clients);
    assert_eq!(anonymous.get("/closed/a").0, ErrorCode::NO_AUTH);
    assert_eq!(anonymous.get("/closed/b").0, OK);
}

#[test]
fn console_rejects_the_membership_and_values_that_no_client_could_write() {
    let (_server, clients, admin) = server_with_admin(|config| {
        with_console(config);
        config.jute_max_buffer = 4096;
    });
    let config = change(admin, "PUT", "path=/zookeeper/config&version=-1", b"x");
    config.is(400).has("reconfig");
    for size in [4090, 4097] {
        let large = change(admin, "POST", "path=/a", &vec![b'x'; size]);
        large.is(400).has("jute.maxbuffer=4096");
    }
    change(admin, "POST", "path=/a", &[b'x'; 4000]).is(200);
    assert_eq!(connect(clients).create("/b", &[b'x'; 4000], 0), OK);
}

#[test]
fn console_lists_the_first_watched_empty_znodes_below_a_path() {
    let (_server, clients, admin) = server_with_admin(with_console);
    let mut watchers: Vec<_> = (0..5).map(|_| connect(clients)).collect();
    let client = &mut watchers[0];
    let many: Vec<_> = (0..60).map(|n| format!("/many/{n}")).collect();
    let few = ["/a", "/a/gate", "/a/unwatched", "/a/cached", "/ab", "/many"];
    for path in few.into_iter().chain(many.iter().map(String::as_str)) {
        assert_eq!(client.create(path, b"", 0), OK);
    }
    assert_eq!(client.create("/a/value", b"1", 0), OK);
    let others = ["/a/value", "/a/missing", "/ab"];
    for path in others.into_iter().chain(many.iter().map(String::as_str)) {
        client.call(OpCode::Exists, &watched(path));
    }
    let (path, kind) = ("/a/cached", AddWatchMode::Persistent.number());
    assert_eq!(
        client.ask(OpCode::AddWatch, &WatchRequest { path, kind }),
        OK
    );
    for watcher in &mut watchers {
        watcher.call(OpCode::Exists, &watched("/a/gate"));
    }
    for path in ["/a", "/a/gate"] {
        let page = show(admin, &format!("recipes?path={path}"));
        assert_eq!(page["recipes"], json!([]));
        let rows = &page["watched"]["znodes"];
        assert_eq!(column(rows, "path"), ["/a/gate"]);
        assert_eq!(rows[0]["total"], 5);
        assert_eq!(rows[0]["sessions"].as_array().unwrap().len(), 3);
        assert_eq!(page["watched"]["complete"], true);
    }
    let page = show(admin, "recipes?path=/many");
    assert_eq!(column(&page["watched"]["znodes"], "path").len(), 50);
    assert_eq!(page["watched"]["complete"], false);
}

/// Lets `bob` use the console, and returns his view of a route.
fn admit_bob(clients: SocketAddr, admin: SocketAddr) -> impl Fn(&str, &str) -> Answer {
    let mut bob = connect(clients);
    assert_eq!(bob.authenticate("digest", b"bob:b"), OK);
    let (path, acl, version) = ("/", mine("/").acl, -1);
    let root = SetAclRequest { path, acl, version };
    assert_eq!(bob.ask(OpCode::SetAcl, &root), OK);
    move |method, what| {
        let route = format!("/console/data/{what}");
        ask(
            admin,
            method,
            &route,
            "Authorization: digest bob:b\r\n",
            b"",
        )
    }
}

#[test]
fn console_shows_no_stat_of_an_unreadable_znode() {
    let (_server, clients, admin) = server_with_admin(with_console);
    let mut owner = connect(clients);
    assert_eq!(owner.authenticate("digest", b"owner:a"), OK);
    assert_eq!(owner.create("/lock", b"", 0), OK);
    let path = "/lock/_c_1-lock-0000000000";
    let mut contender = mine(path);
    contender.flags = CreateMode::Ephemeral.number();
    assert_eq!(owner.ask(OpCode::Create, &contender), OK);
    let bob = admit_bob(clients, admin);
    let shown = |what: &str| bob("GET", what).is(200).json();

    let hidden = json!({
        "path": path, "built_in": false, "readable": false, "total": null, "children": [],
        "more": false,
    });
    assert_eq!(shown(&format!("znode?path={path}")), hidden);
    let row = shown("branch?path=/lock")["children"][0].take();
    for field in ["children", "bytes", "ephemeral"] {
        assert_eq!(row.get(field), Some(&Value::Null), "{row}");
    }
    let session = format!("{:#x}", owner.session().id);
    assert_eq!(shown(&format!("session?id={session}"))["paths"], json!([]));
    assert!(show(admin, "recipes").to_string().contains(&session));
    assert!(!shown("recipes").to_string().contains(&session));
    // A conflict would reveal the czxid, and an inherited ACL that of the parent.
    bob("DELETE", &format!("znode?path={path}&version=0&czxid=0x1")).is(403);
    bob("POST", &format!("znode?path={path}/a"))
        .is(403)
        .has("is hidden");
}

#[test]
fn console_gives_a_new_znode_the_acl_that_the_recipes_would() {
    let (_server, clients, admin) = server_with_admin(with_console);
    let mut client = connect(clients);
    let mut parent = mine("/drop");
    parent.acl = Some(vec![Acl::new(Perms::CREATE, "ip", "127.0.0.1")]);
    assert_eq!(client.ask(OpCode::Create, &parent), OK);
    change(admin, "POST", "path=/drop/a", b"").is(200);
    let acl = show(admin, "znode?path=/drop/a")["acl"].take();
    assert_eq!(acl, json!(["ip:127.0.0.1:cdrw"]));
    let quota = change(admin, "DELETE", "path=/zookeeper/quota&version=0", b"");
    quota.is(400).has("built-in");
}
