//! Recursive watches, the permission for events, and watches that are removed, or restored after a
//! reconnect (spec: client protocol, sections 10 and 11).

use quorate_proto::EventType::{NodeChildrenChanged, NodeCreated, NodeDataChanged, NodeDeleted};
use quorate_proto::{
    AddWatchMode, CreateMode, CreateRequest, ErrorCode, EventType, OpCode, SetWatches,
    WatchRequest, WatcherType, xid,
};
use quorate_testkit::raw::{Message, Nothing, RawClient, read, watched, znode};

use super::{OK, connect, mine, server, server_and_client};

/// Returns the types of the events that precede the response to a new read.
fn events(client: &mut RawClient) -> Vec<EventType> {
    client.post(1_000, OpCode::Exists, &read("/"));
    let mut events = Vec::new();
    loop {
        match client.message() {
            Message::Event(_, event, _) => events.push(event),
            Message::Reply(header, _) if header.xid == 1_000 => return events,
            reply => assert_eq!(reply.outcome(), (xid::SET_WATCHES, OK)),
        }
    }
}

/// Restores a data watch and a child watch on `/n`, and existence watches on `exist`.
fn restore(client: &mut RawClient, relative_zxid: i64, exist: Vec<&str>) {
    let watches = SetWatches {
        relative_zxid,
        data: vec!["/n"],
        exist,
        child: vec!["/n"],
    };
    client.post(xid::SET_WATCHES, OpCode::SetWatches, &watches);
}

#[test]
fn restored_watch_fires_only_for_changes_after_the_last_seen_zxid() {
    let (_server, address) = server(|_| {});
    let [mut writer, mut behind, mut current] = [address; 3].map(connect);
    let created = writer.call(OpCode::Create, &znode("/n", b"", 0)).0.zxid;
    let both = [NodeDataChanged, NodeChildrenChanged];
    restore(&mut behind, created - 1, vec![]);
    assert_eq!(events(&mut behind), both);
    restore(&mut current, created, vec![]);
    assert_eq!(events(&mut current), []);

    assert_eq!(writer.set("/n", b"new"), OK);
    assert_eq!(writer.create("/n/child", b"", 0), OK);
    assert_eq!(events(&mut behind), [], "its watches have fired");
    assert_eq!(events(&mut current), both);
}

#[test]
fn restored_watch_reports_a_missed_change_only_with_read_permission() {
    let (_server, address) = server(|_| {});
    let [mut owner, mut other] = [address; 2].map(connect);
    assert_eq!(owner.authenticate("digest", b"owner:secret"), OK);
    assert_eq!(owner.ask(OpCode::Create, &mine("/n")), OK);
    restore(&mut owner, 0, vec!["/n"]);
    let all = [NodeDataChanged, NodeCreated, NodeChildrenChanged];
    assert_eq!(events(&mut owner), all);
    restore(&mut other, 0, vec!["/n"]);
    assert_eq!(events(&mut other), []);

    // A deleted znode has no ACL that could withhold the event.
    assert_eq!(owner.delete("/n"), OK);
    restore(&mut other, 0, vec![]);
    assert_eq!(events(&mut other), [NodeDeleted, NodeDeleted]);
}

/// Returns the events that an anonymous watcher of `/parent` and `/parent/child` gets while the
/// child is created, changed, deleted, created again, and deleted with its session.
fn anonymous_events(parent: &CreateRequest<'_>, child: CreateRequest<'_>) -> Vec<EventType> {
    let (_server, address) = server(|_| {});
    let [mut owner, mut watcher] = [address; 2].map(connect);
    assert_eq!(owner.authenticate("digest", b"owner:secret"), OK);
    assert_eq!(owner.ask(OpCode::Create, parent), OK);
    for path in [parent.path, child.path] {
        let kind = AddWatchMode::Persistent.number();
        let watch = WatchRequest { path, kind };
        assert_eq!(watcher.ask(OpCode::AddWatch, &watch), OK);
    }
    let flags = CreateMode::Ephemeral.number();
    let child = CreateRequest { flags, ..child };
    assert_eq!(owner.ask(OpCode::Create, &child), OK);
    assert_eq!(owner.set(child.path, b"new"), OK);
    assert_eq!(owner.delete(child.path), OK);
    assert_eq!(owner.ask(OpCode::Create, &child), OK);
    assert_eq!(owner.ask(OpCode::CloseSession, &Nothing), OK);
    events(&mut watcher)
}

#[test]
fn event_needs_the_read_permission_on_its_own_znode() {
    let of_child = anonymous_events(&mine("/parent"), znode("/parent/child", b"", 0));
    assert_eq!(
        of_child,
        [
            NodeCreated,
            NodeDataChanged,
            NodeDeleted,
            NodeCreated,
            NodeDeleted
        ]
    );
    let of_parent = anonymous_events(&znode("/parent", b"", 0), mine("/parent/child"));
    assert_eq!(of_parent, [NodeChildrenChanged; 4]);
}

#[test]
fn recursive_watches_on_paths_of_different_lengths_all_fire() {
    let (_server, mut client) = server_and_client(|_| {});
    let paths = ["/medium", "/the-longest", "/a"];
    for path in paths {
        assert_eq!(client.create(path, b"", 0), OK);
        let kind = AddWatchMode::PersistentRecursive.number();
        assert_eq!(
            client.ask(OpCode::AddWatch, &WatchRequest { path, kind }),
            OK
        );
    }
    for path in paths {
        let child = format!("{path}/child");
        assert_eq!(client.create(&child, b"", 0), OK);
        assert_eq!(client.set(&child, b"new"), OK);
        assert_eq!(client.delete(&child), OK);
        let all = [NodeCreated, NodeDataChanged, NodeDeleted];
        assert_eq!(events(&mut client), all, "{path}");
    }
}

/// Sets a watch of this kind on an existing znode.
fn watch(client: &mut RawClient, path: &str, kind: WatcherType) {
    let add = |mode: AddWatchMode| WatchRequest {
        path,
        kind: mode.number(),
    };
    let code = match kind {
        WatcherType::Data => client.ask(OpCode::GetData, &watched(path)),
        WatcherType::Children => client.ask(OpCode::GetChildren, &watched(path)),
        WatcherType::Persistent => client.ask(OpCode::AddWatch, &add(AddWatchMode::Persistent)),
        _ => client.ask(OpCode::AddWatch, &add(AddWatchMode::PersistentRecursive)),
    };
    assert_eq!(code, OK);
}

#[test]
fn removing_a_watch_keeps_the_other_kinds_on_its_path() {
    let (_server, mut client) = server_and_client(|_| {});
    let kinds = [
        (WatcherType::Data, &[NodeDataChanged][..]),
        (WatcherType::Children, &[NodeChildrenChanged]),
        (
            WatcherType::Persistent,
            &[NodeDataChanged, NodeChildrenChanged],
        ),
        (
            WatcherType::PersistentRecursive,
            &[NodeDataChanged, NodeCreated],
        ),
    ];
    for (kept, expected) in kinds {
        for (removed, _) in kinds.into_iter().filter(|(kind, _)| *kind != kept) {
            let path = &format!("/{kept:?}-without-{removed:?}");
            assert_eq!(client.create(path, b"", 0), OK);
            watch(&mut client, path, kept);
            watch(&mut client, path, removed);
            let kind = removed.number();
            let remove = WatchRequest { path, kind };
            assert_eq!(client.ask(OpCode::RemoveWatches, &remove), OK);
            assert_eq!(client.set(path, b"new"), OK);
            assert_eq!(client.create(&format!("{path}/child"), b"", 0), OK);
            assert_eq!(events(&mut client), expected, "{path}");
        }
    }
}

#[test]
fn overlapping_watches_notify_a_connection_once_per_change() {
    let (_server, address) = server(|_| {});
    let mut writer = connect(address);
    for path in ["/a", "/a/b", "/a/b/c"] {
        assert_eq!(writer.create(path, b"", 0), OK);
    }
    let recursive = |path| (path, WatcherType::PersistentRecursive);
    let overlaps = [
        [recursive("/a"), recursive("/a/b")],
        [recursive("/"), recursive("/a/b")],
        [recursive("/a"), recursive("/a/b/c")],
        [recursive("/a"), ("/a/b/c", WatcherType::Persistent)],
        [recursive("/a"), ("/a/b/c", WatcherType::Data)],
        [recursive("/a/b/c"), ("/a/b/c", WatcherType::Persistent)],
    ];
    // The watches of one connection must not suppress the events of another.
    let mut watchers = overlaps.map(|watches| {
        let mut watcher = connect(address);
        for (path, kind) in watches {
            watch(&mut watcher, path, kind);
        }
        (watcher, watches)
    });
    assert_eq!(writer.set("/a/b/c", b"new"), OK);
    assert_eq!(writer.delete("/a/b/c"), OK);
    assert_eq!(writer.create("/a/b/c", b"", 0), OK);
    for (watcher, watches) in &mut watchers {
        let once = [NodeDataChanged, NodeDeleted, NodeCreated];
        assert_eq!(events(watcher), once, "{watches:?}");
    }
}

#[test]
fn failed_read_sets_no_watch_except_exists_of_a_missing_znode() {
    let (_server, address) = server(|_| {});
    let [mut owner, mut other] = [address; 2].map(connect);
    assert_eq!(owner.authenticate("digest", b"owner:secret"), OK);
    assert_eq!(owner.ask(OpCode::Create, &mine("/denied")), OK);
    let mut read_and_check = |op, path| {
        let code = other.ask(op, &watched(path));
        let kind = WatcherType::Any.number();
        let check = other.ask(OpCode::CheckWatches, &WatchRequest { path, kind });
        (code, check)
    };
    for (op, watch_if_missing) in [
        (OpCode::GetData, ErrorCode::NO_WATCHER),
        (OpCode::GetChildren, ErrorCode::NO_WATCHER),
        (OpCode::GetChildren2, ErrorCode::NO_WATCHER),
        (OpCode::Exists, OK),
    ] {
        let denied = read_and_check(op, "/denied");
        assert_eq!(
            denied,
            (ErrorCode::NO_AUTH, ErrorCode::NO_WATCHER),
            "{op:?}"
        );
        let missing = read_and_check(op, "/missing");
        assert_eq!(missing, (ErrorCode::NO_NODE, watch_if_missing), "{op:?}");
    }
}
