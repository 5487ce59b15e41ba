//! Checks that the large value enters the log only in the replies that `docs/commands.md` lists
//! under "Reads and the log".
//!
//! The value only grows, so the length of a copy shows which reads can have put it there.

use std::collections::BTreeMap;

use kv_repl::Replica;
use kv_repl::types::Entry;
use kv_repl::unstable::{EntriesError, ReplicaExt};
use kv_store::{Index, Store};

use crate::history::{Connection, History, Operation};
use crate::requests::{Command, Form, Key, Outcome};
use crate::resp::Value;

/// The copies of the large value in the committed entries.
#[derive(Default)]
pub(crate) struct LoggedCopies {
    read_until: Index,
    /// The last entry, if the next one is still to be read.
    last: Option<Entry>,
    /// The entry of each copy, by the length of the value.
    by_length: BTreeMap<usize, Vec<Index>>,
}

impl LoggedCopies {
    /// Reads the entries that this node is the first to have applied.
    pub(crate) fn follow(&mut self, replica: &Replica<Store>) {
        match replica.applied_entries(self.read_until.next(), usize::MAX) {
            Ok(entries) => entries.into_iter().for_each(|entry| self.add(entry)),
            Err(EntriesError::Gone { oldest, .. }) => (self.read_until, self.last) = (oldest.prev(), None),
            // Another node has them too.
            Err(_) => {}
        }
    }

    fn add(&mut self, next: Entry) {
        self.read_until = next.index();
        let term = next.term();
        // A receipt stands before its command. If a new term begins between them, the job runs
        // again, and no client gets the first reply.
        let Some(entry) = self.last.replace(next).filter(|entry| entry.term() == term) else { return };

        let mut payload = &entry.payload()[..];
        let zeros = vec![0; Key::Large.first_bytes() - 1];
        while let Some(start) = payload.windows(zeros.len()).position(|window| window == zeros) {
            payload = &payload[start + zeros.len()..];
            let tail_bytes = payload.iter().take_while(|byte| matches!(byte, b'0'..=b'9' | b',')).count();
            self.by_length.entry(zeros.len() + tail_bytes).or_default().push(entry.index());
        }
    }

    /// Gives each copy a read of its own that may be logged. Returns the number of copies.
    pub(crate) fn check(&self, history: &History) -> usize {
        let mut lengths: Vec<_> = history.connections.iter().flat_map(|one| loggable_reads(history, one)).collect();
        for (length, entries) in &self.by_length {
            for _ in entries {
                let find = |wanted| lengths.iter().position(|length| *length == wanted);
                let Some(read) = find(Some(*length)).or_else(|| find(None)) else {
                    panic!("a large value is in the log\nthe entries {entries:?} have it with {length} bytes");
                };
                lengths.swap_remove(read);
            }
        }
        self.by_length.values().map(Vec::len).sum()
    }
}

/// The length that each read of the large value has shown, if its reply may be in the log. `None`
/// if that reply was lost.
fn loggable_reads(history: &History, connection: &Connection) -> Vec<Option<usize>> {
    let mut lengths = Vec::new();
    let mut watches_absent_key = false;
    for operation in &connection.operations {
        let is_loggable = match operation.request.form {
            Form::Plain | Form::ReadOnlyScript => false,
            Form::Script => true,
            Form::Transaction => {
                let is_job = std::mem::take(&mut watches_absent_key) || is_job_of_proxy(history, connection, operation);
                is_job && !operation.request.only_reads()
            }
        };
        watches_absent_key |= operation.request.commands[0] == Command::Watch { has_absent_key: true };
        if !is_loggable || operation.is_at_leader {
            continue;
        }

        for step in operation.steps() {
            match step {
                (Command::Get(Key::Large), Some(Value::Text(value))) => lengths.push(Some(value.len())),
                (Command::Get(Key::Large), None) if operation.outcome == Outcome::Unknown => lengths.push(None),
                _ => {}
            }
        }
    }
    lengths
}

/// Whether a transaction comes through the proxy, and has several `PUBLISH` or a refused command.
/// The permission for that may be back by the time that the job runs.
fn is_job_of_proxy(history: &History, connection: &Connection, operation: &Operation) -> bool {
    let messages = operation.steps().filter(|(command, _)| matches!(command, Command::Publish(_)));
    let may_be_refused = |(command, reply): (Command, Option<&Value>)| {
        command.key() == Some(Key::Guarded)
            && (matches!(reply, None | Some(Value::Error(_))) || may_meet_denial(history, operation))
    };
    connection.is_proxied && (messages.count() > 1 || operation.steps().any(may_be_refused))
}

/// Whether the permission for the guarded key may have been absent during an operation.
fn may_meet_denial(history: &History, operation: &Operation) -> bool {
    let changes = |is_denied| {
        let all = history.connections.iter().flat_map(|connection| &connection.operations);
        all.filter(move |change| change.request.commands[0] == Command::SetDenied(is_denied))
    };
    let has_ended = |denial: &Operation| {
        changes(false).any(|grant| {
            matches!(grant.outcome, Outcome::Replies(_))
                && denial.done_by <= grant.sent_at
                && grant.done_by <= operation.sent_at
        })
    };
    changes(true).any(|denial| denial.sent_at <= operation.done_by && !has_ended(denial))
}
