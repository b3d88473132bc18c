//! A replica of a service that runs its own member of the ensemble.

mod builder;
mod error;
mod handle;
mod security;
mod stop;

pub use builder::ReplicaBuilder;
pub use error::ReplicaError;
pub use handle::Replica;
pub use security::Security;
