//! A guide to using the recipes in production.
//!
//! The [table of recipes](crate#recipes) links to the reference of each, and
//! [`Guard`](crate::Guard) describes loss and fencing in detail.
// The manual includes the same chapters, so they cannot contain rustdoc links.
//!
#![doc = include_str!("guide/choosing.md")]
//!
#![doc = include_str!("guide/tasks.md")]
//!
#![doc = include_str!("guide/guarantees.md")]
//!
#![doc = include_str!("guide/service.md")]
//!
#![doc = include_str!("guide/embedding.md")]
//!
#![doc = include_str!("guide/workers.md")]
//!
#![doc = include_str!("guide/testing.md")]
//!
// `quorate-system-tests` runs its example, which needs the simulator that depends on this crate.
#![cfg_attr(not(doctest), doc = include_str!("guide/own_recipe.md"))]
