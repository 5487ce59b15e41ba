//! Small helpers that know nothing of the server.
//!
//! This crate is internal to kv-node. Any release may change or remove any of its items.

#![forbid(unsafe_code)]

pub mod accounts;
pub mod blocking;
pub mod earth;
pub mod gate;
pub mod glob;
pub mod hex;
pub mod home;
pub mod memory;
pub mod mount;
pub mod system;
pub mod test_times;
pub mod text;
pub mod units;
pub mod utc;

pub use kv_wal::planted_switch;
pub use kv_wal::unstable::Backoff;
