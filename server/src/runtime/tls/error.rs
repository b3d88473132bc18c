//! The error of loading TLS settings.

use thiserror::Error;

/// An error in the TLS settings, or in the files that they name.
#[derive(Debug, Error)]
#[error("cannot enable TLS: {at}: {reason}")]
#[non_exhaustive]
pub struct TlsError {
    /// The setting's key, with its value if that names a file.
    pub at: String,
    /// The problem and its remedy.
    pub reason: String,
}

impl TlsError {
    pub(super) fn new(at: impl Into<String>, reason: impl Into<String>) -> Self {
        TlsError {
            at: at.into(),
            reason: reason.into(),
        }
    }
}
