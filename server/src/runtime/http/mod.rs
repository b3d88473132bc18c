//! The HTTP ports: the AdminServer and Prometheus metrics (spec: operations, section 3).

#[cfg(feature = "http")]
mod admin;
#[cfg(feature = "http")]
mod body;
#[cfg(feature = "http")]
mod close_session;
#[cfg(feature = "http")]
mod console;
#[cfg(feature = "http")]
mod console_url;
#[cfg(not(feature = "http"))]
mod disabled;
#[cfg(feature = "http")]
mod members;
#[cfg(feature = "http")]
mod metric_samples;
#[cfg(feature = "http")]
mod origin;
#[cfg(feature = "http")]
mod ports;
#[cfg(feature = "http")]
mod request;
#[cfg(feature = "http")]
mod shedding;
#[cfg(feature = "http")]
mod snapshots;
#[cfg(feature = "http")]
mod znode_writes;

#[cfg(not(feature = "http"))]
pub(crate) use self::disabled::{AdminListeners, AdminPorts};
#[cfg(feature = "http")]
pub(crate) use self::ports::{AdminListeners, AdminPorts};
