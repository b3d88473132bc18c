//! The signal with which an operating system asks a service to stop.

use std::io;

/// Starts listening for the signal, and returns a future that completes when it arrives.
pub(super) fn termination() -> io::Result<impl Future> {
    #[cfg(unix)]
    let mut signal = tokio::signal::unix::signal(tokio::signal::unix::SignalKind::terminate())?;
    #[cfg(windows)]
    let mut signal = tokio::signal::windows::ctrl_c()?;
    Ok(async move { signal.recv().await })
}
