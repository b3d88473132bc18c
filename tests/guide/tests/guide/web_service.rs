//! The web service meets each need that its chapter names.

use std::io::{Read, Write};
use std::net::TcpStream;

use quorate_recipes::client::{Acl, Perms};
use quorate_recipes::{Config, Lock};
use quorate_testkit::ports::free_port;
use quorate_testkit::relay::Relay;
use quorate_testkit::{PATIENCE, wait_until};
use rustix::process::Signal;

use crate::lab::{Lab, Program};

const INSTANCES: &str = "/services/shop";
const ORDER: &str = "/shop/orders/17";
const PAY: &str = "POST /orders/17/payment";

/// The address of a running service.
struct Shop(String);

impl Shop {
    fn start(lab: &Lab, servers: &str) -> (Program, Self) {
        let address = format!("127.0.0.1:{}", free_port());
        let program = lab.start_with("a_web_service", &address, &[("SERVERS", servers)]);
        (program.prints("listening"), Shop(address))
    }

    fn start_ready(lab: &Lab) -> (Program, Self) {
        let (program, shop) = Self::start(lab, &lab.servers());
        shop.becomes_ready();
        (program, shop)
    }

    fn becomes_ready(&self) {
        wait_until("the service is ready", || self.status("GET /ready") == 200);
    }

    fn send(&self, request: &str) -> TcpStream {
        let mut stream = TcpStream::connect(&self.0).unwrap();
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        let head = format!("{request} HTTP/1.1\r\nHost: shop\r\nConnection: close\r\n\r\n");
        stream.write_all(head.as_bytes()).unwrap();
        stream
    }

    fn status(&self, request: &str) -> u16 {
        response(self.send(request))[9..12].parse().unwrap()
    }
}

fn response(mut stream: TcpStream) -> String {
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    response
}

fn set_fee(lab: &Lab, fee: &str) {
    let client = lab.client();
    let config = Config::new(&client, "/shop/fee");
    client.block_on(config.set(&fee.to_owned())).unwrap();
}

/// Waits until `path` has no children, or has been removed as an empty container.
fn becomes_empty(lab: &Lab, path: &str) {
    let client = lab.client();
    wait_until(path, || {
        let stat = client.block_on(client.exists(path)).unwrap();
        stat.is_none_or(|stat| stat.num_children == 0)
    });
}

#[test]
fn starts_in_an_outage_and_stays_ready_in_the_next() {
    let lab = Lab::new();
    let relay = Relay::to(lab.servers());
    relay.cut();
    let (program, shop) = Shop::start(&lab, relay.address());
    let statuses = || ["GET /live", "GET /ready", PAY].map(|request| shop.status(request));
    assert_eq!(statuses(), [200, 503, 503]);

    relay.heal();
    shop.becomes_ready();
    lab.await_children(INSTANCES, 1);
    let program = program.prints("round 1,");

    relay.cut();
    assert_eq!(statuses(), [200, 200, 503]);
    let program = program.prints("lost");
    program.stop();
}

#[test]
fn invalid_fee_leaves_the_last_valid_one() {
    let lab = Lab::new();
    set_fee(&lab, "7");
    let (program, shop) = Shop::start_ready(&lab);
    set_fee(&lab, "seven");
    let _program = program.prints("keeping the previous one");
    assert_eq!(shop.status("GET /ready"), 200);
    assert!(response(shop.send(PAY)).ends_with("a fee of 7\n"));
}

#[test]
fn unreadable_fee_leaves_the_service_ready() {
    let lab = Lab::new();
    set_fee(&lab, "7");
    let (program, shop) = Shop::start_ready(&lab);
    let client = lab.client();
    let write_only = [Acl::world(Perms::WRITE)];
    let hidden = client.set_acl("/shop/fee", &write_only, None);
    client.block_on(hidden).unwrap();
    let changed = client.set_data("/shop/fee", "8", None);
    client.block_on(changed).unwrap();
    let program = program.prints("retrying");
    assert_eq!(shop.status("GET /ready"), 200);
    program.stop();
}

#[test]
fn busy_lock_is_a_conflict_and_abandoned_requests_leave_nothing() {
    let lab = Lab::new();
    let (program, shop) = Shop::start_ready(&lab);
    let client = lab.client();
    let guard = client.block_on(Lock::new(&client, ORDER).acquire());
    assert_eq!(shop.status(PAY), 409);
    drop([(); 20].map(|()| shop.send(PAY)));
    drop(guard.unwrap());
    becomes_empty(&lab, ORDER);

    let working = shop.send("POST /orders/18/payment");
    let _program = program.prints("paying order 18");
    drop(working);
    becomes_empty(&lab, "/shop/orders/18");
}

#[test]
fn sigterm_deregisters_hands_over_and_drains() {
    let lab = Lab::new();
    let (leader, shop) = Shop::start_ready(&lab);
    let leader = leader.prints("sweeping");
    let (standby, _) = Shop::start_ready(&lab);
    lab.await_children(INSTANCES, 2);
    lab.await_children("/shop/sweeper", 2);
    assert!(!standby.has_printed("sweeping"));

    let request = shop.send(PAY);
    let leader = leader.prints("paying order 17");
    leader.signal(Signal::TERM);
    lab.await_children(INSTANCES, 1);
    assert!(response(request).ends_with("a fee of 3\n"));
    leader.exits_with(0);
    standby.prints("sweeping").stop();
}
