//! What an embedder calls: the handle to a running node.

mod archive;
pub(crate) mod backup;
mod calls;
mod clock;
mod halt;
mod leadership;
pub(crate) mod log_end;
pub(crate) mod log_lock;
pub(crate) mod marks;
mod membership;
pub(crate) mod replica;
mod slow;
#[cfg(feature = "store")]
pub(crate) mod turns;
mod waiting;
