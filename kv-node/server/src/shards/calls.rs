//! What the leaders of shards ask each other. A call can be lost, late or repeated.
//!
//! ```text
//! message := (length:u32  bytes)...        the first is JSON, the others are its items
//! ```

use std::fmt::Display;

use bytes::{Buf, BufMut, Bytes};
use kv_store::unstable::Slots;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::node::startup::given_options::Given;
use crate::shards::ownership::{Card, Claims, Incoming, Ownership, Roster, Seat, as_text};
use crate::users::kill::KillReport;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Request {
    /// The first call on a connection. Any node answers it, to anybody: `Greeting`.
    Greet,
    /// Answer: `Standing`.
    Describe,
    /// Both shards note what the other knows. Answer: `Standing`, or `Seat` if one of them has lost
    /// its seat, or `Rival` if each has given up the other.
    Meet { roster: Roster, claims: Claims },
    /// A restored shard asks for the seat of its number, or a removed one for its former seat.
    /// Answer: `Done`, or `Occupied`.
    Admit {
        addresses: Vec<String>,
        /// Absent if the caller is a removed shard.
        application: Option<Application>,
    },
    /// Answer: `Done` if no node of the Raft cluster that holds this seat answers for a while.
    Probe { shard: u64 },
    /// Tells a copy that its original is live, and serves these slots. Answer: `Done`.
    Warn {
        /// The name by which the copy remembers the original.
        ancestor: String,
        #[serde(with = "as_text")]
        slots: Slots,
    },
    /// Prepares the target for an attempt. Answer: `Done`.
    Begin(Incoming),
    /// Answer: `Digests` without any. Its `clock_ms` includes how far the time may be behind.
    Clock,
    /// The items are so many ops, and then keys, each after a byte that
    /// says which digest of it to return. Answer: `Digests`, one for each key.
    Write { attempt: Attempt, ops_count: usize, at_ms: u64 },
    /// The item is the first key of a range. Answer: `Digests`, with the end of the range, which is
    /// empty at the end of all keys, and then each key and its digest.
    List {
        attempt: Attempt,
        at_ms: u64,
        /// Always true. Without it, release 0.1.6 answers with another kind of digest.
        is_described: bool,
    },
    /// The source has frozen the slots, and the copy is complete. Answer: `Done`.
    Seal { attempt: Attempt, claim: Claims },
    /// The source has released the slots. Answer: `Standing`, which has them unless the target has
    /// lost its copy or passed them on.
    Own { attempt: Attempt, epoch: u64, not_before_ms: u64, is_sealed: bool, announced_ms: Option<u64> },
    /// The items are those of [`common`](crate::shards::common), or none if `digest` stands
    /// for them. Answer: `Done`, with the other side's items if they differ.
    Exchange { digest: Option<u64> },
    /// Orders the changes of those items.
    Turn(TurnCall),
    /// Only asked when all shards have store level 9. Answer: `Options`.
    Options,
    /// The items are the arguments of `CLIENT KILL`. Any node answers it, so that a shard needs no
    /// leader for it: `Killed`. Release 0.1.6 does not know it.
    Kill,
    /// The items are the name of an index, so many words of its definition, and those of the
    /// request. Answer: `Searched` with the shard's part, or `Error`.
    Search {
        inquiry: Inquiry,
        #[serde(with = "as_text")]
        slots: Slots,
        definition_count: usize,
        /// Always true. Without it, release 0.1.6 sends all rows of an aggregation.
        may_reduce: bool,
        /// The number of the index's memory formula.
        formula: u8,
    },
}

/// What a node asks about the [turns](crate::shards::common::turns) of changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum TurnCall {
    /// Answer: `FirstShard`.
    Locate,
    /// Answer: `Turn` with a new ticket, or with none if the caller has to ask again.
    Take,
    /// Answer: `Turn` with the ticket of the last turn that has begun.
    End { ticket: u64 },
}

/// Whether a restored shard has asked for its seat before.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Application {
    First,
    /// It was refused when the keys of the seat's holder had this digest.
    RefusedAt(u64),
}

/// Shows whether the keys of a shard have changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct KeysDigest {
    pub(crate) digest: u64,
    /// The replicated clock of that state. A node that lags has an earlier one.
    pub(crate) clock_ms: u64,
}

/// What a shard is asked about its documents of an index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Inquiry {
    Search,
    Aggregate,
    Info,
    TagValues,
    /// Whether it has the memory for a new or altered index.
    Room,
    /// Only which entry it has applied.
    Position,
    /// To delete those that no entry after this one has written.
    Delete {
        until: u64,
    },
}

/// One try at a move.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Attempt {
    pub(crate) from: u64,
    pub(crate) number: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Answer {
    Done,
    Greeting(Box<Greeting>),
    Standing(Box<Standing>),
    Seat {
        shard: u64,
        seat: Seat,
    },
    /// The caller has to store this refusal, with the digest of the keys of the seat's holder.
    Occupied {
        reason: String,
        digest: u64,
    },
    /// What the callee knew before it stopped serving the contested slots.
    Rival {
        roster: Roster,
        claims: Claims,
    },
    /// They describe the keys at `at_ms`, which is at least the requested time and the target's
    /// replicated clock. `clock_ms` is the time that its next entry would have.
    Digests {
        at_ms: u64,
        clock_ms: u64,
    },
    /// The lowest number among the shards of the cluster.
    FirstShard {
        number: u64,
    },
    Turn {
        ticket: Option<u64>,
    },
    /// What each member of the shard was given.
    Options {
        members: Vec<Given>,
    },
    Killed(KillReport),
    /// It is about these slots, in a state that has this entry.
    Searched {
        #[serde(with = "as_text")]
        slots: Slots,
        applied: u64,
    },
    /// The reply to the client whose request has caused the call.
    Error {
        text: String,
    },
}

/// What a node tells a caller that it may not know. It is from the node's local state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Greeting {
    pub(crate) card: Card,
    /// Absent unless the node's shard has a seat.
    pub(crate) verdict: Option<Verdict>,
    /// Only for a caller that has a seat.
    pub(crate) keys: Option<KeysDigest>,
}

/// What a roster says about the number of a caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Verdict {
    /// The caller holds the seat.
    Yours {
        generation: u64,
    },
    /// Another Raft cluster holds it.
    Taken,
    Free,
}

/// The current state of a shard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Standing {
    pub(crate) ownership: Ownership,
    /// Whether its present cluster has confirmed that.
    pub(crate) is_live: bool,
    /// All shards that may have slots, as far as it knows.
    pub(crate) registered: Vec<u64>,
}

/// Why a call or a step has failed.
#[derive(Clone, Debug, PartialEq, Eq, Error, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Failure {
    #[error("the node does not lead its shard")]
    NotLeader,
    /// It changed nothing, and will work a little later.
    #[error("{0}")]
    Busy(String),
    /// It may have taken effect, or still do so.
    #[error("{0}")]
    Interrupted(String),
    /// Repeating it does not help.
    #[error("{0}")]
    Refused(String),
}

impl Failure {
    pub(crate) fn interrupted(reason: impl ToString) -> Failure {
        Failure::Interrupted(reason.to_string())
    }

    pub(crate) fn malformed() -> Failure {
        Failure::interrupted("another shard has sent a message that this release does not understand")
    }

    /// A shard is [outdated](Card::is_outdated), or too old to send a greeting.
    pub(crate) fn outdated(shard: impl Display) -> Failure {
        Failure::Refused(format!(
            "{shard} has not finished its upgrade to release 0.1.6: run that release on its nodes, and then kv-node \
             upgrade"
        ))
    }

    /// Whether the other side does not know a call. Every release sends exactly this value then, so
    /// its text is part of the format.
    pub(crate) fn is_malformed(&self) -> bool {
        *self == Failure::malformed()
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Message<T> {
    pub(crate) head: T,
    pub(crate) items: Vec<Bytes>,
}

pub(crate) type CallResult = Result<Message<Answer>, Failure>;

impl<T> From<T> for Message<T> {
    fn from(head: T) -> Message<T> {
        Message { head, items: Vec::new() }
    }
}

impl Message<Answer> {
    pub(crate) fn into_standing(self) -> Result<Standing, Failure> {
        if let Answer::Standing(standing) = self.head { Ok(*standing) } else { Err(Failure::malformed()) }
    }
}

impl<T: Serialize + DeserializeOwned> Message<T> {
    pub(crate) fn encode(&self) -> Bytes {
        let head = serde_json::to_vec(&self.head).expect("its keys are numbers");
        let mut out = Vec::with_capacity(4 + head.len() + self.items.iter().map(|item| 4 + item.len()).sum::<usize>());
        for part in [&head[..]].into_iter().chain(self.items.iter().map(|item| &item[..])) {
            out.put_u32(part.len() as u32);
            out.put_slice(part);
        }
        out.into()
    }

    pub(crate) fn decode(mut bytes: Bytes) -> Result<Message<T>, Failure> {
        let mut parts = Vec::new();
        while !bytes.is_empty() {
            let length = bytes.try_get_u32().ok().map(|length| length as usize).filter(|length| *length <= bytes.len());
            parts.push(bytes.split_to(length.ok_or_else(Failure::malformed)?));
        }
        let head = parts.first().and_then(|head| serde_json::from_slice(head).ok()).ok_or_else(Failure::malformed)?;
        Ok(Message { head, items: parts.split_off(1) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_refusal_of_an_unknown_call_is_that_of_earlier_releases() {
        let sent = r#"{"interrupted":"another shard has sent a message that this release does not understand"}"#;
        assert!(serde_json::from_str::<Failure>(sent).unwrap().is_malformed());
    }

    /// Golden bytes: shards of neighbouring releases exchange them.
    #[test]
    fn a_message_has_a_head_and_items() {
        let message = Message { head: Request::Describe, items: vec!["ab".into(), Bytes::new()] };
        let bytes = Bytes::from_static(b"\0\0\0\x0a\"describe\"\0\0\0\x02ab\0\0\0\0");
        assert_eq!((message.encode(), Message::decode(bytes.clone())), (bytes.clone(), Ok(message)));
        for cut in (0..bytes.len()).filter(|cut| ![14, 20].contains(cut)) {
            assert!(Message::<Request>::decode(bytes.slice(..cut)).is_err(), "{cut}");
        }
    }
}
