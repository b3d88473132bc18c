//! Keeps file operations off Tokio's workers. One blocked worker can leave all sockets unpolled.

/// Panics in a debug build if the calling thread runs asynchronous tasks.
#[track_caller]
pub(crate) fn assert_may_block() {
    if cfg!(debug_assertions) {
        // Tokio exposes this check only through its blocking methods.
        drop(tokio::sync::Mutex::new(()).blocking_lock());
    }
}

#[cfg(all(test, debug_assertions))]
mod tests {
    use tokio::task::{spawn, spawn_blocking};

    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn assertion_fails_on_a_worker_and_passes_on_the_blocking_pool() {
        assert!(spawn(async { assert_may_block() }).await.is_err());
        spawn_blocking(assert_may_block).await.unwrap();
    }
}
