//! The reasons why a connection attempt fails.

use std::io;

use crate::error::Error;

/// Why a server did not accept the session.
pub(crate) enum ConnectError {
    /// The session has expired.
    Expired,
    /// SASL authentication failed.
    Denied(Error),
    /// The server is unreachable or is not serving; another one may be.
    Unreachable(io::Error),
    /// The only host has not responded, although it has responded to a later connection.
    Overtaken,
}

impl From<io::Error> for ConnectError {
    fn from(error: io::Error) -> Self {
        ConnectError::Unreachable(error)
    }
}

/// Returns whether retrying cannot help until an operator fixes the host name, a certificate or the
/// port.
pub(crate) fn is_permanent(error: &io::Error) -> bool {
    use io::ErrorKind::{InvalidData, InvalidInput, NotFound};
    matches!(error.kind(), InvalidData | InvalidInput | NotFound)
}
