//! A guide to using the recipes in production.
//!
//! The [list of recipes](crate#recipes) links to the reference of each, and
//! [`Guard`](crate::Guard) describes loss and fencing in detail.
//!
// The chapters link to each other's files. These definitions come first, so in rustdoc they win.
//! [Using the recipes]: #using-the-recipes
//! [session file]: #failover-after-a-crash
//! [session timeout]: #choosing-the-session-timeout
//! [shutdown]: #graceful-shutdown
//! [simulation]: #deterministic-simulation
//! [timeline]: #timeline-of-a-guard
//!
#![doc = include_str!("guide/choosing.md")]
//!
#![doc = include_str!("guide/tasks.md")]
//!
#![doc = include_str!("guide/guarantees.md")]
//!
#![doc = include_str!("guide/capacity.md")]
//!
#![doc = include_str!("guide/service.md")]
//!
#![doc = include_str!("guide/embedding.md")]
//!
#![doc = include_str!("guide/workers.md")]
//!
// These examples need the simulator, which depends on this crate. `quorate-guide-tests` runs them.
#![cfg_attr(not(doctest), doc = include_str!("guide/testing.md"))]
//!
#![cfg_attr(not(doctest), doc = include_str!("guide/own_recipe.md"))]
