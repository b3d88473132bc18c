//! The guide's SQL statements stop the writes of a former holder, on PostgreSQL.
//!
//! Each holder bills a customer unless that has been done. The first one pauses between its read and
//! its write: its connection stays open and sends nothing, while its successor does the same work.

use std::thread;

use quorate_testkit::wait_until;

use crate::markdown::block;
use crate::postgresql::{Connection, Postgresql};

const PAGE: &str = include_str!("../../../../recipes/src/guide/fencing.md");

/// The first holder's token, as large as those of a restored ensemble.
const TOKEN: i64 = 500_000 << 32;

/// The two ways to bill: by a new row, and in an existing one.
const WRITES: [&str; 2] = [
    "INSERT INTO invoices VALUES (1)",
    "UPDATE invoices SET sent = sent + 1",
];
const COUNT_BILLS: &str = "SELECT sum(sent) FROM invoices";

#[test]
fn fence_rejects_a_holder_that_paused_before_its_transaction() {
    for_each_write(fence(), |mut paused, mut successor, _| {
        assert!(paused.begin_and_find_unbilled());
        paused.commit();
        successor.bill_once();
        assert!(!paused.begin());
        assert_eq!(successor.bills(), 1);
    });
}

#[test]
fn fence_rejects_a_holder_that_resumes_after_its_successor_has_only_read() {
    for_each_write(fence(), |mut paused, mut successor, _| {
        assert!(paused.begin_and_find_unbilled());
        paused.commit();
        assert!(successor.begin_and_find_unbilled());
        successor.commit();
        assert!(!paused.begin());
        successor.bill_once();
        assert_eq!(successor.bills(), 1);
    });
}

#[test]
fn fence_aborts_a_holder_that_paused_inside_its_transaction() {
    for_each_write(fence(), |mut paused, mut successor, _| {
        assert!(paused.begin_and_find_unbilled());
        successor.bill_once();
        let error = paused.write().unwrap_err();
        assert!(error.contains("connection to server was lost"), "{error}");
        assert_eq!(successor.bills(), 1);
    });
}

#[test]
fn fence_delays_the_successor_until_a_briefly_paused_holder_commits() {
    for_each_write(fence(), |mut paused, mut successor, observer| {
        assert!(paused.begin_and_find_unbilled());
        thread::scope(|scope| {
            scope.spawn(|| successor.bill_once());
            wait_until("the successor waits for the fence row", || {
                observer.run("SELECT count(*) FROM pg_locks WHERE NOT granted") == "1"
            });
            paused.write().unwrap();
            paused.commit();
        });
        assert_eq!(successor.bills(), 1);
    });
}

#[test]
fn unfenced_holder_bills_twice_after_a_pause_before_its_transaction() {
    for_each_write("BEGIN", |mut paused, mut successor, _| {
        assert!(paused.begin_and_find_unbilled());
        paused.commit();
        successor.bill_once();
        assert!(paused.begin());
        paused.write().unwrap();
        paused.commit();
        assert_eq!(successor.bills(), 2);
    });
}

#[test]
fn unfenced_holder_bills_twice_after_a_pause_inside_its_transaction() {
    for_each_write("BEGIN", |mut paused, mut successor, _| {
        assert!(paused.begin_and_find_unbilled());
        successor.bill_once();
        paused.write().unwrap();
        paused.commit();
        assert_eq!(successor.bills(), 2);
    });
}

/// Returns the statements with which the page begins a transaction.
fn fence() -> &'static str {
    block(PAGE, "UPDATE fences")
}

fn statements(script: &str) -> impl Iterator<Item = &str> {
    script.trim().split_terminator(';')
}

/// Runs `scenario` on new tables for each of [`WRITES`]. It receives two successive holders, which
/// begin their transactions with `opening`, and a third connection.
fn for_each_write(opening: &'static str, scenario: fn(Holder, Holder, &mut Connection)) {
    let Some(server) = Postgresql::start() else {
        return;
    };
    let mut admin = server.connect();
    for write in WRITES {
        println!("billing with {write}");
        for statement in statements(block(PAGE, "CREATE TABLE fences")) {
            admin.run(statement);
        }
        admin.run("CREATE TABLE invoices AS SELECT 0 AS sent");
        let holder = |token| Holder {
            connection: server.connect(),
            token,
            opening,
            write,
        };
        scenario(holder(TOKEN), holder(TOKEN + 1), &mut admin);
        admin.run("DROP TABLE fences, invoices");
    }
}

/// A process that believes that it holds the lock.
struct Holder {
    connection: Connection,
    token: i64,
    opening: &'static str,
    write: &'static str,
}

impl Holder {
    /// Begins a transaction. If the fence rejects the token, rolls back and returns false.
    fn begin(&mut self) -> bool {
        for statement in statements(self.opening) {
            let bound = statement.replace("$1", &self.token.to_string());
            if self.connection.run(&bound) == "UPDATE 0" {
                self.connection.run("ROLLBACK");
                return false;
            }
        }
        true
    }

    fn begin_and_find_unbilled(&mut self) -> bool {
        assert!(self.begin(), "the fence rejected the current holder");
        self.bills() == 0
    }

    fn bills(&mut self) -> u32 {
        self.connection.run(COUNT_BILLS).parse().unwrap()
    }

    fn write(&mut self) -> Result<String, String> {
        self.connection.try_run(self.write)
    }

    fn commit(&mut self) {
        assert_eq!(self.connection.run("COMMIT"), "COMMIT");
    }

    /// Does the whole work without a pause.
    fn bill_once(&mut self) {
        if self.begin_and_find_unbilled() {
            self.write().unwrap();
        }
        self.commit();
    }
}
