//! Searches for one order of all requests that explains their replies, the messages and the final
//! state.
//!
//! The order keeps that of each connection, and puts a request after every request that was
//! answered before it was sent. The search is that of Wing and Gong: depth first, and never twice
//! from the same position and state. These rules keep it short. They may miss an order, but
//! never accept a wrong one:
//!
//! - A value changes only when all reads of it have their place.
//! - A request that can harm no other one by being early is placed without trying alternatives.
//! - A request that may never have run is placed only where another one needs it, or a later
//!   one of its connection, or where it would have another effect after the next one. Of several
//!   with the same effect, one is tried.

use std::collections::{BTreeMap, HashSet};
use std::time::Duration;

use crate::cells::{CellCommand, Cells};
use crate::history::{Connection, Operation};
use crate::model::{Model, State};
use crate::requests::{Command, Form, Key, Outcome, Token};
use crate::resp::Value;

/// A history that has an order needs far fewer steps.
const STEPS_MAX: usize = 100_000;

/// An operation that may have a place in the order.
struct Step {
    operation: Operation,
    /// Whether it may also be left out.
    is_optional: bool,
    /// Whether it and all later steps of its connection are optional.
    can_wait: bool,
    /// The earliest time by which it or a later step of its connection was done.
    bound: Duration,
}

/// How many steps of each connection are placed or left out, and the state after them.
#[derive(Clone, PartialEq, Eq, Hash)]
struct Position {
    counts: Vec<usize>,
    state: State,
}

/// A step that can be next, once so many steps of its connection are left out.
struct Move<'a> {
    connection: usize,
    skipped: usize,
    step: &'a Step,
    next: Position,
}

struct Search<'a> {
    model: &'a Model<'a>,
    steps: Vec<Vec<Step>>,
    /// The steps that have read a string at a length: their connections, and their places there.
    readers: BTreeMap<(Key, usize), Vec<(usize, usize)>>,
    /// The same for each value of a cell.
    cell_readers: BTreeMap<Token, Vec<(usize, usize)>>,
}

/// Returns how many positions it has tried, or where the longest attempt has got stuck.
pub(crate) fn search(model: &Model<'_>) -> Result<usize, String> {
    let search = Search::new(model);
    let first = Position { counts: vec![0; search.steps.len()], state: model.first_state() };
    let mut furthest = (usize::MAX, first.clone());
    let mut tried = HashSet::new();
    let mut open = vec![first];

    while let Some(position) = open.pop().filter(|_| tried.len() < STEPS_MAX) {
        if !tried.insert(position.clone()) {
            continue;
        }
        let left_count = search.rest(&position).flatten().filter(|step| !step.is_optional).count();
        if left_count == 0 {
            return Ok(tried.len());
        }

        open.extend(search.moves(&position).into_iter().rev());
        if left_count < furthest.0 {
            furthest = (left_count, position);
        }
    }
    Err(format!("after {} positions, {}", tried.len(), search.describe(&furthest.1)))
}

impl<'a> Search<'a> {
    fn new(model: &'a Model<'a>) -> Self {
        let steps: Vec<_> = model.history.connections.iter().map(|connection| steps_of(model, connection)).collect();
        let mut readers = BTreeMap::<_, Vec<_>>::new();
        let mut cell_readers = BTreeMap::<_, Vec<_>>::new();
        for (connection, steps) in steps.iter().enumerate() {
            for (place, step) in steps.iter().enumerate() {
                for read in step.operation.steps() {
                    if let (Command::Get(key), Some(Value::Text(value))) = read {
                        readers.entry((key, value.len())).or_default().push((connection, place));
                    } else if let (command @ Command::Cell(_), Some(reply)) = read {
                        for token in command.tokens_in(reply) {
                            cell_readers.entry(token).or_default().push((connection, place));
                        }
                    }
                }
            }
        }
        Search { model, steps, readers, cell_readers }
    }

    /// The steps of each connection that are not placed yet.
    fn rest<'b>(&'b self, position: &'b Position) -> impl Iterator<Item = &'b [Step]> {
        self.steps.iter().zip(&position.counts).map(|(steps, count)| &steps[*count..])
    }

    /// No step that was sent after this time can be next.
    fn horizon(&self, position: &Position) -> Duration {
        self.rest(position).filter_map(|steps| Some(steps.first()?.bound)).min().unwrap_or(Duration::MAX)
    }

    /// The positions after one more step, the most likely one first.
    fn moves(&self, position: &Position) -> Vec<Position> {
        let horizon = self.horizon(position);
        let mut moves = Vec::new();
        let mut blocked = Vec::new();
        for (connection, steps) in self.rest(position).enumerate() {
            for (skipped, step) in steps.iter().enumerate().take_while(|(_, step)| step.operation.sent_at <= horizon) {
                match self.take(position, connection, skipped) {
                    Some(next)
                        if skipped == 0
                            && !step.is_optional
                            && is_harmless(&step.operation)
                            && next.state.cells == position.state.cells =>
                    {
                        return vec![next];
                    }
                    Some(next) => moves.push(Move { connection, skipped, step, next }),
                    None if step.is_optional => {}
                    None => blocked.push(&step.operation),
                }
                if !step.is_optional {
                    break;
                }
            }
        }

        // A refusal may be answered after the limit was lifted. If that had its place already, the
        // search would find out only after all choices of the optional steps.
        let lifts_limit = |it: &Move<'_>| position.state.is_full && !it.next.state.is_full;
        moves.sort_by_key(|it| (it.step.is_optional, lifts_limit(it), it.step.bound, it.skipped));
        self.without_needless(position, moves, &blocked)
    }

    /// Drops the moves that can wait, unless a blocked operation may need them, or this is the last
    /// place at which they have their effect.
    fn without_needless(&self, position: &Position, moves: Vec<Move<'_>>, blocked: &[&Operation]) -> Vec<Position> {
        let State { cells, is_full, .. } = position.state;
        let lacks_victim = self.model.evicts && is_full && !cells.may_have_victim;
        let optional: Vec<_> = moves.iter().map(|it| it.step).filter(|step| step.can_wait).collect();
        let mut states = HashSet::new();
        let mut needed = Vec::new();
        for Move { connection, skipped, step, next } in moves.iter().filter(|it| it.step.can_wait) {
            let helps = |other: &&Operation| {
                may_unblock(&step.operation, other, lacks_victim)
                    || self.mends_cells([cells, next.state.cells], other, &optional)
            };
            let must_precede = |other: &Move<'_>| !other.step.is_optional && self.must_precede(cells, step, other.step);
            if (blocked.iter().any(helps) || moves.iter().any(must_precede)) && states.insert(&next.state) {
                needed.push((*connection, *skipped));
            }
        }

        // The steps before a needed one cannot be placed later, so they are tried now.
        let is_due = |it: &Move<'_>| needed.iter().any(|later| later.0 == it.connection && later.1 >= it.skipped);
        moves.into_iter().filter(|it| !it.step.can_wait || is_due(it)).map(|it| it.next).collect()
    }

    /// Whether a change of the cells gives an operation its replies: by itself, or together with
    /// one of the optional steps.
    fn mends_cells(&self, [before, after]: [Cells; 2], blocked: &Operation, optional: &[&Step]) -> bool {
        let tolerance = self.model.tolerance;
        let fits = |cells: Cells| cells.after(blocked, tolerance).is_some();
        let fits_behind = |cells: Cells, step: &Step| cells.after(&step.operation, tolerance).is_some_and(fits);
        before != after
            && !fits(before)
            && (fits(after) || optional.iter().any(|step| fits_behind(after, step) && !fits_behind(before, step)))
    }

    /// Whether two steps leave cells that only this order gives, such as a `DEL` of the hash before
    /// an `HSET`. Only a later read can tell.
    fn must_precede(&self, cells: Cells, optional: &Step, other: &Step) -> bool {
        let after = |cells: Option<Cells>, step: &Step| cells?.after(&step.operation, self.model.tolerance);
        let early = after(after(Some(cells), optional), other);
        let without = after(Some(cells), other);
        early.is_some() && early != without && early != after(without, optional)
    }

    /// Leaves out some steps of a connection, and places the one behind them.
    fn take(&self, position: &Position, connection: usize, skipped: usize) -> Option<Position> {
        let place = position.counts[connection] + skipped;
        let state = self.model.run(&position.state, connection, &self.steps[connection][place].operation)?;
        let mut counts = position.counts.clone();
        counts[connection] = place + 1;

        for key in Key::ALL {
            let before = position.state.lengths[key as usize];
            if state.lengths[key as usize] > before && self.readers_left(key, before, &counts).next().is_some() {
                return None;
            }
        }
        for token in position.state.cells.tokens().filter(|token| !state.cells.tokens().any(|kept| kept == *token)) {
            if self.cell_readers.get(&token).into_iter().flatten().any(|(reader, place)| counts[*reader] <= *place) {
                return None;
            }
        }
        Some(Position { counts, state })
    }

    fn describe(&self, position: &Position) -> String {
        let Model { history, facts, .. } = self.model;
        let State { last_message, subscriptions, lengths, .. } = &position.state;
        let next_message = last_message.and_then(|last| facts.next_message.get(&last));
        let mut text = format!("the furthest has {:?}\nthe next message is {next_message:?}\n", position.state);
        for number in subscriptions {
            let tokens: Vec<_> = history.subscriptions[*number].messages.iter().map(|(token, _)| token).collect();
            text += &format!("subscription {number} has got {tokens:?}\n");
        }

        text += "these strings cannot grow yet:\n";
        for key in Key::ALL {
            for (connection, place) in self.readers_left(key, lengths[key as usize], &position.counts) {
                let name = &history.connections[connection].name;
                text += &format!("  {key:?}, for {name}: {}\n", self.steps[connection][place].operation);
            }
        }

        text += "none of these can be next:\n";
        let horizon = self.horizon(position);
        for (steps, connection) in self.rest(position).zip(&history.connections) {
            for step in steps.iter().take(3).take_while(|step| step.operation.sent_at <= horizon) {
                text += &format!("  {}: {}\n", connection.name, step.operation);
            }
        }
        text
    }

    /// The steps without a place that have read a string at this length.
    fn readers_left(&self, key: Key, length: usize, counts: &[usize]) -> impl Iterator<Item = (usize, usize)> {
        let readers = self.readers.get(&(key, length)).into_iter().flatten().copied();
        readers.filter(|(connection, place)| counts[*connection] <= *place)
    }
}

/// Whether any order that has this operation later also works with it here.
fn is_harmless(operation: &Operation) -> bool {
    let is_harmless = |step: (Command, Option<&Value>)| {
        step.0.only_reads()
            || matches!(
                step,
                (Command::Append(..) | Command::Echo | Command::Unsubscribe(_), _)
                    | (Command::ReadGroup, Some(_))
                    | (Command::Pop | Command::BlockingPop, Some(Value::Nil))
            )
    };
    matches!(operation.outcome, Outcome::Denied | Outcome::Full) || operation.steps().all(is_harmless)
}

/// Whether an operation changes anything that another one depends on.
fn may_unblock(operation: &Operation, other: &Operation, lacks_victim: bool) -> bool {
    use Command::{BlockingPop, Cell, CountPending, ListQueue, Pop, Push, ReadGroup, SetDenied, SetFull};

    let do_meet = |pair: (Command, Command)| match pair {
        (Push(_) | Pop | BlockingPop, Push(_) | Pop | BlockingPop | ListQueue) => true,
        (ReadGroup, ReadGroup | CountPending) => true,
        (SetFull(..), other) => other.adds_data() || matches!(other, Cell(_)),
        // A key with a TTL is evicted instead of refusing a write.
        (Cell(CellCommand::Set { ttl: Some(_), .. } | CellCommand::Prolong), other) => {
            lacks_victim && other.adds_data()
        }
        (SetDenied(_), other) => other.key() == Some(Key::Guarded),
        _ => false,
    };
    operation.steps().any(|(command, _)| other.steps().any(|(other, _)| do_meet((command, other))))
}

/// The operations of a connection that need a place, or may take one.
fn steps_of(model: &Model<'_>, connection: &Connection) -> Vec<Step> {
    let mut steps = Vec::new();
    let mut bound = Duration::MAX;
    let mut is_next_transaction_run = false;

    for operation in connection.operations.iter().rev() {
        let has_run = model.facts.has_run(operation);
        let Operation { request, outcome, .. } = operation;
        if request.form == Form::Transaction {
            is_next_transaction_run = has_run == Some(true) && !matches!(outcome, Outcome::Denied | Outcome::Full);
        }
        // A transaction may abort without a change, so a `WATCH` matters only if that has run.
        let is_idle_watch = matches!(request.commands[..], [Command::Watch { .. }]) && !is_next_transaction_run;
        let is_stale = connection.accepts_stale && request.only_reads() && request.form != Form::Script;
        if has_run == Some(false) || is_idle_watch || is_stale {
            continue;
        }

        bound = bound.min(operation.done_by);
        for command in &request.commands {
            if let Command::Publish(token) = command {
                bound = model.facts.received_at.get(token).map_or(bound, |at| bound.min(*at));
            }
        }
        let is_optional = has_run.is_none();
        let can_wait = is_optional && steps.last().is_none_or(|later: &Step| later.can_wait);
        steps.push(Step { operation: operation.clone(), is_optional, can_wait, bound });
    }
    steps.reverse();
    steps
}

#[test]
fn an_unanswered_removal_can_lie_between_two_writes() {
    use crate::cells::Tolerance;
    use crate::facts::Facts;
    use crate::history::History;
    use crate::requests::Request;

    let operation = |second, command, reply: Option<Value>| Operation {
        request: Request::plain(Command::Cell(command)),
        sent_at: Duration::from_secs(second),
        done_by: if reply.is_some() { Duration::from_secs(second) } else { Duration::MAX },
        outcome: reply.map_or(Outcome::Unknown, |reply| Outcome::Replies(vec![reply])),
        is_at_leader: false,
    };
    let has_order = |removed_at| {
        let fields = Value::List(vec![Value::Nil, Value::Text("8".to_owned())]);
        let answered = vec![
            operation(1, CellCommand::SetField(0, 7), Some(Value::Number(1))),
            operation(3, CellCommand::SetField(1, 8), Some(Value::Number(1))),
            operation(5, CellCommand::GetFields, Some(fields)),
        ];
        let connections = [answered, vec![operation(removed_at, CellCommand::DeleteHash, None)]]
            .map(|operations| Connection { operations, ..Connection::default() });
        let history = History { connections: connections.into(), ..History::default() };
        let facts = Facts::of(&history, &[]);
        let tolerance = Tolerance { early: Duration::ZERO, late: Duration::ZERO };
        search(&Model { history: &history, facts: &facts, parks_pops: false, evicts: false, tolerance }).is_ok()
    };
    assert!(has_order(2));
    assert!(!has_order(4), "it would have removed both fields");
}
