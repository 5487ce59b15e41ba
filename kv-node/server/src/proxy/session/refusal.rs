//! Why a client is not attached.

use std::io;

use kv_node_proxy::frame::Malformed;

use crate::proxy::attachment::uncertainty::Uncertainty;
use crate::proxy::recall::RecallError;

pub(super) enum Refusal {
    /// The proxy may try again, here or elsewhere.
    Move,
    /// The client's connection has to end, for this reason.
    Close(&'static str),
}

impl Refusal {
    pub(super) fn of_recall(error: RecallError, missing: Uncertainty) -> Refusal {
        match error {
            RecallError::Missing => Refusal::Close(missing.reason()),
            RecallError::Unanswered => Refusal::Move,
        }
    }
}

impl From<io::Error> for Refusal {
    fn from(_: io::Error) -> Refusal {
        Refusal::Move
    }
}

impl From<Malformed> for Refusal {
    fn from(_: Malformed) -> Refusal {
        Refusal::Close("its state is too large, or the leader does not understand it")
    }
}
