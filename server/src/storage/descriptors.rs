//! Outlasts a shortage of file descriptors. An embedded member shares its application's limit, so a
//! burst of connections to the application must not count as a failed disk.

use std::path::Path;
use std::time::{Duration, Instant};
use std::{io, thread};

use crate::platform::is_out_of_descriptors;

const RETRY_INTERVAL: Duration = Duration::from_millis(20);
/// A longer shortage is probably a leak, which only a restart ends.
const MAX_SHORTAGE: Duration = Duration::from_secs(60);

/// Runs `open`, and repeats it while it fails for lack of a descriptor. Such a call has no effect.
pub(super) fn retry_open<T>(path: &Path, open: impl Fn() -> io::Result<T>) -> io::Result<T> {
    let mut deadline = None;
    loop {
        let error = match open() {
            Err(error) if is_out_of_descriptors(&error) => error,
            result => return result,
        };
        let deadline = deadline.get_or_insert_with(|| {
            tracing::warn!(path = %path.display(), %error, "cannot open a file; retrying");
            Instant::now() + MAX_SHORTAGE
        });
        if Instant::now() >= *deadline {
            return Err(error);
        }
        thread::sleep(RETRY_INTERVAL);
    }
}
