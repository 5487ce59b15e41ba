//! Commands on ranges of sorted sets: by index, by score, or by member.

use std::ops::Bound;

use bytes::Bytes;
use kv_node_resp::Frame;
use kv_store::values::sorted_set::{Score, Selection, SortedRange, SortedSetOp, SortedSetRef};

use super::{KEY, PER_ELEMENT, PER_RANGE, SORTED_SET, START, STOP, WITH_SCORES, cost_of_some, read, scored, span};
use crate::command::args::Arguments;
use crate::command::read::Cost;
use crate::command::spec::flags::{READ, READ_FAST, REMOVE, WRITE};
use crate::command::spec::keys::{self, Keys};
use crate::command::spec::{Argument, CommandError};
use crate::command::table::Command;
use crate::command::{Action, integer};
use crate::node::client::Client;
use crate::replication::errors::reply_to_write;

const MIN: Argument = Argument::string("min");
const MAX: Argument = Argument::string("max");
const BY: Argument =
    Argument::one_of("sortby", &[Argument::word("byscore", "BYSCORE"), Argument::word("bylex", "BYLEX")]).optional();
const REV: Argument = Argument::word("rev", "REV").optional();
const LIMIT: Argument =
    Argument::block("limit", &[Argument::integer("offset"), Argument::integer("count")]).after("LIMIT").optional();

pub(crate) const COMMANDS: &[Command] = &[
    Command {
        name: "zrange",
        arity: -4,
        flags: READ,
        since: "1.2.0",
        complexity: PER_RANGE,
        summary: "Returns a range of members.",
        arguments: &[KEY, Argument::string("start"), Argument::string("stop"), BY, REV, LIMIT, WITH_SCORES],
        run: |_, request| range(request, None),
        ..SORTED_SET
    },
    Command {
        name: "zrevrange",
        arity: -4,
        flags: READ,
        since: "1.2.0",
        complexity: PER_RANGE,
        summary: "Returns members by index, from the highest score.",
        arguments: &[KEY, START, STOP, WITH_SCORES],
        run: |_, request| range(request, Some((By::Index, true))),
        ..SORTED_SET
    },
    Command {
        name: "zrangebyscore",
        arity: -4,
        flags: READ,
        since: "1.0.5",
        complexity: PER_RANGE,
        summary: "Returns the members between two scores.",
        arguments: &[KEY, MIN, MAX, WITH_SCORES, LIMIT],
        run: |_, request| range(request, Some((By::Score, false))),
        ..SORTED_SET
    },
    Command {
        name: "zrevrangebyscore",
        arity: -4,
        flags: READ,
        since: "2.2.0",
        complexity: PER_RANGE,
        summary: "Returns the members between two scores, from the highest.",
        arguments: &[KEY, MAX, MIN, WITH_SCORES, LIMIT],
        run: |_, request| range(request, Some((By::Score, true))),
        ..SORTED_SET
    },
    Command {
        name: "zrangebylex",
        arity: -4,
        flags: READ,
        since: "2.8.9",
        complexity: PER_RANGE,
        summary: "Returns the members between two names.",
        arguments: &[KEY, MIN, MAX, LIMIT],
        run: |_, request| range(request, Some((By::Member, false))),
        ..SORTED_SET
    },
    Command {
        name: "zrevrangebylex",
        arity: -4,
        flags: READ,
        since: "2.8.9",
        complexity: PER_RANGE,
        summary: "Returns the members between two names, from the last.",
        arguments: &[KEY, MAX, MIN, LIMIT],
        run: |_, request| range(request, Some((By::Member, true))),
        ..SORTED_SET
    },
    Command {
        name: "zrangestore",
        arity: -5,
        flags: WRITE,
        keys: Keys::one(keys::REPLACE).then(keys::READ, 2, 2),
        since: "6.2.0",
        complexity: PER_ELEMENT,
        summary: "Stores a range of members.",
        arguments: &[Argument::key("dst"), Argument::key("src").at(1), MIN, MAX, BY, REV, LIMIT],
        run: store,
        ..SORTED_SET
    },
    Command {
        name: "zcount",
        arity: 4,
        flags: READ_FAST,
        since: "2.0.0",
        summary: "Counts the members between two scores.",
        arguments: &[KEY, MIN, MAX],
        run: |_, request| count(request, By::Score),
        ..SORTED_SET
    },
    Command {
        name: "zlexcount",
        arity: 4,
        flags: READ_FAST,
        since: "2.8.9",
        summary: "Counts the members between two names.",
        arguments: &[KEY, MIN, MAX],
        run: |_, request| count(request, By::Member),
        ..SORTED_SET
    },
    Command {
        name: "zremrangebyrank",
        arity: 4,
        flags: REMOVE,
        keys: Keys::one(keys::SHRINK),
        since: "2.0.0",
        complexity: PER_ELEMENT,
        summary: "Removes the members between two indexes.",
        arguments: &[KEY, START, STOP],
        run: |_, request| remove(request, By::Index),
        ..SORTED_SET
    },
    Command {
        name: "zremrangebyscore",
        arity: 4,
        flags: REMOVE,
        keys: Keys::one(keys::SHRINK),
        since: "1.2.0",
        complexity: PER_ELEMENT,
        summary: "Removes the members between two scores.",
        arguments: &[KEY, MIN, MAX],
        run: |_, request| remove(request, By::Score),
        ..SORTED_SET
    },
    Command {
        name: "zremrangebylex",
        arity: 4,
        flags: REMOVE,
        keys: Keys::one(keys::SHRINK),
        since: "2.8.9",
        complexity: PER_ELEMENT,
        summary: "Removes the members between two names.",
        arguments: &[KEY, MIN, MAX],
        run: |_, request| remove(request, By::Member),
        ..SORTED_SET
    },
];

/// What the ends of a range are.
#[derive(Clone, Copy, PartialEq, Eq)]
enum By {
    Index,
    Score,
    Member,
}

/// A range that owns its ends.
enum Ends {
    Indexes(i64, i64),
    Scores(Bound<Score>, Bound<Score>),
    Members(Bound<Bytes>, Bound<Bytes>),
}

impl Ends {
    fn read(by: By, min: &Bytes, max: &Bytes) -> Result<Ends, CommandError> {
        Ok(match by {
            By::Index => Ends::Indexes(integer(min)?, integer(max)?),
            By::Score => Ends::Scores(score_bound(min)?, score_bound(max)?),
            By::Member => match (member_bound(min)?, member_bound(max)?) {
                _ if min == "+" || max == "-" => Ends::Members(Bound::Unbounded, Bound::Excluded(Bytes::new())),
                (min, max) => Ends::Members(min, max),
            },
        })
    }

    fn range(&self) -> SortedRange<'_> {
        match self {
            Ends::Indexes(first, last) => SortedRange::Indexes(*first, *last),
            Ends::Scores(min, max) => SortedRange::Scores(*min, *max),
            Ends::Members(min, max) => {
                SortedRange::Members(min.as_ref().map(|min| &min[..]), max.as_ref().map(|max| &max[..]))
            }
        }
    }
}

/// Unlike a score to store, this may be empty, begin with spaces, or overflow.
fn score_bound(argument: &[u8]) -> Result<Bound<Score>, CommandError> {
    let text = argument.strip_prefix(b"(").unwrap_or(argument);
    let bound = if text.len() < argument.len() { Bound::Excluded } else { Bound::Included };
    let number = if text.is_empty() {
        Some(0.0)
    } else {
        str::from_utf8(text.trim_ascii_start()).ok().and_then(|text| text.parse().ok())
    };
    number.and_then(Score::new).map(bound).ok_or(CommandError::other("ERR min or max is not a float"))
}

fn member_bound(argument: &Bytes) -> Result<Bound<Bytes>, CommandError> {
    match argument[..] {
        [b'-' | b'+'] => Ok(Bound::Unbounded),
        [b'(', ..] => Ok(Bound::Excluded(argument.slice(1..))),
        [b'[', ..] => Ok(Bound::Included(argument.slice(1..))),
        _ => Err(CommandError::other("ERR min or max not valid string range item")),
    }
}

/// The arguments of `ZRANGE` after its key.
struct Query {
    ends: Ends,
    is_reversed: bool,
    offset: u64,
    count: u64,
    with_scores: bool,
}

impl Query {
    /// `fixed` has the kind of the range and whether it is reversed, if the command's name says so.
    fn read(arguments: &[Bytes], fixed: Option<(By, bool)>, may_have_scores: bool) -> Result<Query, CommandError> {
        let (mut by, mut is_reversed) = fixed.unzip();
        let mut offset = 0;
        let mut count = -1;
        let mut with_scores = false;
        let mut options = Arguments::new(&arguments[2..]);
        while let Some(option) = options.keyword() {
            match option.upper() {
                b"WITHSCORES" if may_have_scores => with_scores = true,
                b"LIMIT" if options.rest().len() >= 2 => (offset, count) = (options.integer()?, options.integer()?),
                b"REV" if is_reversed.is_none() => is_reversed = Some(true),
                b"BYSCORE" if by.is_none() => by = Some(By::Score),
                b"BYLEX" if by.is_none() => by = Some(By::Member),
                _ => return Err(CommandError::Syntax),
            }
        }
        let by = by.unwrap_or(By::Index);
        let is_reversed = is_reversed.unwrap_or(false);
        if by == By::Index && count != -1 {
            let error = "ERR syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX";
            return Err(CommandError::other(error));
        }
        if by == By::Member && with_scores {
            return Err(CommandError::other("ERR syntax error, WITHSCORES not supported in combination with BYLEX"));
        }
        let is_swapped = is_reversed && by != By::Index;
        let ends = Ends::read(by, &arguments[usize::from(is_swapped)], &arguments[usize::from(!is_swapped)])?;
        // A negative offset skips all, and a negative count takes all.
        let [offset, count] =
            [if by == By::Index { 0 } else { offset }, count].map(|n| u64::try_from(n).unwrap_or(u64::MAX));
        Ok(Query { ends, is_reversed, offset, count, with_scores })
    }

    fn selection(&self) -> Selection<'_> {
        Selection { range: self.ends.range(), is_reversed: self.is_reversed, offset: self.offset, count: self.count }
    }
}

fn range(request: &[Bytes], fixed: Option<(By, bool)>) -> Result<Action, CommandError> {
    let query = Query::read(&request[2..], fixed, true)?;
    let returned_count = if let Ends::Indexes(first, last) = query.ends { span(first, last) } else { query.count };
    let walked_count = if query.is_reversed { u64::MAX } else { query.offset.saturating_add(query.count) };
    read(&request[1], cost_of_range(&request[1], &query.ends, returned_count, walked_count), move |stored| {
        let set = SortedSetRef::of(stored)?;
        let members = set.range(set.select(&query.selection()));
        Ok(if query.is_reversed {
            scored(members.rev(), query.with_scores)
        } else {
            scored(members, query.with_scores)
        })
    })
}

/// A range of members in a set with several scores is walked: its members are checked one by one.
fn cost_of_range(key: &Bytes, ends: &Ends, returned_count: u64, walked_count: u64) -> Cost {
    let key = key.clone();
    let is_of_members = matches!(ends.range(), SortedRange::Members(..));
    Cost::measured(move |state, space| {
        let stored = state.get_in(space, &key);
        let is_walked = is_of_members && SortedSetRef::of(stored).is_ok_and(|set| !set.has_equal_scores());
        cost_of_some(stored, if is_walked { walked_count } else { returned_count })
    })
}

fn store(_: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let query = Query::read(&request[3..], None, false)?;
    let op = SortedSetOp::Select { source: &request[2], selection: Box::new(query.selection()) };
    Action::write(&op.on(&request[1]), reply_to_write)
}

fn count(request: &[Bytes], by: By) -> Result<Action, CommandError> {
    let ends = Ends::read(by, &request[2], &request[3])?;
    let cost = cost_of_range(&request[1], &ends, 1, u64::MAX);
    read(&request[1], cost, move |stored| {
        let ranks = SortedSetRef::of(stored)?.ranks(ends.range());
        Ok(Frame::count(ranks.end - ranks.start))
    })
}

fn remove(request: &[Bytes], by: By) -> Result<Action, CommandError> {
    let ends = Ends::read(by, &request[2], &request[3])?;
    Action::write(&SortedSetOp::RemoveRange(ends.range()).on(&request[1]), reply_to_write)
}
