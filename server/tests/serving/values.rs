//! Values with watch events (spec: extensions, section 7).

use quorate_proto::jute::{Decode, Encode, Reader};
use quorate_proto::{
    Acl, AddWatchMode, EventType, Extensions, GetDataResponse, OpCode, Perms, ReplyHeader,
    WatchRequest, WatchedRequest, WatcherEvent, WatcherType, xid,
};
use quorate_server::Server;
use quorate_testkit::raw::{RawClient, read, request, watched};

use super::{OK, connect, server};

const PATH: &str = "/key";

/// A read, followed by the number of a feature.
struct Subscribing(WatchedRequest<'static>, i32);

impl Encode for Subscribing {
    fn encode(&self, out: &mut Vec<u8>) {
        self.0.encode(out);
        self.1.encode(out);
    }
}

/// A subscription, followed by its credit.
struct WithCredit(Subscribing, u8);

impl Encode for WithCredit {
    fn encode(&self, out: &mut Vec<u8>) {
        self.0.encode(out);
        out.push(self.1);
    }
}

/// A request that sets the ACL of any version of the znode.
struct SetAcl(Perms);

impl Encode for SetAcl {
    fn encode(&self, out: &mut Vec<u8>) {
        PATH.encode(out);
        vec![Acl::world(self.0)].encode(out);
        (-1_i32).encode(out);
    }
}

/// A server with the znode, a client that watches it, and one that writes it.
struct Scene {
    _server: Server,
    watcher: RawClient,
    writer: RawClient,
}

impl Scene {
    fn new() -> Self {
        let (server, address) = server(|_| {});
        let mut writer = connect(address);
        assert_eq!(writer.create(PATH, b"", 0), OK);
        Scene {
            _server: server,
            watcher: connect(address),
            writer,
        }
    }

    fn read_and_subscribe(&mut self) {
        let read = Subscribing(watched(PATH), Extensions::NEXT_VALUE);
        assert_eq!(self.watcher.ask(OpCode::GetData, &read), OK);
    }

    fn subscribe(&mut self) {
        let read = Subscribing(read(PATH), Extensions::NEXT_VALUE);
        assert_eq!(self.watcher.ask(OpCode::Exists, &read), OK);
    }

    fn watch_persistently(&mut self) {
        let kind = AddWatchMode::Persistent.number();
        let watch = WatchRequest { path: PATH, kind };
        assert_eq!(self.watcher.ask(OpCode::AddWatch, &watch), OK);
    }

    /// Writes the values, and returns the value of each resulting event, or `-` if it has none.
    fn events_after(&mut self, values: &[&str]) -> Vec<String> {
        for value in values {
            assert_eq!(self.writer.set(PATH, value.as_bytes()), OK);
        }
        let last = request(1_000, OpCode::Exists, &read("/"));
        self.watcher.send(&last).unwrap();
        let mut events = Vec::new();
        loop {
            let frame = self.watcher.read_frame().unwrap().unwrap();
            let mut frame = Reader::new(&frame);
            let header: ReplyHeader = frame.read().unwrap();
            if header.xid != xid::NOTIFICATION {
                return events;
            }
            let event: WatcherEvent<'_> = frame.read().unwrap();
            assert_eq!((event.kind, event.path), (EventType::NodeDataChanged, PATH));
            if frame.is_empty() {
                events.push("-".to_owned());
                continue;
            }
            let GetDataResponse { data, stat } = frame.read().unwrap();
            assert_eq!(stat.mzxid, header.zxid);
            events.push(String::from_utf8(data.unwrap().to_vec()).unwrap());
        }
    }
}

#[test]
fn oneshot_watch_gets_one_value_and_then_one_plain_event() {
    let mut scene = Scene::new();
    scene.read_and_subscribe();
    assert_eq!(scene.events_after(&["a", "b", "c", "d"]), ["a", "-"]);
    // The subscription needs a watch, and is not kept for a later one.
    scene.subscribe();
    assert_eq!(scene.watcher.ask(OpCode::GetData, &watched(PATH)), OK);
    assert_eq!(scene.events_after(&["e", "f"]), ["-"]);
}

#[test]
fn each_subscription_yields_one_more_value() {
    let mut scene = Scene::new();
    assert_eq!(scene.watcher.ask(OpCode::GetData, &watched(PATH)), OK);
    for value in ["a", "b", "c"] {
        scene.subscribe();
        assert_eq!(scene.events_after(&[value]), [value]);
    }
}

#[test]
fn subscription_yields_values_until_its_credit_is_used_up() {
    let mut scene = Scene::new();
    let mut events = |credits: &[u8], values: &[&str]| {
        for &credit in credits {
            let read = WithCredit(Subscribing(watched(PATH), Extensions::NEXT_VALUE), credit);
            assert_eq!(scene.watcher.ask(OpCode::GetData, &read), OK);
        }
        scene.events_after(values)
    };
    let small = ["a", "b", "c", "d", "e"];
    assert_eq!(events(&[3], &small), ["a", "b", "c", "-"]);
    assert_eq!(events(&[0], &small), ["-"]);
    // A subscription replaces the credit of the previous one.
    assert_eq!(events(&[2, 2], &small), ["a", "b", "-"]);
    let large = &*"x".repeat(1024);
    assert_eq!(events(&[4], &[large; 4]), [large, large, "-"]);
}

#[test]
fn omitted_or_withheld_value_consumes_the_oneshot_watch() {
    let mut scene = Scene::new();
    scene.read_and_subscribe();
    assert_eq!(scene.events_after(&[&"large".repeat(4_000), "a"]), ["-"]);

    scene.read_and_subscribe();
    let hidden = SetAcl(Perms::WRITE | Perms::ADMIN);
    assert_eq!(scene.writer.ask(OpCode::SetAcl, &hidden), OK);
    assert!(scene.events_after(&["secret"]).is_empty());
    assert_eq!(scene.writer.ask(OpCode::SetAcl, &SetAcl(Perms::ALL)), OK);
    assert!(scene.events_after(&["public"]).is_empty());
}

#[test]
fn subscription_of_a_oneshot_watch_does_not_pass_to_a_persistent_one() {
    let mut scene = Scene::new();
    scene.watch_persistently();
    scene.read_and_subscribe();
    assert_eq!(scene.events_after(&["a", "b", "c"]), ["a", "-", "-"]);

    scene.read_and_subscribe();
    let kind = WatcherType::Data.number();
    let removal = WatchRequest { path: PATH, kind };
    assert_eq!(scene.watcher.ask(OpCode::RemoveWatches, &removal), OK);
    assert_eq!(scene.events_after(&["d"]), ["-"]);
}

#[test]
fn reserved_feature_is_neither_advertised_nor_honored() {
    const RESERVED: i32 = 32;
    let mut scene = Scene::new();
    let (_, extensions) = scene.watcher.get(Extensions::PATH);
    let features = Extensions::from_slice(&extensions).unwrap().features;
    assert_eq!(features & RESERVED, 0);
    scene.watch_persistently();
    let subscribing = Subscribing(watched(PATH), RESERVED);
    assert_eq!(scene.watcher.ask(OpCode::GetData, &subscribing), OK);
    assert_eq!(scene.events_after(&["a", "b"]), ["-", "-"]);
}
