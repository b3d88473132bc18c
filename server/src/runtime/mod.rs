//! The server's runtime: the threads, tasks and sockets around the sans-I/O modules.

mod applier;
mod audit;
mod background;
pub(crate) mod clients;
mod direct_send;
mod disk_usage;
mod handshake_limit;
mod http;
pub(crate) mod listener;
mod own_threads;
pub(crate) mod quorum;
mod replay;
mod sampler;
mod shutdown;
mod snapshots;
pub(crate) mod standalone;
pub(crate) mod startup;
mod stream;
pub(crate) mod tls;
mod trim;
pub(crate) mod word_client;

pub(crate) use applier::start_applier;
pub(crate) use audit::write_audit_log;
pub(crate) use background::BackgroundTasks;
pub(crate) use http::{AdminListeners, AdminPorts};
pub(crate) use own_threads::OwnThreads;
pub(crate) use replay::HistoryReader;
pub(crate) use shutdown::{StopOnDrop, StopOnPanic, stop_on_panic};
use snapshots::Snapshots;
pub(crate) use snapshots::autopurge;
pub(crate) use trim::trim_heap;
