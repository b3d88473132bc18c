//! The replicated state: znodes, their ACLs and quotas, and sessions.
//!
//! The tree performs no I/O and reads no clock. It changes only through [`Tree::apply`], whether a
//! transaction comes from a client, the leader or the log. It contains only committed transactions,
//! so nothing is ever rolled back.

mod acl;
mod changes;
mod child_indexes;
mod children;
mod data_tree;
mod index;
mod node;
mod node_id;
mod quota;
mod snapshot;

pub use acl::{AclId, AclList, IpRange, masked, permits};
pub(crate) use acl::{AclTable, is_world};
pub(crate) use changes::changes;
pub(crate) use data_tree::NODE_BYTES;
pub use data_tree::{Applied, CONFIG_PATH, DIGEST_VERSION, Observer, Tree, is_built_in};
pub(crate) use node::{BodyDigest, MAX_TTL, Nodes, UnlinkedNode, initial_stat};
pub use node::{Node, Owner};
pub(crate) use node_id::NodeId;
pub use quota::{Limit, QuotaNumbers};
pub(crate) use quota::{QuotaIndex, data_length, is_orphan_limits_node, namespace};
pub use snapshot::{Loader, NodeWalk, SnapshotVisitor};
pub(crate) use snapshot::{PLACEHOLDER_ACL_KEY, placeholder_acl};
