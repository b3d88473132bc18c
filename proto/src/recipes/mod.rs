//! The znodes of the recipes (spec: recipes, section 1): their names and records, and how the
//! console and the shell recognize them.

mod model;
pub mod names;
mod recognize;
#[cfg(feature = "serde")]
pub mod task;
pub mod worker;

pub use model::{Kind, List, Participant, Recipe, Znode, Znodes, excerpt};
pub use recognize::recognize;
