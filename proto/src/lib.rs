//! The encoding of ZooKeeper's client protocol and transactions, shared by the server and the
//! client.
//!
//! The codecs do no I/O: decoded records borrow from the input, and encoding appends to a
//! `Vec<u8>`. The modules that this documentation omits serve the other crates of Quorate, and can
//! change in any release.
//!
//! ```
//! use quorate_proto::jute::{Decode, Encode};
//! use quorate_proto::{frame, OpCode, RequestHeader, WatchedRequest};
//!
//! let mut out = Vec::new();
//! frame::write(&mut out, |out| {
//!     RequestHeader { xid: 1, op: OpCode::GetData.number() }.encode(out);
//!     WatchedRequest { path: "/app", watch: false }.encode(out);
//! });
//! let body = frame::split(&out, frame::DEFAULT_MAX_FRAME)?.expect("a whole frame");
//! assert_eq!(RequestHeader::from_slice(body)?.xid, 1);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

#[doc(hidden)]
pub mod abridgement;
mod acl;
#[cfg(feature = "tls")]
#[doc(hidden)]
pub mod certificate;
mod code;
#[cfg(feature = "tls")]
#[doc(hidden)]
pub mod der;
#[cfg(feature = "dial")]
#[doc(hidden)]
pub mod dial;
#[cfg(feature = "durations")]
#[doc(hidden)]
pub mod duration;
#[doc(hidden)]
pub mod escape;
#[doc(hidden)]
pub mod expectation;
pub mod frame;
#[doc(hidden)]
pub mod host_name;
#[doc(hidden)]
pub mod inheritance;
#[doc(hidden)]
pub mod java;
pub mod jute;
#[cfg(feature = "key-stores")]
#[doc(hidden)]
pub mod key_store;
mod multi;
pub mod path;
#[cfg(feature = "programs")]
#[doc(hidden)]
pub mod programs;
#[doc(hidden)]
pub mod quota;
#[doc(hidden)]
pub mod recipes;
mod records;
#[doc(hidden)]
pub mod sasl;
mod session_id;
mod txn;
mod zxid;

pub use acl::{Acl, Id, Perms};
pub use code::{
    AddWatchMode, CreateMode, ErrorCode, EventType, OpCode, STATE_SYNC_CONNECTED, WatcherType,
};
pub use multi::{MultiOp, MultiRequest, MultiResponse, MultiResult};
pub use records::*;
pub use session_id::SessionId;
pub use txn::{
    CheckTxn, CreateContainerTxn, CreateSessionTxn, CreateTtlTxn, CreateTxn, DeleteTxn,
    PersistedStat, SetAclTxn, SetDataTxn, Txn, TxnDigest, TxnEntry, TxnHeader,
};
pub use zxid::Zxid;
