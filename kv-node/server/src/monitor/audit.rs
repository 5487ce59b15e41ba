//! The audit log: one line for each administrative command, with who has sent it and its outcome.
//!
//! The table of commands says which ones have a line ([`Handling::AUDITED`]), and which arguments
//! are secret. A line is made when its command is handled, and written when it is dropped. So a
//! command whose connection ends before its reply has a line too, with an unknown outcome.

use std::fmt::Write as _;

use bytes::Bytes;
use kv_node_resp::{Frame, FrameExt};
use kv_store::Space;
use tracing::{Level, debug, enabled, info};

use crate::command::spec::secrets::{PASSWORD_SETTINGS, REDACTED, follows};
use crate::command::spec::{Handling, Request};

/// A line shows this much of an argument, and no further argument once it has this length.
const ARGUMENT_BYTES_MAX: usize = 256;
const COMMAND_BYTES_MAX: usize = 2048;

/// Who has sent a command, and how.
#[derive(Clone, Debug)]
pub(crate) struct Caller {
    pub(crate) user: Bytes,
    /// `None` for a script whose job names no client.
    pub(crate) address: Option<String>,
    pub(crate) database: Space,
    pub(crate) via: Via,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Via {
    Request,
    Transaction,
    Script,
}

/// What has become of a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    Ok,
    Error,
    /// Its transaction or script was discarded.
    Aborted,
    /// It may or may not have taken effect.
    Unknown,
}

impl Outcome {
    pub(crate) fn of(reply: &Frame) -> Outcome {
        if reply.is_unknown() {
            Outcome::Unknown
        } else if reply.error_code().is_some() {
            Outcome::Error
        } else {
            Outcome::Ok
        }
    }
}

/// A line that has not been written yet.
#[derive(Debug)]
pub(crate) struct AuditLine {
    caller: Caller,
    command: String,
    command_if_accepted: String,
    is_routine: bool,
    is_cancelled: bool,
    outcome: Outcome,
}

impl AuditLine {
    /// The line for a request, if it has one.
    #[inline]
    pub(crate) fn of(request: Request<'_>, caller: impl FnOnce() -> Caller) -> Option<AuditLine> {
        let command = request.command.filter(|command| command.handling.contains(Handling::AUDITED))?;
        let is_routine = command.handling.contains(Handling::ROUTINE);
        if is_routine && !enabled!(Level::DEBUG) {
            return None;
        }

        Some(AuditLine {
            caller: caller(),
            command: show(command.name, request.redacted()),
            command_if_accepted: show(command.name, redacted_if_accepted(request)),
            is_routine,
            is_cancelled: false,
            outcome: Outcome::Unknown,
        })
    }

    pub(crate) fn write(mut self, outcome: Outcome) {
        self.outcome = outcome;
        drop(self);
    }

    /// Drops the line of a command that has had no effect, and will run again.
    pub(crate) fn cancel(mut self) {
        self.is_cancelled = true;
        drop(self);
    }
}

impl Drop for AuditLine {
    fn drop(&mut self) {
        if self.is_cancelled {
            return;
        }

        let Caller { user, address, database, via } = &self.caller;
        let user = user[..user.len().min(ARGUMENT_BYTES_MAX)].escape_ascii();
        let client = address.as_deref().unwrap_or("unknown");
        let database = database.get();
        let via = format!("{via:?}").to_lowercase();
        let outcome = format!("{:?}", self.outcome).to_lowercase();
        let command = if self.outcome == Outcome::Ok { &self.command_if_accepted } else { &self.command };
        if self.is_routine {
            debug!(%user, client, database, %via, %outcome, %command, "administrative command");
        } else {
            info!(%user, client, database, %via, %outcome, %command, "administrative command");
        }
    }
}

/// The items that a line shows once the command has accepted them. The rules of a user and the
/// settings are valid then, so a password stands only where one belongs.
fn redacted_if_accepted(request: Request<'_>) -> impl ExactSizeIterator<Item = &[u8]> {
    let name = request.command.map_or("", |command| command.name);
    request.args.iter().enumerate().map(move |(at, item)| {
        let is_secret = match name {
            "acl|setuser" => item.iter().any(|byte| b"<>#!".contains(byte)),
            "config|set" => PASSWORD_SETTINGS.iter().any(|setting| follows(request.args, at, setting, 1)),
            _ => request.is_secret(at),
        };
        if is_secret { REDACTED } else { &item[..] }
    })
}

/// The name from the table, and each argument in quotes. All of it is printable ASCII.
fn show<'a>(name: &str, items: impl ExactSizeIterator<Item = &'a [u8]>) -> String {
    let mut line = name.replace('|', " ").to_uppercase();
    let mut arguments = items.skip(name.split('|').count());
    // Writing to a string cannot fail.
    while line.len() < COMMAND_BYTES_MAX
        && let Some(argument) = arguments.next()
    {
        let (shown, rest) = argument.split_at(argument.len().min(ARGUMENT_BYTES_MAX));
        let _ = write!(line, " \"{}\"", shown.escape_ascii());
        if !rest.is_empty() {
            let _ = write!(line, " ({} more bytes)", rest.len());
        }
    }
    if arguments.len() > 0 {
        let _ = write!(line, " ({} more arguments)", arguments.len());
    }
    line
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::catalog;

    /// What the line shows of a request that has failed, and of one that was accepted.
    fn shown(words: &[&str]) -> [String; 2] {
        let words: Vec<Bytes> = words.iter().map(|word| Bytes::copy_from_slice(word.as_bytes())).collect();
        let caller = || Caller { user: Bytes::new(), address: None, database: Space::ZERO, via: Via::Request };
        let line = AuditLine::of(catalog().resolve(&words), caller).expect("it has a line");
        [line.command.clone(), line.command_if_accepted.clone()]
    }

    #[test]
    fn the_table_says_which_commands_have_a_line() {
        let logged = catalog().by_number().iter().filter(|command| {
            command.handling.contains(Handling::AUDITED) && !command.handling.contains(Handling::ROUTINE)
        });
        let mut names: Vec<_> = logged.map(|command| command.name).collect();
        names.retain(|name| !name.starts_with("kv.shard|"));
        names.sort_unstable();
        assert_eq!(
            names.join(" "),
            "acl|deluser acl|log acl|save acl|setuser bgrewriteaof bgsave client|kill client|pause client|unblock \
             client|unpause config|resetstat config|rewrite config|set flushall flushdb ft.aliasadd ft.aliasdel \
             ft.aliasupdate ft.alter ft.create ft.dropindex \
             function|delete function|flush function|kill function|load function|restore kv.acceptrollback kv.addmember kv.backup \
             kv.declaresuccessor kv.rehash kv.removemember kv.skipentry kv.startempty kv.transferleader kv.upgrade kv.waitredis \
             latency|reset monitor psync save script|flush script|kill sentinel|failover shutdown slowlog|reset swapdb sync"
        );
    }

    #[test]
    fn secrets_are_left_out() {
        assert_eq!(shown(&["config", "set", "REQUIREPASS", "s3cret"]), [r#"CONFIG SET "REQUIREPASS" "(redacted)""#; 2]);
        let [failed, _] = shown(&["CONFIG", "SET", "requirepas", "two", "words"]);
        assert_eq!(failed, r#"CONFIG SET "(redacted)" "(redacted)" "(redacted)""#);
        assert_eq!(
            shown(&["CONFIG", "SET", "notify-keyspace-events", "KEA"]),
            [r#"CONFIG SET "notify-keyspace-events" "(redacted)""#, r#"CONFIG SET "notify-keyspace-events" "KEA""#]
        );
        assert_eq!(
            shown(&["ACL", "SETUSER", "ada", ">s3cret", "+@all"]),
            [r#"ACL SETUSER "(redacted)" "(redacted)" "(redacted)""#, r#"ACL SETUSER "ada" "(redacted)" "+@all""#]
        );
    }

    #[test]
    fn arguments_are_escaped_and_bounded() {
        let [line, _] = shown(&["FT.DROPINDEX", "a\" b\n\u{1b}\u{e9}"]);
        assert_eq!(line, r#"FT.DROPINDEX "a\" b\n\x1b\xc3\xa9""#);

        let long = "x".repeat(1000);
        let [line, _] = shown(&[&["FT.CREATE"][..], &[long.as_str(); 100]].concat());
        assert!(line.len() < 2500 && line.ends_with("x\" (744 more bytes) (92 more arguments)"), "{line}");
    }
}
