//! Why a leader closes the client of a proxy instead of guessing what it has missed.

/// What a leader cannot be sure of when a client resumes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Uncertainty {
    /// No reachable node has the results of its last writes.
    OutcomesMissing,
    /// No reachable node has the messages since its last one.
    MessagesMissing,
    /// The reply to an executed write was not kept.
    ReplyTooLarge,
    /// A write was executed as another op than this node would make.
    OtherOp,
    /// Another request was executed under the number of this one.
    OtherRequest,
    /// A request was refused before an executed write, and would run behind it now.
    AcceptedNow,
    /// A request may have been allowed before an executed write, and newer rules deny it.
    RefusedNow,
}

impl Uncertainty {
    /// Its form in the frame that closes the client. The proxy logs it.
    pub fn reason(self) -> &'static str {
        match self {
            Uncertainty::OutcomesMissing => "no node can tell which of its writes were executed",
            Uncertainty::MessagesMissing => "no node has all messages that it has missed",
            Uncertainty::ReplyTooLarge => "one of its writes was executed, but the reply was too large to be kept",
            Uncertainty::OtherOp => "a write was executed, but this node cannot make its reply",
            Uncertainty::OtherRequest => "a request is not the one that was executed under its number",
            Uncertainty::AcceptedNow => "a request that was refused before a write is accepted now",
            Uncertainty::RefusedNow => "a request before an executed write is refused now",
        }
    }
}
