//! The znodes of the recipes (spec: recipes, section 1): their names and records, and how the
//! console and the shell recognize them.

mod item;
mod model;
pub mod names;
mod recognize;
mod search;
#[cfg(feature = "serde")]
pub mod task;
pub mod worker;

pub use model::{Kind, List, Participant, Recipe, Znode, Znodes, excerpt};
pub use recognize::{MAX_ZNODES, recognize};
pub use search::{Batch, Search, Visit};
