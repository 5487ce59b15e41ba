//! Three Raft cores without I/O in one process, driven by a plain loop, with a disk and a network
//! that take no time. Measures how much computing it takes until all three have applied the
//! commands.
//!
//! Rules for a fair comparison:
//!
//! - Nothing is durable: each write is reported as durable immediately.
//! - Messages are passed as values, in the order in which they were sent. Nothing is encoded.
//! - A batch is proposed in one call, and its commands share one buffer.
//! - Logs are kept in memory, and truncated after the same number of entries for each core.

pub mod kv_repl;
pub mod raft_rs;

/// Bytes of a command.
pub const COMMAND_BYTES: usize = kv_repl::three_cores::COMMAND_BYTES;
/// Applied entries are truncated when a log has this many entries.
pub const LOG_ENTRIES_MAX: usize = 8192;

/// Three cores of one kind, with a leader.
pub trait Cores {
    /// Proposes `count` commands at once, and returns when all three nodes have applied them.
    ///
    /// # Panics
    ///
    /// If a command was not applied, because then the time means nothing.
    fn commit(&mut self, count: usize);
}

/// A kind of core.
pub struct Kind {
    /// Its name in the results.
    pub name: &'static str,
    /// Starts three cores with a leader.
    pub start: fn() -> Box<dyn Cores>,
}

/// The kinds to compare.
pub const CORES: [Kind; 2] =
    [Kind { name: "kv-repl", start: kv_repl::start }, Kind { name: "raft-rs", start: raft_rs::start }];
