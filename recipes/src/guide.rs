//! A guide to using the recipes in production.
//!
//! The [list of recipes](crate#recipes) links to the reference of each, and
//! [`Guard`](crate::Guard) describes loss and fencing in detail.
//!
// The chapters link to each other's files. These definitions come first, so in rustdoc they win.
//! [Apache timeouts]: #session-timeouts-on-apache-zookeeper
//! [barrier]: #barrier
//! [blocking work]: #blocking-work
//! [cache]: #cache
//! [config]: #config
//! [counter]: #counter
//! [data loss]: #tokens-after-data-loss
//! [double barrier]: #double-barrier
//! [election]: #election
//! [exactly once transaction]: #exactly-once-transaction
//! [fencing]: #fencing
//! [group]: #group
//! [lease]: #lease
//! [lock]: #lock
//! [lost guards]: #why-a-guard-was-lost
//! [migration]: #running-a-migration-once
//! [multi lock]: #multi-lock
//! [overload]: #beyond-the-capacity
//! [partitioner]: #partitioner
//! [permissions]: #permissions-and-znodes
//! [persistent node]: #persistent-node
//! [private tree]: #keeping-the-data-private
//! [queue]: #queue
//! [re-created znodes]: #re-created-znodes-on-apache-zookeeper
//! [readwrite lock]: #readwrite-lock
//! [reentrant lock]: #reentrant-lock
//! [scheduled job]: #scheduled-job
//! [semaphore]: #semaphore
//! [service discovery]: #service-discovery
//! [session file]: #failover-after-a-crash
//! [sessions]: #sessions-and-lost-guards
//! [shutdown]: #graceful-shutdown
//! [simple lock]: #simple-lock
//! [simulation]: #deterministic-simulation
//! [table of recipes]: #choosing-a-recipe
//! [timeline]: #timeline-of-a-guard
//! [Using the recipes]: #using-the-recipes
//! [web service]: #a-web-service
//! [workers]: #masters-and-workers
//!
#![doc = include_str!("guide/choosing.md")]
//!
#![doc = include_str!("guide/tasks.md")]
//!
#![doc = include_str!("guide/sessions.md")]
//!
#![doc = include_str!("guide/fencing.md")]
//!
#![doc = include_str!("guide/guarantees.md")]
//!
#![doc = include_str!("guide/capacity.md")]
//!
#![doc = include_str!("guide/service.md")]
//!
#![doc = include_str!("guide/web_service.md")]
//!
#![doc = include_str!("guide/embedding.md")]
//!
#![doc = include_str!("guide/workers.md")]
//!
// These examples need the simulator, which depends on this crate. `quorate-guide-tests` runs them.
#![cfg_attr(not(doctest), doc = include_str!("guide/testing.md"))]
//!
#![cfg_attr(not(doctest), doc = include_str!("guide/own_recipe.md"))]
