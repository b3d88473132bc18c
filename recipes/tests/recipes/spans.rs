//! Tracing spans.

use std::io::{self, Write};
use std::sync::Arc;

use parking_lot::Mutex;
use quorate_recipes::{Barrier, Election, Lease, Lock, Queue, RwLock, Semaphore, SimpleLock};
use quorate_testkit::PATIENCE;
use tracing_subscriber::fmt::format::FmtSpan;

use crate::support::one_client;

/// Captured trace output.
#[derive(Clone, Default)]
struct Traced(Arc<Mutex<Vec<u8>>>);

impl Write for Traced {
    fn write(&mut self, text: &[u8]) -> io::Result<usize> {
        self.0.lock().write(text)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Single-threaded, so that the thread's subscriber sees every span.
#[tokio::test]
async fn spans_name_the_recipe_and_the_path() {
    let (_server, client) = one_client().await;
    let traced = Traced::default();
    let writer = traced.clone();
    let subscriber = tracing_subscriber::fmt()
        .with_max_level(tracing::Level::DEBUG)
        .with_span_events(FmtSpan::NEW)
        .with_ansi(false)
        .with_writer(move || writer.clone())
        .finish();
    let _default = tracing::subscriber::set_default(subscriber);
    drop(Lock::new(&client, "/lock").acquire().await.unwrap());
    drop(RwLock::new(&client, "/rw").write().await.unwrap());
    drop(
        Semaphore::new(&client, "/permits", 1)
            .acquire()
            .await
            .unwrap(),
    );
    drop(SimpleLock::new(&client, "/simple").acquire().await.unwrap());
    drop(
        Election::new(&client, "/election")
            .campaign()
            .await
            .unwrap(),
    );
    Barrier::new(&client, "/barrier").wait().await.unwrap();
    let lease = Lease::new(&client, "/lease", "me");
    lease.obtain(PATIENCE).await.unwrap();
    let queue = Queue::<String>::new(&client, "/queue");
    assert!(queue.try_take().await.unwrap().is_none());
    let text = String::from_utf8(traced.0.lock().clone()).unwrap();
    for (span, path) in [
        ("Lock::acquire", "/lock"),
        ("RwLock::write", "/rw"),
        ("Semaphore::acquire", "/permits"),
        ("SimpleLock::acquire", "/simple"),
        ("Election::campaign", "/election"),
        ("Barrier::wait", "/barrier"),
        ("Lease::obtain", "/lease"),
        ("Items::try_take", "/queue"),
    ] {
        let expected = format!("{span}{{path=\"{path}\"}}");
        assert!(text.contains(&expected), "{expected} is not in {text}");
    }
}
