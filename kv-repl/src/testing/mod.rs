//! Tools for tests of this crate, and of programs that embed it (feature `testing`).
//!
//! | tool | what it does |
//! |---|---|
//! | [`sim`] | runs a whole cluster on one thread from one seed, with faults of all kinds |
//! | [`linearizability`] | checks what the clients of a cluster saw |
//! | [`conformance`] | checks a state machine, a log or a transport of your own |
//! | [`MemoryLog`], [`Counter`] | a log without a disk, and a small state machine |
//! | [`use_clock`], [`limit_machine_level`] | a time that a test sets, and a node of an older version |

pub mod conformance;
mod control;
mod counter;
pub(crate) mod divergence;
pub(crate) mod ledger;
pub mod linearizability;
mod memory_log;
pub mod sim;
mod summary;

pub use control::{ManualClock, limit_machine_level, use_clock};
pub use counter::Counter;
pub use memory_log::MemoryLog;
pub(crate) use summary::summary;
