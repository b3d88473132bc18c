//! Today's servers and recipes continue from the data that each earlier release has stored.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    reason = "a test fails by panicking, in its helpers as well"
)]

mod data_0_10;
mod data_0_11;
mod data_0_12;
mod data_0_2;
mod data_0_3;
mod data_0_4;
mod data_0_5;
mod data_0_6;
mod data_0_7;
mod data_0_8;
mod data_0_9;
mod data_0_9_3;
mod fixture;
mod hosts;
mod releases;
mod replicas;
