//! The rules by which the membership of embedded replicas follows their lists (spec: replicas).
//!
//! A replica collects the [`Status`] of the others. [`enter`] decides from those whether a new
//! replica founds an ensemble or joins one, and its [`Reconciler`] then decides when the voters change.
//! The caller supplies the connections and timers, so the simulator runs the same code.

mod credentials;
mod entry;
mod identity;
mod list;
mod reconciler;
mod registry;
mod status;
mod write;

pub use self::credentials::{Credentials, USER};
pub use self::entry::{Entry, enter};
pub use self::identity::ReplicaIdentity;
pub use self::list::{Address, List};
pub use self::reconciler::{Reconciler, Review};
pub use self::status::{MemberState, Replies, Reply, Status};
pub use self::write::Write;
pub use crate::config::embedded::directory::Directory;
