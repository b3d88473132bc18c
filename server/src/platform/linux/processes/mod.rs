//! Inspects processes and listening sockets through `/proc`.

mod files;
// These need `procfs`, which an application that embeds the server does not compile.
#[cfg(feature = "program")]
mod sockets;
#[cfg(feature = "program")]
mod state;

pub(crate) use self::files::*;
#[cfg(feature = "program")]
pub(crate) use self::{sockets::*, state::*};
