//! All that the clients of a run have sent and received.

use std::fmt;
use std::time::Duration;

use crate::requests::{Command, Key, Outcome, Request, Token};
use crate::resp::Value;

#[derive(Default)]
pub(crate) struct History {
    pub(crate) connections: Vec<Connection>,
    pub(crate) subscriptions: Vec<Subscription>,
    /// The values that tracking clients still trusted at the end, with their connections.
    pub(crate) cached: Vec<(usize, Key, String)>,
}

#[derive(Default)]
pub(crate) struct Connection {
    pub(crate) name: String,
    pub(crate) is_proxied: bool,
    /// Whether it has sent `READONLY`.
    pub(crate) accepts_stale: bool,
    pub(crate) operations: Vec<Operation>,
}

/// A request and its fate.
#[derive(Clone, Debug)]
pub(crate) struct Operation {
    pub(crate) request: Request,
    pub(crate) outcome: Outcome,
    pub(crate) sent_at: Duration,
    /// It has had its effect by this time.
    pub(crate) done_by: Duration,
    /// Whether the client's own node has answered it, and has been the leader all that time.
    pub(crate) is_at_leader: bool,
}

impl Operation {
    /// Its commands, each with its reply if there is one.
    pub(crate) fn steps(&self) -> impl Iterator<Item = (Command, Option<&Value>)> {
        let replies = if let Outcome::Replies(replies) = &self.outcome { &replies[..] } else { &[] };
        self.request.commands.iter().enumerate().map(move |(at, command)| (*command, replies.get(at)))
    }
}

impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "sent at {:.6?}: {:?}", self.sent_at, self.request.form)?;
        for (command, reply) in self.steps() {
            match (command, reply) {
                (Command::Get(_) | Command::Echo, Some(Value::Text(value))) => {
                    write!(f, " [{command:?} = {} bytes]", value.len())
                }
                (_, Some(reply)) => write!(f, " [{command:?} = {reply:?}]"),
                (_, None) => write!(f, " [{command:?}]"),
            }?;
        }
        match &self.outcome {
            Outcome::Replies(_) => write!(f, " by {:.6?}", self.done_by),
            Outcome::Unknown => write!(f, " Unknown"),
            other => write!(f, " {other:?} by {:.6?}", self.done_by),
        }
    }
}

#[derive(Default)]
pub(crate) struct Subscription {
    /// The tokens of its messages, with their times of arrival.
    pub(crate) messages: Vec<(Token, Duration)>,
    /// Whether it must have every message up to its `UNSUBSCRIBE`. Otherwise it may end earlier.
    pub(crate) is_complete: bool,
}
