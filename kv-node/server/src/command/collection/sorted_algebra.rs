//! Unions, intersections and differences of sorted sets.

use bytes::Bytes;
use kv_node_resp::Frame;
use kv_store::values::set::SetOperator;
use kv_store::values::sorted_set::{Aggregate, Combination, Score, SortedSetOp};

use super::set::limit;
use super::{
    DESTINATION, KEY, KEYS_COUNT, LIMIT, PER_SOURCE, SORTED_SET, WITH_SCORES, cost_of, parse_score, read_many, scored,
};
use crate::command::args::{Arguments, Keyword};
use crate::command::spec::flags::{READ, WRITE};
use crate::command::spec::keys::{self, Keys};
use crate::command::spec::{Argument, CommandError};
use crate::command::table::Command;
use crate::command::{Action, integer};
use crate::replication::errors::reply_to_write;

const WEIGHTS: Argument = Argument::double("weight").after("WEIGHTS").optional_multiple();
const AGGREGATES: &[Argument] = &[
    Argument::word("sum", "SUM"),
    Argument::word("min", "MIN"),
    Argument::word("max", "MAX"),
    Argument::word("count", "COUNT"),
];
const AGGREGATE: Argument = Argument::one_of("aggregate", AGGREGATES).after("AGGREGATE").optional();
const SOURCES: Argument = KEY.at(1).multiple();

pub(crate) const COMMANDS: &[Command] = &[
    Command {
        name: "zunion",
        arity: -3,
        flags: READ,
        keys: Keys::counted(keys::READ, 1),
        since: "6.2.0",
        complexity: PER_SOURCE,
        summary: "Returns the union of sorted sets.",
        arguments: &[KEYS_COUNT, KEY.multiple(), WEIGHTS, AGGREGATE, WITH_SCORES],
        run: |_, request| combine(request, "zunion", SetOperator::Union, Use::Return),
        ..SORTED_SET
    },
    Command {
        name: "zinter",
        arity: -3,
        flags: READ,
        keys: Keys::counted(keys::READ, 1),
        since: "6.2.0",
        complexity: PER_SOURCE,
        summary: "Returns the intersection of sorted sets.",
        arguments: &[KEYS_COUNT, KEY.multiple(), WEIGHTS, AGGREGATE, WITH_SCORES],
        run: |_, request| combine(request, "zinter", SetOperator::Intersection, Use::Return),
        ..SORTED_SET
    },
    Command {
        name: "zdiff",
        arity: -3,
        flags: READ,
        keys: Keys::counted(keys::READ, 1),
        since: "6.2.0",
        complexity: PER_SOURCE,
        summary: "Returns the members of the first sorted set that the others lack.",
        arguments: &[KEYS_COUNT, KEY.multiple(), WITH_SCORES],
        run: |_, request| combine(request, "zdiff", SetOperator::Difference, Use::Return),
        ..SORTED_SET
    },
    Command {
        name: "zintercard",
        arity: -3,
        flags: READ,
        keys: Keys::counted(keys::READ, 1),
        since: "7.0.0",
        complexity: PER_SOURCE,
        summary: "Returns the size of the intersection of sorted sets.",
        arguments: &[KEYS_COUNT, KEY.multiple(), LIMIT],
        run: |_, request| combine(request, "zintercard", SetOperator::Intersection, Use::Count),
        ..SORTED_SET
    },
    Command {
        name: "zunionstore",
        arity: -4,
        flags: WRITE,
        keys: Keys::one(keys::REPLACE).then_counted(keys::READ, 2),
        since: "2.0.0",
        complexity: PER_SOURCE,
        summary: "Stores the union of sorted sets.",
        arguments: &[DESTINATION, KEYS_COUNT, SOURCES, WEIGHTS, AGGREGATE],
        run: |_, request| combine(request, "zunionstore", SetOperator::Union, Use::Store),
        ..SORTED_SET
    },
    Command {
        name: "zinterstore",
        arity: -4,
        flags: WRITE,
        keys: Keys::one(keys::REPLACE).then_counted(keys::READ, 2),
        since: "2.0.0",
        complexity: PER_SOURCE,
        summary: "Stores the intersection of sorted sets.",
        arguments: &[DESTINATION, KEYS_COUNT, SOURCES, WEIGHTS, AGGREGATE],
        run: |_, request| combine(request, "zinterstore", SetOperator::Intersection, Use::Store),
        ..SORTED_SET
    },
    Command {
        name: "zdiffstore",
        arity: -4,
        flags: WRITE,
        keys: Keys::one(keys::REPLACE).then_counted(keys::READ, 2),
        since: "6.2.0",
        complexity: PER_SOURCE,
        summary: "Stores the members of the first sorted set that the others lack.",
        arguments: &[DESTINATION, KEYS_COUNT, SOURCES],
        run: |_, request| combine(request, "zdiffstore", SetOperator::Difference, Use::Store),
        ..SORTED_SET
    },
];

/// What becomes of the result.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Use {
    Return,
    Count,
    Store,
}

struct Query {
    operator: SetOperator,
    sources: Vec<(Bytes, Score)>,
    aggregate: Aggregate,
    /// Whether every score counts as 1.
    counts: bool,
    with_scores: bool,
    limit: usize,
}

impl Query {
    fn read_options(&mut self, options: &[Bytes], used: Use) -> Result<(), CommandError> {
        let has_weights = self.operator != SetOperator::Difference && used != Use::Count;
        let mut options = Arguments::new(options);
        while let Some(option) = options.keyword() {
            match option.upper() {
                b"WEIGHTS" if has_weights && options.rest().len() >= self.sources.len() => {
                    for (_, weight) in &mut self.sources {
                        *weight = parse_score(options.value()?)
                            .ok_or(CommandError::other("ERR weight value is not a float"))?;
                    }
                }
                b"AGGREGATE" if has_weights => {
                    let aggregate = Keyword::new(options.value()?);
                    self.counts = aggregate.upper() == b"COUNT";
                    self.aggregate = match aggregate.upper() {
                        b"SUM" | b"COUNT" => Aggregate::Sum,
                        b"MIN" => Aggregate::Min,
                        b"MAX" => Aggregate::Max,
                        _ => return Err(CommandError::Syntax),
                    };
                }
                b"WITHSCORES" if used == Use::Return => self.with_scores = true,
                b"LIMIT" if used == Use::Count => self.limit = limit(options.value()?)?,
                _ => return Err(CommandError::Syntax),
            }
        }
        Ok(())
    }

    fn combination(&self) -> Combination<'_> {
        let sources = self.sources.iter().map(|(key, weight)| (&key[..], *weight)).collect();
        Combination { operator: self.operator, sources, aggregate: self.aggregate }
    }
}

fn combine(request: &[Bytes], name: &str, operator: SetOperator, used: Use) -> Result<Action, CommandError> {
    let arguments = &request[1 + usize::from(used == Use::Store)..];
    let keys_count = integer(&arguments[0])?;
    if keys_count < 1 {
        return Err(CommandError::other(format!("ERR at least 1 input key is needed for '{name}' command")));
    }
    let split = usize::try_from(keys_count).ok().and_then(|count| arguments[1..].split_at_checked(count));
    let (keys, options) = split.ok_or(CommandError::Syntax)?;
    let sources = keys.iter().map(|key| (key.clone(), Score::ONE)).collect();
    let mut query =
        Query { operator, sources, aggregate: Aggregate::Sum, counts: false, with_scores: false, limit: usize::MAX };
    let checked = query.read_options(options, used);
    if checked.is_ok() && used == Use::Store {
        let op = if query.counts { SortedSetOp::Tally } else { SortedSetOp::Combine };
        return Action::write(&op(query.combination()).on(&request[1]), reply_to_write);
    }
    read_many(cost_of(keys), move |view| {
        // As in Redis, the keys are looked at before the options.
        let members = query.combination().members_by(|key| view.get(key), query.counts)?;
        Ok(match checked {
            Err(error) => error.into_frame(),
            Ok(()) if used == Use::Count => Frame::count(members.take(query.limit).count()),
            Ok(()) => {
                let mut members: Vec<_> = members.collect();
                members.sort_unstable_by_key(|(member, score)| (*score, *member));
                scored(members.into_iter(), query.with_scores)
            }
        })
    })
}
