//! Runs the Raft core on tokio: one event loop for each node, with threads for the disk and tasks
//! for the peers.
//!
//! | folder | contents |
//! |---|---|
//! | `state` | the replicated state and the node's own state: sessions, members, epochs, bootstrap |
//! | `checkpoint` | checkpoint files: writing, loading, sending and receiving them |
//! | `workers` | the threads that write the log, apply entries and verify the disk |
//! | `halt` | entries that end the process, and how a log drops one |
//! | `rescue` | how halted nodes find a way on together |
//! | `peers` | connections to the other nodes |
//! | `event_loop` | the task that owns the core and gives everything else its work |
//! | `handle` | `Replica`, which an embedder calls |
//! | `start` | from a data directory to a running node |
//!
//! The files beside them are shared by the folders. Start with `traits`, `events` and `event_loop`.

pub(crate) mod audit;
mod auditor;
pub(crate) mod caller;
pub(crate) mod changes;
pub(crate) mod checkpoint;
pub(crate) mod config;
pub(crate) mod error;
mod event_loop;
mod events;
pub(crate) mod floor;
pub(crate) mod halt;
pub(crate) mod handle;
pub(crate) mod host;
pub(crate) mod intake;
pub(crate) mod kept_notes;
pub(crate) mod lease;
pub(crate) mod lock;
pub(crate) mod machines;
#[cfg(feature = "testing")]
pub(crate) mod manual_clock;
pub(crate) mod observer;
pub(crate) mod obstacle;
pub(crate) mod ownership;
pub(crate) mod peers;
pub(crate) mod readiness;
pub(crate) mod reads;
pub(crate) mod receipts;
mod rescue;
pub(crate) mod shared;
pub(crate) mod start;
pub(crate) mod state;
pub(crate) mod stats;
pub(crate) mod status;
#[cfg(test)]
pub(crate) mod test_util;
pub(crate) mod threads;
pub(crate) mod traits;
mod transfer_call;
mod workers;
