//! What a history shows in any order of its requests, and the checks that need no order.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::history::{Connection, History, Operation};
use crate::requests::{Command, Key, Outcome, Token, appended};
use crate::resp::Value;

#[derive(Default)]
pub(crate) struct Facts {
    /// The final value of each string.
    pub(crate) values: [String; Key::ALL.len()],
    /// The final entries of the stream.
    pub(crate) entries: Vec<Token>,
    /// The tokens that the final strings or any reply shows.
    pub(crate) seen: BTreeSet<Token>,
    /// When each message has first reached a subscriber.
    pub(crate) received_at: BTreeMap<Token, Duration>,
    /// For a message, the one that subscribers have got directly after it, and before it.
    pub(crate) next_message: BTreeMap<Token, Token>,
    pub(crate) previous_message: BTreeMap<Token, Token>,
}

impl Facts {
    /// `last` has the transactions that have read everything at the end.
    pub(crate) fn of(history: &History, last: &[Operation]) -> Facts {
        let mut facts = Facts::default();
        for (command, reply) in last.iter().flat_map(Operation::steps) {
            match (command, reply.expect("the last read has succeeded")) {
                (Command::Get(key), Value::Text(value)) => facts.add_value(key, value),
                (Command::ListEntries, entries) => facts.entries = command.tokens_in(entries),
                _ => {}
            }
        }

        let operations = history.connections.iter().flat_map(|connection| &connection.operations);
        for (command, reply) in operations.flat_map(Operation::steps) {
            facts.seen.extend(reply.map(|reply| command.tokens_in(reply)).unwrap_or_default());
        }
        for subscription in &history.subscriptions {
            facts.add_messages(&subscription.messages);
        }

        let stored = stored_tokens(history);
        for connection in history.connections.iter().filter(|connection| connection.accepts_stale) {
            facts.check_stale_reads(connection, &stored);
        }
        for (connection, key, value) in &history.cached {
            let name = &history.connections[*connection].name;
            assert!(*value == facts.values[*key as usize], "a cached value is stale\n{name} has it for {key:?}");
        }
        facts
    }

    fn add_value(&mut self, key: Key, value: &str) {
        for token in value[key.first_bytes()..].split_terminator(',') {
            let token = token.parse().unwrap_or_else(|_| panic!("a value is corrupt\n{key:?} has {token:?}"));
            assert!(self.seen.insert(token), "a write has run twice\n{key:?} has {}", appended(token));
        }
        self.values[key as usize] = value.to_owned();
    }

    fn add_messages(&mut self, messages: &[(Token, Duration)]) {
        let mut received = BTreeSet::new();
        for &(token, at) in messages {
            assert!(received.insert(token), "a subscriber has got a message twice\n{token} at {at:?}");
            let first_at = self.received_at.entry(token).or_insert(at);
            *first_at = at.min(*first_at);
        }

        for pair in messages.windows(2) {
            let [(one, _), (next, at)] = *pair else { unreachable!("it is a pair") };
            let do_agree = *self.next_message.entry(one).or_insert(next) == next
                && *self.previous_message.entry(next).or_insert(one) == one;
            assert!(do_agree, "subscribers have got different messages\none has {next} after {one}, at {at:?}");
        }
    }

    /// A stale read has no place in the order, but it must show a value that has existed.
    fn check_stale_reads(&self, connection: &Connection, stored: &BTreeSet<Token>) {
        for operation in &connection.operations {
            for step in operation.steps() {
                let has_existed = match step {
                    (Command::Get(key), Some(Value::Text(value))) => self.values[key as usize].starts_with(value),
                    (read @ Command::Cell(_), Some(reply)) => {
                        read.tokens_in(reply).iter().all(|it| stored.contains(it))
                    }
                    _ => true,
                };
                assert!(has_existed, "a stale read has shown a value that never existed\n{operation}");
            }
        }
    }

    /// Whether an operation has certainly run; `None` if it may have or not.
    pub(crate) fn has_run(&self, operation: &Operation) -> Option<bool> {
        match operation.outcome {
            Outcome::Replies(_) | Outcome::Denied | Outcome::Full => return Some(true),
            Outcome::Aborted | Outcome::Refused(_) | Outcome::Unordered => return Some(false),
            Outcome::Unknown => {}
        }

        let commands = || operation.request.commands.iter();
        let has_left_trace = commands().any(|command| match command {
            Command::Append(_, token) | Command::AddEntry(token) | Command::Push(token) => self.seen.contains(token),
            Command::Cell(command) => command.token().is_some_and(|token| self.seen.contains(&token)),
            Command::Publish(token) => self.received_at.contains_key(token),
            _ => false,
        });
        // Only a lost permission lets the rest of a request run without these.
        let must_leave_trace = commands().any(|command| {
            matches!(command, Command::Append(..) | Command::AddEntry(_)) && command.key() != Some(Key::Guarded)
        });
        // An order without any of the others is as good as one with them.
        let may_matter = commands().any(|command| {
            use Command::{BlockingPop, Pop, Push, ReadGroup, SetDenied, SetFull};
            matches!(command, Push(_) | Pop | BlockingPop | ReadGroup | SetFull(..) | SetDenied(_))
                || command.changes_cell()
        });
        if may_matter && !has_left_trace && !must_leave_trace { None } else { Some(has_left_trace) }
    }
}

/// The tokens of the writes to cells that may have run.
fn stored_tokens(history: &History) -> BTreeSet<Token> {
    let operations = history.connections.iter().flat_map(|connection| &connection.operations);
    let may_have_run = |operation: &&Operation| matches!(operation.outcome, Outcome::Replies(_) | Outcome::Unknown);
    let steps = operations.filter(may_have_run).flat_map(Operation::steps);
    steps.filter_map(|(command, _)| if let Command::Cell(command) = command { command.token() } else { None }).collect()
}
