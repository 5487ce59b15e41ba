//! What an embedder calls: the handle to a running node.

pub(crate) mod archive;
pub(crate) mod backup;
#[cfg(feature = "store")]
pub(crate) mod by_key;
mod calls;
pub(crate) mod clock;
mod halt;
mod health;
pub(crate) mod inner;
pub(crate) mod intake;
pub(crate) mod leadership;
pub(crate) mod log_end;
pub(crate) mod log_lock;
pub(crate) mod marks;
mod member_progress;
mod membership;
pub(crate) mod owned;
pub(crate) mod replica;
mod slow;
pub(crate) mod topics;
mod waiting;
