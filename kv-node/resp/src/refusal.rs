//! The errors that the server itself acts upon: it repeats the request, refuses the writes behind
//! it, or closes the connection.
//!
//! A refusal becomes text only when it is encoded. So no other error passes for one, whatever words
//! a script gives it.

use std::borrow::Cow;
use std::fmt;

/// Why the cluster has not served a request, and what that means for the data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refusal {
    pub code: Code,
    pub reason: Cow<'static, str>,
    pub effect: Effect,
}

/// The kind of a refusal, which begins its text. Nodes send these numbers to each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Code {
    ClusterDown = 1,
    Loading = 2,
    TryAgain = 3,
    /// A hash slot is being handed over. A job can run again when that has ended.
    SlotMoving = 4,
    Moved = 5,
    CrossSlot = 6,
    DiskFull = 7,
    Unknown = 8,
    /// The request was still waiting when its connection had to end. No client gets this.
    Closing = 9,
    /// The real memory of the client's node is short. No node sends this to another one.
    OutOfMemory = 10,
}

/// What has become of a refused request. Nodes send these numbers to each other.
///
/// The first four all mean that it was not applied, and differ in how the text ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    NotApplied = 1,
    NotWritten = 2,
    NotRead = 3,
    NotChanged = 4,
    /// It may have been applied, or may be applied later.
    Unknown = 5,
    /// It has run, but its reply was too large.
    ReplyLost = 6,
}

impl Refusal {
    pub const fn new(code: Code, reason: &'static str, effect: Effect) -> Refusal {
        Refusal { code, reason: Cow::Borrowed(reason), effect }
    }

    pub fn with(self, effect: Effect) -> Refusal {
        Refusal { effect, ..self }
    }

    /// Whether clients send the whole pipeline again after it.
    pub fn is_retryable(&self) -> bool {
        matches!(self.code, Code::ClusterDown | Code::Loading | Code::TryAgain | Code::SlotMoving)
    }

    /// Takes the reason from an encoded refusal. `None` if that has another code or effect.
    pub fn decode(code: Code, effect: Effect, reply: &[u8]) -> Option<Refusal> {
        let text = str::from_utf8(reply.strip_prefix(b"-")?.strip_suffix(b"\r\n")?).ok()?;
        let reason = text.strip_prefix(code.word())?.strip_prefix(' ')?.strip_suffix(effect.ending())?;
        Some(Refusal { code, reason: reason.to_owned().into(), effect })
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} {}{}", self.code.word(), self.reason, self.effect.ending())
    }
}

impl std::error::Error for Refusal {}

impl Code {
    /// A refusal with this code. The request was not applied, unless the code is `Unknown`.
    pub fn because(self, reason: impl Into<Cow<'static, str>>) -> Refusal {
        let effect = if self == Code::Unknown { Effect::Unknown } else { Effect::NotApplied };
        Refusal { code: self, reason: reason.into(), effect }
    }

    pub fn from_number(number: u8) -> Option<Code> {
        use Code::{Closing, ClusterDown, CrossSlot, DiskFull, Loading, Moved, SlotMoving, TryAgain, Unknown};
        let all = [ClusterDown, Loading, TryAgain, SlotMoving, Moved, CrossSlot, DiskFull, Unknown, Closing];
        all.into_iter().find(|code| *code as u8 == number)
    }

    pub(crate) fn word(self) -> &'static str {
        match self {
            Code::ClusterDown => "CLUSTERDOWN",
            Code::Loading => "LOADING",
            Code::TryAgain | Code::SlotMoving => "TRYAGAIN",
            Code::Moved => "MOVED",
            Code::CrossSlot => "CROSSSLOT",
            Code::DiskFull => "MISCONF",
            Code::Unknown => "UNKNOWN",
            Code::Closing => "CLOSING",
            Code::OutOfMemory => "OOM",
        }
    }
}

impl Effect {
    pub fn from_number(number: u8) -> Option<Effect> {
        let all = [Self::NotApplied, Self::NotWritten, Self::NotRead, Self::NotChanged, Self::Unknown, Self::ReplyLost];
        all.into_iter().find(|effect| *effect as u8 == number)
    }

    fn ending(self) -> &'static str {
        match self {
            Effect::NotWritten => "; nothing was written",
            Effect::NotRead => "; nothing was read",
            Effect::NotChanged => "; nothing was changed",
            Effect::NotApplied | Effect::Unknown | Effect::ReplyLost => "",
        }
    }
}
