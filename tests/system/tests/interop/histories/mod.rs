//! Data with an untidy history: restored, repaired, or written during a snapshot. Quorate must
//! serve whatever Apache ZooKeeper serves from it.

mod directories;
mod files;
mod fuzzy;
mod members;
mod migration;
mod servers;
mod znodes;
