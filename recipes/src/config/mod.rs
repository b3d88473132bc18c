//! Values that processes share and watch.

mod followed;
mod shared_value;
mod tree;
mod value;

pub use followed::Followed;
pub use shared_value::SharedValue;
pub use tree::ConfigTree;
pub use value::{Config, Versioned};
