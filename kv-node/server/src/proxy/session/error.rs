//! Why a client is not attached.

use std::io;

use kv_node_proxy::frame::Malformed;

use crate::proxy::attachment::uncertainty::Uncertainty;
use crate::proxy::recall::RecallError;

pub(super) enum AttachError {
    /// The proxy may try again, here or elsewhere.
    Move,
    /// The client's connection has to end, for this reason.
    Close(&'static str),
}

impl AttachError {
    pub(super) fn of_recall(error: RecallError, missing: Uncertainty) -> AttachError {
        match error {
            RecallError::Missing => AttachError::Close(missing.reason()),
            RecallError::Unanswered => AttachError::Move,
        }
    }
}

impl From<io::Error> for AttachError {
    fn from(_: io::Error) -> AttachError {
        AttachError::Move
    }
}

impl From<Malformed> for AttachError {
    fn from(_: Malformed) -> AttachError {
        AttachError::Close("its state is too large, or the leader does not understand it")
    }
}
