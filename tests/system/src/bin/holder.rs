//! Holds a lock with a session file, for the tests that kill, pause and restart it.
//!
//! Usage: `test-holder SERVERS FILE LOCK [SESSION_ID]`. With `SESSION_ID`, it resumes that session.
//! It prints one line for each event, and obeys one command per line of input. It exits at the end of
//! its input.
#![allow(
    clippy::print_stdout,
    clippy::unwrap_used,
    reason = "the test reads the output, and a panic fails it"
)]

use std::time::Duration;
use std::{env, io, process, thread};

use quorate_client::{Client, ClientBuilder, Session, SessionId, TlsOptions};
use quorate_recipes::{Guard, Lock};
use tokio::runtime::Builder;
use tokio::sync::mpsc;

/// Longer than any test waits, so that no expiry can pass for a close.
const SESSION_TIMEOUT: Duration = Duration::from_secs(300);

fn main() {
    let (sender, mut commands) = mpsc::unbounded_channel();
    thread::spawn(move || {
        for line in io::stdin().lines() {
            sender.send(line.unwrap()).unwrap();
        }
        process::exit(0);
    });
    let runtime = Builder::new_current_thread().enable_all().build().unwrap();
    let guard = runtime.block_on(hold(&mut commands));
    drop(runtime);
    println!("runtime dropped");
    commands.blocking_recv();
    drop(guard);
}

/// Holds the lock, and returns its guard once it is told to drop the runtime.
async fn hold(commands: &mut mpsc::UnboundedReceiver<String>) -> Guard {
    let arguments = Vec::from_iter(env::args().skip(1));
    let connecting = builder(&arguments).connect(&arguments[0]);
    let client = connecting.await.unwrap_or_else(|error| {
        println!("failed {error}");
        process::exit(1);
    });
    println!("connected {}", client.session().unwrap().id());
    let mut guard = acquire(&client, &arguments[2]).await;
    let mut client = Some(client);
    loop {
        let command = tokio::select! {
            command = commands.recv() => command.unwrap(),
            reason = guard.lost() => {
                println!("lost {reason}");
                guard = acquire(client.as_ref().unwrap(), &arguments[2]).await;
                continue;
            }
        };
        match command.as_str() {
            "drop runtime" => return guard,
            "drop client" => client = None,
            "fork" => fork(),
            "detach" => {
                drop(guard);
                client.unwrap().detach().await.unwrap();
                println!("done");
                return std::future::pending().await;
            }
            other => panic!("unknown command {other}"),
        }
        println!("done");
    }
}

fn builder(arguments: &[String]) -> ClientBuilder {
    let millis = env::var("CONNECT_TIMEOUT").map_or(60_000, |it| it.parse().unwrap());
    let mut builder = Client::builder()
        .session_timeout(SESSION_TIMEOUT)
        .connect_timeout(Duration::from_millis(millis))
        .session_file(&arguments[1]);
    if let Some(id) = arguments.get(3) {
        let id = SessionId::parse(id).unwrap();
        builder = builder.session(Session::new(id, id.password()));
    }
    if let (Ok(ca), Ok(own)) = (env::var("TLS_CA"), env::var("TLS_CERT")) {
        builder = builder.tls(TlsOptions::ca_file(ca).client_certificate(&own, &own));
    }
    if let Ok(password) = env::var("QUORATE_SASL_PASSWORD") {
        builder = builder.sasl_digest_md5("alice", password);
    }
    builder
}

async fn acquire(client: &Client, path: &str) -> Guard {
    let guard = Lock::new(client, path).acquire().await.unwrap();
    println!("holding {}", client.session().unwrap().id());
    guard
}

/// Starts a child that shares all descriptors, and lives until the end of the input.
#[allow(unsafe_code, reason = "the standard library cannot fork")]
fn fork() {
    // SAFETY: The child calls only `read` and `_exit`, which are async-signal-safe, and `read` writes
    // only to its one-byte buffer.
    unsafe {
        if libc::fork() == 0 {
            let mut byte = 0u8;
            libc::read(libc::STDIN_FILENO, (&raw mut byte).cast(), 1);
            libc::_exit(0);
        }
    }
}
