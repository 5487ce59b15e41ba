//! Values that are replaced and removed: a string that can have a TTL, and a hash of two fields.
//!
//! Their final values say nothing of the earlier ones, so the model keeps the values themselves.

use std::time::Duration;

use crate::history::Operation;
use crate::requests::{Command, Token};
use crate::resp::Value;

/// Short enough to end before the next write now and then.
const SHORT_TTL: Duration = Duration::from_millis(20);
/// Longer than any run.
const LONG_TTL: Duration = Duration::from_secs(3600);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CellCommand {
    Get,
    Set { token: Token, ttl: Option<Duration>, returns_old: bool },
    Delete,
    GetTtl,
    Prolong,
    Persist,
    GetFields,
    SetField(usize, Token),
    DeleteField(usize),
    DeleteHash,
}

impl CellCommand {
    pub(crate) fn draw_read() -> CellCommand {
        [CellCommand::Get, CellCommand::Get, CellCommand::GetTtl, CellCommand::GetFields][fastrand::usize(..4)]
    }

    pub(crate) fn draw_write(token: Token) -> CellCommand {
        let ttl = [None, Some(SHORT_TTL), Some(LONG_TTL)][fastrand::usize(..3)];
        match fastrand::u8(..14) {
            0..5 => CellCommand::Set { token, ttl, returns_old: fastrand::bool() },
            5 => CellCommand::Delete,
            6 => CellCommand::Prolong,
            7 => CellCommand::Persist,
            8..11 => CellCommand::SetField(fastrand::usize(..2), token),
            11..13 => CellCommand::DeleteField(fastrand::usize(..2)),
            _ => CellCommand::DeleteHash,
        }
    }

    pub(crate) fn line(self) -> String {
        match self {
            CellCommand::Get => "GET free:cell".to_owned(),
            CellCommand::Set { token, ttl, returns_old } => {
                let ttl = ttl.map(|ttl| format!(" PX {}", ttl.as_millis())).unwrap_or_default();
                format!("SET free:cell {token}{ttl}{}", if returns_old { " GET" } else { "" })
            }
            CellCommand::Delete => "DEL free:cell".to_owned(),
            CellCommand::GetTtl => "PTTL free:cell".to_owned(),
            CellCommand::Prolong => format!("PEXPIRE free:cell {}", LONG_TTL.as_millis()),
            CellCommand::Persist => "PERSIST free:cell".to_owned(),
            CellCommand::GetFields => "HMGET free:hash 0 1".to_owned(),
            CellCommand::SetField(field, token) => format!("HSET free:hash {field} {token}"),
            CellCommand::DeleteField(field) => format!("HDEL free:hash {field}"),
            CellCommand::DeleteHash => "DEL free:hash".to_owned(),
        }
    }

    pub(crate) fn only_reads(self) -> bool {
        matches!(self, CellCommand::Get | CellCommand::GetTtl | CellCommand::GetFields)
    }

    /// The token that it stores.
    pub(crate) fn token(self) -> Option<Token> {
        if let CellCommand::Set { token, .. } | CellCommand::SetField(_, token) = self { Some(token) } else { None }
    }

    fn is_on_hash(self) -> bool {
        use CellCommand::{DeleteField, DeleteHash, GetFields, SetField};
        matches!(self, GetFields | SetField(..) | DeleteField(_) | DeleteHash)
    }
}

/// How far the end of a TTL may be from its true time.
#[derive(Clone, Copy)]
pub(crate) struct Tolerance {
    pub(crate) early: Duration,
    /// An outage can stop the cluster's time, so only a run without faults has a bound.
    pub(crate) late: Duration,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Cells {
    string: Option<Stored>,
    fields: [Option<Token>; 2],
    /// Whether the store may have a key with a TTL. An expired one stays there for a while.
    pub(crate) may_have_victim: bool,
}

/// A string that may have expired or been evicted stays in the model until a reply shows that.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Stored {
    token: Token,
    has_ttl: bool,
    /// It is there until the first of these times, and gone after the second.
    ends_between: (Duration, Duration),
}

const NEVER: (Duration, Duration) = (Duration::MAX, Duration::MAX);

impl Cells {
    /// Returns whether the command can have this reply, which is `None` if it is unknown.
    fn step(
        &mut self,
        command: CellCommand,
        reply: Option<&Value>,
        operation: &Operation,
        tolerance: Tolerance,
    ) -> bool {
        let is_right = |cells: &Cells| reply.is_none_or(|reply| cells.has_reply(command, reply));
        let (earliest, latest) = self.string.filter(|_| !command.is_on_hash()).map_or(NEVER, |it| it.ends_between);
        let may_be_gone = earliest <= operation.done_by && earliest != Duration::MAX;
        if latest < operation.sent_at || may_be_gone && !is_right(self) {
            self.string = None;
        }
        if !is_right(self) {
            return false;
        }

        let end_of = |ttl: Duration| {
            let latest = operation.done_by.saturating_add(ttl).saturating_add(tolerance.late);
            ((operation.sent_at + ttl).saturating_sub(tolerance.early), latest)
        };
        match command {
            CellCommand::Get | CellCommand::GetTtl | CellCommand::GetFields => {}
            CellCommand::Set { token, ttl, .. } => {
                let ends_between = ttl.filter(|ttl| *ttl < LONG_TTL).map_or(NEVER, end_of);
                self.string = Some(Stored { token, has_ttl: ttl.is_some(), ends_between });
                self.may_have_victim = ttl.is_some();
            }
            CellCommand::Delete => self.may_have_victim &= self.string.take().is_none() || may_be_gone,
            CellCommand::Prolong | CellCommand::Persist => {
                let Some(stored) = &mut self.string else { return true };
                // Without a reply, it may have come too late. `PERSIST` also replies with 0 then.
                let is_in_doubt = may_be_gone && reply.is_none_or(|reply| *reply == Value::Number(0));
                stored.has_ttl = command == CellCommand::Prolong;
                stored.ends_between = if is_in_doubt { (Duration::ZERO, Duration::MAX) } else { NEVER };
                self.may_have_victim = stored.has_ttl || is_in_doubt;
            }
            CellCommand::SetField(field, token) => self.fields[field] = Some(token),
            CellCommand::DeleteField(field) => self.fields[field] = None,
            CellCommand::DeleteHash => self.fields = [None; 2],
        }
        true
    }

    /// The cells after the commands of an operation that are on them, if they can have its replies.
    pub(crate) fn after(mut self, operation: &Operation, tolerance: Tolerance) -> Option<Cells> {
        for (command, reply) in operation.steps() {
            if let Command::Cell(command) = command
                && !self.step(command, reply, operation, tolerance)
            {
                return None;
            }
        }
        Some(self)
    }

    /// The data exceed the limit. The leader's decision to evict can take effect any time later.
    pub(crate) fn allow_eviction(&mut self) {
        if let Some(stored) = self.string.as_mut().filter(|stored| stored.has_ttl) {
            stored.ends_between.0 = Duration::ZERO;
        }
    }

    /// A write gets `OOM` only when no key is left to evict.
    pub(crate) fn evict_all(&mut self) {
        self.string.take_if(|stored| stored.has_ttl);
    }

    pub(crate) fn tokens(&self) -> impl Iterator<Item = Token> {
        self.fields.into_iter().chain([self.string.map(|stored| stored.token)]).flatten()
    }

    fn has_reply(&self, command: CellCommand, reply: &Value) -> bool {
        let text = |token: Option<Token>| token.map_or(Value::Nil, |token| Value::Text(token.to_string()));
        let flag = |is_set: bool| Value::Number(is_set.into());
        let has_ttl = self.string.is_some_and(|stored| stored.has_ttl);
        let expected = match command {
            CellCommand::Get | CellCommand::Set { returns_old: true, .. } => text(self.string.map(|it| it.token)),
            CellCommand::Set { .. } => Value::Text("OK".to_owned()),
            CellCommand::Delete | CellCommand::Prolong => flag(self.string.is_some()),
            CellCommand::GetTtl if has_ttl => return matches!(reply, Value::Number(0..)),
            CellCommand::GetTtl => Value::Number(if self.string.is_some() { -1 } else { -2 }),
            CellCommand::Persist => flag(has_ttl),
            CellCommand::GetFields => Value::List(self.fields.map(text).into()),
            CellCommand::SetField(field, _) => flag(self.fields[field].is_none()),
            CellCommand::DeleteField(field) => flag(self.fields[field].is_some()),
            CellCommand::DeleteHash => flag(self.fields != [None; 2]),
        };
        *reply == expected
    }
}
