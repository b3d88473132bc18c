//! The shell commands, with zkCli's names, flags and output.
//!
//! Each command is an entry in a table in one of the submodules, next to its handler. Help,
//! completion and parsing all use that entry.

mod close_session;
mod command;
pub(crate) mod dispatch;
mod doctor;
mod ensemble;
mod local;
mod members;
mod quotas;
pub(crate) mod recipes;
mod session;
mod subtree;
mod top;
mod top_servers;
mod top_sources;
mod transfer;
mod typos;
mod watching;
mod znodes;
