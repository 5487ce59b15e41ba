//! One undisturbed server, which runs one request at a time.
//!
//! The final values are known, so the state of a string that grows, or of the stream, is only a
//! length.

use std::collections::{BTreeSet, VecDeque};

use crate::cells::{Cells, Tolerance};
use crate::facts::Facts;
use crate::history::{History, Operation};
use crate::requests::{Command, ECHO_BYTES, Form, Key, Outcome, Token, appended};
use crate::resp::Value;

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct State {
    pub(crate) lengths: [usize; Key::ALL.len()],
    pub(crate) cells: Cells,
    queue: VecDeque<Token>,
    /// Popped elements that may return to the head of the queue at any time.
    parked: BTreeSet<Token>,
    entries_count: usize,
    delivered_count: usize,
    pub(crate) last_message: Option<Token>,
    /// The subscriptions that must get the next message.
    pub(crate) subscriptions: BTreeSet<usize>,
    /// The subscriptions that may end early, and have all their messages.
    ended: BTreeSet<usize>,
    /// The connections whose next transaction runs, so that the watched key must not change.
    watchers: BTreeSet<usize>,
    pub(crate) is_full: bool,
    is_denied: bool,
}

pub(crate) struct Model<'a> {
    pub(crate) history: &'a History,
    pub(crate) facts: &'a Facts,
    /// Whether the nodes have `--at-least-once-pops`.
    pub(crate) parks_pops: bool,
    /// Whether the memory limit evicts keys that have a TTL.
    pub(crate) evicts: bool,
    pub(crate) tolerance: Tolerance,
}

impl Model<'_> {
    pub(crate) fn first_state(&self) -> State {
        State { lengths: Key::ALL.map(Key::first_bytes), ..State::default() }
    }

    /// The state after an operation of a connection. `None` if the server would answer otherwise.
    pub(crate) fn run(&self, state: &State, connection: usize, operation: &Operation) -> Option<State> {
        let is_denied = |command: Command| state.is_denied && command.key() == Some(Key::Guarded);
        let commands = || operation.request.commands.iter().copied();
        // The limit lets a request pass that frees as much as it adds.
        let is_full = state.is_full
            && commands().any(|command| command.adds_data() && !is_denied(command))
            && !commands().any(Command::changes_cell)
            && !(self.evicts && state.cells.may_have_victim);
        let is_transaction = operation.request.form == Form::Transaction;
        match operation.outcome {
            Outcome::Denied => return commands().any(is_denied).then(|| state.clone()),
            Outcome::Full => {
                let mut next = state.clone();
                if self.evicts {
                    next.cells.evict_all();
                }
                return (state.is_full && commands().any(Command::adds_data)).then_some(next);
            }
            _ if is_full || !is_transaction && commands().any(is_denied) => return None,
            _ => {}
        }

        let mut next = State { cells: state.cells.after(operation, self.tolerance)?, ..state.clone() };
        if is_transaction {
            next.watchers.remove(&connection);
        }
        for (command, reply) in operation.steps() {
            // As in Redis, `EXEC` refuses a command whose permission was taken away since it was
            // queued, and runs the others.
            let is_right = match reply {
                Some(Value::Error(error)) => is_denied(command) && error.starts_with("NOPERM"),
                None if is_denied(command) => {
                    !matches!(command, Command::Append(_, token) if self.facts.seen.contains(&token))
                }
                Some(_) if is_denied(command) => false,
                _ => self.step(&mut next, connection, command, reply),
            };
            if !is_right {
                return None;
            }
        }
        if self.evicts && next.is_full {
            next.cells.allow_eviction();
        }
        Some(next)
    }

    /// Returns whether the command can have this reply, which is `None` if it is unknown.
    fn step(&self, state: &mut State, connection: usize, command: Command, reply: Option<&Value>) -> bool {
        let is = |number: usize| reply.is_none_or(|reply| *reply == Value::Number(number as i64));
        let tokens = reply.map(|reply| command.tokens_in(reply));
        match command {
            Command::Get(key) => {
                let value = &self.facts.values[key as usize][..state.lengths[key as usize]];
                reply.is_none_or(|reply| matches!(reply, Value::Text(text) if text == value))
            }
            Command::Append(key, token) => {
                let length = &mut state.lengths[key as usize];
                let is_next = self.facts.values[key as usize][*length..].starts_with(&appended(token));
                *length += appended(token).len();
                is_next && is(*length) && (key != Key::Watched || state.watchers.is_empty())
            }
            Command::Cell(_) => true,
            Command::Echo => matches!(reply, Some(Value::Text(text)) if text.len() == ECHO_BYTES),
            Command::Push(token) => {
                state.queue.push_back(token);
                (0..=state.parked.len()).any(|returned_count| is(state.queue.len() + returned_count))
            }
            Command::Pop => self.pop(state, tokens, false),
            Command::BlockingPop => {
                let is_direct = !self.history.connections[connection].is_proxied;
                self.pop(state, tokens, is_direct && (self.parks_pops || reply.is_none()))
            }
            Command::ListQueue => {
                let tokens = tokens.expect("the last read has succeeded");
                let (returned, rest) = tokens.split_at(tokens.len().saturating_sub(state.queue.len()));
                state.queue.iter().eq(rest) && returned.iter().all(|token| state.parked.remove(token))
            }
            Command::AddEntry(token) => {
                state.entries_count += 1;
                self.facts.entries.get(state.entries_count - 1) == Some(&token)
            }
            Command::ReadGroup => {
                let next = self.facts.entries[..state.entries_count].get(state.delivered_count);
                state.delivered_count += usize::from(next.is_some());
                tokens.map_or(next.is_some(), |tokens| tokens.first() == next)
            }
            Command::ListEntries => state.entries_count == self.facts.entries.len(),
            Command::CountPending => {
                matches!(reply, Some(Value::List(items)) if items[0] == Value::Number(state.delivered_count as i64))
            }
            Command::Publish(token) => self.publish(state, token),
            _ => {
                self.change_setting(state, connection, command);
                true
            }
        }
    }

    fn change_setting(&self, state: &mut State, connection: usize, command: Command) {
        match command {
            Command::Subscribe(number) => {
                let subscription = &self.history.subscriptions[number];
                if subscription.is_complete || !subscription.messages.is_empty() && !state.ended.contains(&number) {
                    state.subscriptions.insert(number);
                }
            }
            Command::Unsubscribe(number) => _ = state.subscriptions.remove(&number),
            Command::Watch { .. } => _ = state.watchers.insert(connection),
            Command::SetFull(is_full, _) => state.is_full = is_full,
            Command::SetDenied(is_denied) => state.is_denied = is_denied,
            _ => unreachable!("{command:?} is on data"),
        }
    }

    fn pop(&self, state: &mut State, tokens: Option<Vec<Token>>, may_return: bool) -> bool {
        let token = match tokens.as_deref() {
            Some([]) => return state.queue.is_empty(),
            Some(&[token]) if state.parked.remove(&token) || state.queue.pop_front() == Some(token) => token,
            None if let Some(token) = state.queue.pop_front() => token,
            _ => return false,
        };

        if may_return {
            state.parked.insert(token);
        }
        // An element that a lost reply has taken for good cannot appear in another one.
        tokens.is_some() || may_return || !self.facts.seen.contains(&token)
    }

    fn publish(&self, state: &mut State, token: Token) -> bool {
        let last = state.last_message.replace(token);
        let is_next = last.and_then(|last| self.facts.next_message.get(&last)).is_none_or(|next| *next == token)
            && self.facts.previous_message.get(&token).is_none_or(|previous| Some(*previous) == last);
        let has_it = |number: &usize| self.history.subscriptions[*number].messages.iter().any(|(got, _)| *got == token);
        let is_delivered = state.subscriptions.iter().all(has_it);

        for (number, subscription) in self.history.subscriptions.iter().enumerate() {
            if !subscription.is_complete && subscription.messages.last().is_some_and(|(got, _)| *got == token) {
                state.subscriptions.remove(&number);
                state.ended.insert(number);
            }
        }
        is_next && is_delivered
    }
}
