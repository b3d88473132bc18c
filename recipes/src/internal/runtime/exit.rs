//! Delays the end of a runtime's thread, and with it the exit of the process.
//!
//! A runtime that shuts down first drops all its tasks, and then joins its threads. A wait in the
//! destructor of a thread-local value comes between the two. A wait in the destructor of a task would
//! keep the other tasks alive, and `spawn_blocking` starts nothing once the shutdown has begun.

use std::cell::RefCell;
use std::sync::mpsc::Receiver;
use std::time::{Duration, Instant};

thread_local! {
    static WAITS: RefCell<Vec<Wait>> = const { RefCell::new(Vec::new()) };
}

/// Keeps this thread from ending until the senders of `pending` are dropped, for at most `limit`
/// from now. With some C libraries, such as musl, the main thread ends regardless.
pub(crate) fn delay_thread_exit(pending: Receiver<!>, limit: Duration) {
    let deadline = Instant::now() + limit;
    // This fails if the thread is already ending, and a wait could then block other destructors.
    let _ = WAITS.try_with(|waits| {
        let mut waits = waits.borrow_mut();
        waits.retain(|wait| wait.deadline > Instant::now());
        waits.push(Wait { pending, deadline });
    });
}

/// Waits when it is dropped.
struct Wait {
    pending: Receiver<!>,
    deadline: Instant,
}

impl Drop for Wait {
    fn drop(&mut self) {
        let left = self.deadline.saturating_duration_since(Instant::now());
        let _ = self.pending.recv_timeout(left);
    }
}
