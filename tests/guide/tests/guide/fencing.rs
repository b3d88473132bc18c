//! The program of the chapter on fencing bills an invoice exactly once, on PostgreSQL.
//!
//! The program has no hooks. To catch it at a statement, a test locks the row that the statement
//! needs, and waits until PostgreSQL reports the program as blocked.

use std::time::{Duration, Instant};

use quorate_recipes::Lock;
use quorate_testkit::process::{Signal, is_paused, signal};
use quorate_testkit::{eventually, wait_until};

use crate::lab::{Lab, Program};
use crate::markdown::block;
use crate::postgresql::{Connection, Postgresql};

const PAGE: &str = include_str!("../../../../recipes/src/guide/fencing.md");
const LOCK: &str = "/locks/invoices";

/// The page's timeout of ten seconds, and a margin for a loaded machine.
const TAKEOVER: Duration = Duration::from_secs(30);

/// Blocks the program's debit, after which its transaction is unbalanced.
const BLOCK_DEBIT: &str = "SELECT FROM ledger WHERE account = 'customers' FOR UPDATE";

const UNBILLED: [i64; 2] = [0, 0];
const BILLED_ONCE: [i64; 2] = [-100, 100];

#[test]
fn program_begins_its_transactions_with_the_statements_of_the_sql_block() {
    let program = block(PAGE, "async fn main");
    let (_, function) = program.split_once("async fn begin_fenced").unwrap();
    let literals = function.split('"').skip(1).step_by(2);
    let sql = literals.filter(|literal| literal.starts_with(char::is_uppercase));
    let in_program: Vec<&str> = sql.flat_map(statements).collect();

    let sql_block = block(PAGE, "UPDATE fences");
    assert_eq!(in_program, statements(sql_block).collect::<Vec<_>>());
}

#[test]
fn cancelled_transaction_is_rolled_back_before_its_connection_is_reused() {
    let Some(bank) = Bank::open() else { return };
    let (holder, blocker) = bank.start_blocked_by(BLOCK_DEBIT);

    let client = bank.lab.client();
    client.block_on(client.delete_recursive(LOCK)).unwrap();
    let holder = holder.prints("retrying after a lost lock");
    // The debit of the cancelled work runs only now.
    blocker.run("COMMIT");

    holder.prints("invoices billed: 1").exits_with(0);
    assert_eq!(bank.balances(), BILLED_ONCE);
}

#[test]
fn successor_replaces_a_holder_that_is_paused_before_its_transaction() {
    let Some(bank) = Bank::open() else { return };
    let client = bank.lab.client();
    let lock = Lock::new(&client, LOCK);
    let guard = client.block_on(lock.acquire()).unwrap();
    let holder = bank.start("holder");
    bank.lab.await_children(LOCK, 2);
    // Keeps the holder from beginning its transaction when it acquires the lock.
    let backend = bank.await_holder("state = 'idle'");
    signal(backend, Signal::STOP);
    wait_until("the backend is paused", || is_paused(backend));
    drop(guard);
    let holder = holder.prints("billing with token");
    holder.pause();

    bank.assert_takeover();
    signal(backend, Signal::CONT);
    holder.resume_until_exit();
    assert_eq!(bank.balances(), BILLED_ONCE);
}

#[test]
fn successor_replaces_a_holder_that_is_paused_inside_its_transaction() {
    let Some(bank) = Bank::open() else { return };
    let (holder, blocker) = bank.start_blocked_by(BLOCK_DEBIT);
    holder.pause();
    blocker.run("COMMIT");
    bank.await_holder("state = 'idle in transaction'");

    bank.assert_takeover();
    holder.resume_until_exit();
    assert_eq!(bank.balances(), BILLED_ONCE);
}

#[test]
fn successor_replaces_a_holder_that_is_paused_during_a_large_read() {
    let Some(bank) = Bank::open() else { return };
    // Several times what the buffers of a TCP connection hold.
    let enlarge =
        "ALTER TABLE invoices ADD scan TEXT; UPDATE invoices SET scan = repeat('x', 32 << 20)";
    bank.admin.run(enlarge);
    let (holder, blocker) = bank.start_blocked_by("SELECT FROM invoices FOR UPDATE");
    holder.pause();
    blocker.run("COMMIT");
    bank.await_holder("wait_event = 'ClientWrite'");

    bank.assert_takeover();
    holder.resume_until_exit();
    assert_eq!(bank.balances(), BILLED_ONCE);
}

/// A resumed holder usually notices its loss before it sends the fence, so this test stands in for
/// the successor. Its transaction overtakes a request that is already in flight.
#[test]
fn fence_rejects_a_holder_that_a_later_token_has_overtaken() {
    let Some(bank) = Bank::open() else { return };
    let (holder, successor) = bank.start_blocked_by("UPDATE fences SET token = 1::BIGINT << 62");
    successor.run("COMMIT");

    holder.prints("has a later token").exits_with(1);
    assert_eq!(bank.balances(), UNBILLED);
}

#[test]
fn fence_stores_the_token_of_a_holder_that_has_only_read() {
    let Some(bank) = Bank::open() else { return };
    bank.admin.run("DELETE FROM invoices");
    let holder = bank.start("holder").prints("invoices billed: 0");

    let token: i64 = bank.admin.column("SELECT token FROM fences")[0];
    holder.prints(&format!("token {token}\n")).exits_with(0);
}

#[test]
fn serializable_holder_fails_with_40001_if_the_former_holder_commits_while_it_waits() {
    let Some(bank) = Bank::open() else { return };
    let isolate = "ALTER ROLE guide SET default_transaction_isolation = serializable";
    bank.admin.run(isolate);
    let (holder, former) = bank.start_blocked_by("UPDATE fences SET token = 1");
    former.run("COMMIT");
    holder.prints("40001").exits_with(1);

    bank.start("retry").exits_with(0);
    assert_eq!(bank.balances(), BILLED_ONCE);
}

fn statements(script: &str) -> impl Iterator<Item = &str> {
    script.trim().split_terminator(';').map(str::trim)
}

/// A Quorate server, and a database with the page's tables.
struct Bank {
    lab: Lab,
    admin: Connection,
    postgresql: Postgresql,
}

impl Bank {
    /// Starts both servers, or reports the test as skipped if PostgreSQL is not installed.
    fn open() -> Option<Self> {
        let postgresql = Postgresql::start()?;
        let admin = postgresql.connect();
        admin.run(block(PAGE, "CREATE TABLE fences"));
        admin.run(block(PAGE, "CREATE TABLE ledger"));
        Some(Bank {
            lab: Lab::new(),
            admin,
            postgresql,
        })
    }

    fn start(&self, name: &str) -> Program {
        let heading = "a_program_that_fences_its_transactions";
        let url = self.postgresql.url(name);
        self.lab
            .start_with(heading, name, &[("DATABASE_URL", &url)])
    }

    /// Starts the holder, and waits until it is blocked by a transaction that has run `statement`.
    /// Also returns the connection of that transaction.
    fn start_blocked_by(&self, statement: &str) -> (Program, Connection) {
        let blocker = self.postgresql.connect();
        blocker.run("BEGIN");
        blocker.run(statement);
        let holder = self.start("holder");
        self.await_holder("wait_event_type = 'Lock'");
        (holder, blocker)
    }

    /// Waits until the holder's connection meets `condition`, and returns its backend's process id.
    fn await_holder(&self, condition: &str) -> u32 {
        let query = format!(
            "SELECT pid FROM pg_stat_activity WHERE application_name = 'holder' AND {condition}"
        );
        let pid: i32 = eventually(&query, || self.admin.column(&query).pop());
        pid.cast_unsigned()
    }

    /// Checks that a second process bills the invoice in time, while the holder stays paused.
    fn assert_takeover(&self) {
        assert_eq!(self.balances(), UNBILLED);
        let started = Instant::now();
        let successor = self.start("successor").prints("invoices billed: 1");
        let waited = started.elapsed();
        assert!(waited < TAKEOVER, "the successor waited for {waited:?}");
        successor.exits_with(0);
        assert_eq!(self.balances(), BILLED_ONCE);
    }

    /// Returns the balances of the customers and of the sales.
    fn balances(&self) -> Vec<i64> {
        self.admin
            .column("SELECT balance FROM ledger ORDER BY account")
    }
}
