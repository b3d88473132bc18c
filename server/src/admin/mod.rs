//! Administration and monitoring: four-letter words, AdminServer commands and the web console.
//!
//! This module inspects the [service](crate::pipeline::Service), the process and the host. It is
//! not on the path of any client request.

#[cfg(feature = "http")]
mod access;
#[cfg(feature = "http")]
pub(crate) mod clients;
#[cfg(feature = "http")]
pub(crate) mod commands;
mod connections;
#[cfg(feature = "http")]
pub(crate) mod console;
pub(crate) mod exposition;
pub(crate) mod four_letter_words;
mod gauges;
pub(crate) mod json;
pub(crate) mod load;
#[cfg(feature = "http")]
mod natural;
pub(crate) mod process;
#[cfg(feature = "http")]
pub(crate) mod recipes;
pub(crate) mod session_watches;
pub mod srvr;
mod visibility;

#[cfg(feature = "http")]
pub(crate) use access::{has_full_access, identify, identify_without_credential};
pub use four_letter_words::is_known as is_four_letter_word;
#[cfg(feature = "http")]
pub(crate) use visibility::{has_required_login, may_inspect, with_note};
