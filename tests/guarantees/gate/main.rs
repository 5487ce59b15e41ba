//! The quality gate: one test for each promise to users, against real processes.
//!
//! `cargo gate` runs it, and `cargo gate kill_nine` one promise. In a release build, 100,000 keys
//! are replicated instead of 100.

#[path = "../../support/cluster/mod.rs"]
mod cluster;

mod durability;
mod portable;
mod replication;
mod roles;
mod tools;
mod verification;
#[path = "../../support/cluster/wrong_state.rs"]
mod wrong_state;
