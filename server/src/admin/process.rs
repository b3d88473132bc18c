//! Process and host statistics from the operating system.

use crate::platform;

/// Returns the file descriptor limit.
pub(crate) fn max_files() -> u64 {
    platform::file_limit().unwrap_or(u64::MAX)
}

/// Returns the name of the user that the server runs as.
pub(crate) fn user() -> String {
    match platform::account() {
        Some([name, _]) => name,
        None => std::env::var("USER").unwrap_or_else(|_| "server".to_owned()),
    }
}
