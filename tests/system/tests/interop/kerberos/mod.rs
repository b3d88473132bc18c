//! Kerberos for clients and between members, against an MIT KDC on the loopback interface.

mod clients;
mod diagnostics;
mod members;
mod realm;
