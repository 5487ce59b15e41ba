//! Commands on single members of sorted sets, and pops.

use bytes::Bytes;
use kv_node_lua::number;
use kv_node_resp::Frame;
use kv_store::values::End;
use kv_store::values::sorted_set::{Score, ScoreCondition, SortedSetOp, SortedSetRef};
use kv_store::{Kind, Op, Outcome};

use super::random::{self, Sample};
use super::{
    COUNT, KEY, KEYS_COUNT, MEMBER, MultiPop, PER_ELEMENT, PER_RANGE, Popped, RANDOM, SORTED_SET, WITH_SCORES, bulk,
    count, double, parse_score, read, reply_to_pop, scan, slices,
};
use crate::command::Action;
use crate::command::args::Arguments;
use crate::command::spec::flags::{READ, READ_FAST, REMOVE, REMOVE_FAST, WRITE_FAST};
use crate::command::spec::keys::{self, Keys};
use crate::command::spec::{Argument, CommandError};
use crate::command::table::Command;
use crate::node::client::Client;
use crate::replication::errors::reply_to_write;

pub(super) const ENDS: [&str; 2] = ["MIN", "MAX"];
pub(super) const WHERE: Argument =
    Argument::one_of("where", &[Argument::word("min", "MIN"), Argument::word("max", "MAX")]);
const WITH_SCORE: Argument = Argument::word("withscore", "WITHSCORE").optional();

pub(crate) const COMMANDS: &[Command] = &[
    Command {
        name: "zadd",
        arity: -4,
        flags: WRITE_FAST,
        keys: Keys::one(keys::CHANGE),
        since: "1.2.0",
        complexity: PER_ELEMENT,
        summary: "Adds members, or updates their scores.",
        arguments: &[
            KEY,
            Argument::one_of("condition", &[Argument::word("nx", "NX"), Argument::word("xx", "XX")]).optional(),
            Argument::one_of("comparison", &[Argument::word("gt", "GT"), Argument::word("lt", "LT")]).optional(),
            Argument::word("change", "CH").optional(),
            Argument::word("increment", "INCR").optional(),
            Argument::block("data", &[Argument::double("score"), MEMBER]).multiple(),
        ],
        differs: "The score -0 is always stored as 0. Redis keeps its sign in large sets.",
        run: add,
        ..SORTED_SET
    },
    Command {
        name: "zincrby",
        arity: 4,
        flags: WRITE_FAST,
        keys: Keys::one(keys::READ_AND_CHANGE),
        since: "1.2.0",
        summary: "Increments the score of a member.",
        arguments: &[KEY, Argument::double("increment"), MEMBER],
        run: |_, request| increment(&request[1], (&request[3], score(&request[2])?), ScoreCondition::default()),
        ..SORTED_SET
    },
    Command {
        name: "zrem",
        arity: -3,
        flags: REMOVE_FAST,
        keys: Keys::one(keys::SHRINK),
        since: "1.2.0",
        complexity: PER_ELEMENT,
        summary: "Removes members.",
        arguments: &[KEY, MEMBER.multiple()],
        run: |_, request| {
            Action::write(&SortedSetOp::Remove { members: slices(&request[2..]) }.on(&request[1]), reply_to_write)
        },
        ..SORTED_SET
    },
    Command {
        name: "zpopmin",
        arity: -2,
        flags: REMOVE_FAST,
        keys: Keys::one(keys::TAKE),
        since: "5.0.0",
        complexity: PER_ELEMENT,
        summary: "Removes and returns the members with the lowest scores.",
        arguments: &[KEY, COUNT.optional()],
        run: |_, request| pop(request, End::Front),
        ..SORTED_SET
    },
    Command {
        name: "zpopmax",
        arity: -2,
        flags: REMOVE_FAST,
        keys: Keys::one(keys::TAKE),
        since: "5.0.0",
        complexity: PER_ELEMENT,
        summary: "Removes and returns the members with the highest scores.",
        arguments: &[KEY, COUNT.optional()],
        run: |_, request| pop(request, End::Back),
        ..SORTED_SET
    },
    Command {
        name: "zmpop",
        arity: -4,
        flags: REMOVE,
        keys: Keys::counted(keys::TAKE, 1),
        since: "7.0.0",
        complexity: PER_ELEMENT,
        summary: "Pops members from the first of several sorted sets that exists.",
        arguments: &[KEYS_COUNT, KEY.multiple(), WHERE, COUNT.after("COUNT").optional()],
        run: pop_from_any,
        ..SORTED_SET
    },
    Command {
        name: "zcard",
        arity: 2,
        flags: READ_FAST,
        keys: Keys::one(keys::LOOK),
        since: "1.2.0",
        summary: "Returns the number of members.",
        arguments: &[KEY],
        run: |client, request| Action::read_length(client, &request[1], Kind::SortedSet),
        ..SORTED_SET
    },
    Command {
        name: "zscore",
        arity: 3,
        flags: READ_FAST,
        since: "1.2.0",
        summary: "Returns the score of a member.",
        arguments: &[KEY, MEMBER],
        run: get_score,
        ..SORTED_SET
    },
    Command {
        name: "zmscore",
        arity: -3,
        flags: READ_FAST,
        since: "6.2.0",
        complexity: PER_ELEMENT,
        summary: "Returns the scores of members.",
        arguments: &[KEY, MEMBER.multiple()],
        run: get_scores,
        ..SORTED_SET
    },
    Command {
        name: "zrank",
        arity: -3,
        flags: READ_FAST,
        since: "2.0.0",
        summary: "Returns the index of a member, from the lowest score.",
        arguments: &[KEY, MEMBER, WITH_SCORE],
        run: |_, request| rank(request, "zrank", End::Front),
        ..SORTED_SET
    },
    Command {
        name: "zrevrank",
        arity: -3,
        flags: READ_FAST,
        since: "2.0.0",
        summary: "Returns the index of a member, from the highest score.",
        arguments: &[KEY, MEMBER, WITH_SCORE],
        run: |_, request| rank(request, "zrevrank", End::Back),
        ..SORTED_SET
    },
    Command {
        name: "zrandmember",
        arity: -2,
        flags: READ,
        tips: RANDOM,
        since: "6.2.0",
        complexity: PER_ELEMENT,
        summary: "Returns random members.",
        arguments: &[KEY, Argument::block("options", &[COUNT, WITH_SCORES]).optional()],
        differs: random::DIFFERS,
        run: random_members,
        ..SORTED_SET
    },
    Command {
        name: "zscan",
        arity: -3,
        flags: READ,
        tips: RANDOM,
        since: "2.8.0",
        complexity: PER_RANGE,
        summary: "Iterates over members and scores.",
        arguments: &[KEY, scan::CURSOR, scan::MATCH, scan::COUNT, Argument::word("noscores", "NOSCORES").optional()],
        run: |client, request| scan::scan(client, request, &SCAN),
        ..SORTED_SET
    },
];

const SCAN: scan::Scan = scan::Scan {
    kind: Kind::SortedSet,
    names_only: Some(b"NOSCORES"),
    step: |stored, cursor, options| {
        let (found, next) = SortedSetRef::of(stored)?.scan(cursor, options.count);
        Ok((options.items(found, |score| Some(Frame::text(number::double(score.get())))), next))
    },
};

fn score(argument: &[u8]) -> Result<Score, CommandError> {
    parse_score(argument).ok_or(CommandError::other("ERR value is not a valid float"))
}

fn add(_: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let mut options = Arguments::new(&request[2..]);
    let mut flags = [false; 6];
    while let Some(place) = ["NX", "XX", "GT", "LT", "CH", "INCR"].iter().position(|word| options.accept(word)) {
        flags[place] = true;
    }
    let [if_absent, if_present, if_greater, if_less, counts_changes, increments] = flags;
    let (pairs @ [_, ..], []) = options.rest().as_chunks() else { return Err(CommandError::Syntax) };
    if if_absent && if_present {
        return Err(CommandError::other("ERR XX and NX options at the same time are not compatible"));
    }
    if u8::from(if_absent) + u8::from(if_greater) + u8::from(if_less) > 1 {
        return Err(CommandError::other("ERR GT, LT, and/or NX options at the same time are not compatible"));
    }
    if increments && pairs.len() > 1 {
        return Err(CommandError::other("ERR INCR option supports a single increment-element pair"));
    }
    let members = pairs.iter().map(|[number, member]| Ok((&member[..], score(number)?)));
    let members = members.collect::<Result<Vec<_>, CommandError>>()?;
    let condition = ScoreCondition {
        adds_none: if_present,
        lowers_none: if_absent || if_greater,
        raises_none: if_absent || if_less,
    };
    if increments {
        return increment(&request[1], members[0], condition);
    }
    Action::write(&SortedSetOp::Add { members, condition }.on(&request[1]), move |outcome| match outcome {
        Outcome::Integers(counts) => {
            Frame::Integer(counts.into_iter().take(1 + usize::from(counts_changes)).flatten().sum())
        }
        refused => reply_to_write(refused),
    })
}

fn increment(key: &[u8], (member, by): (&[u8], Score), condition: ScoreCondition) -> Result<Action, CommandError> {
    Action::write(&SortedSetOp::Increment { member, by, condition }.on(key), |outcome| match outcome {
        Outcome::Score(score) => double(score),
        Outcome::NotANumber => Frame::error("ERR resulting score is not a number (NaN)"),
        other => reply_to_write(other),
    })
}

fn pop(request: &[Bytes], end: End) -> Result<Action, CommandError> {
    let (count, reply): (u64, fn(Popped) -> Frame) = match &request[2..] {
        [] => (1, |popped| Frame::Array(popped.pairs().flat_map(<[Frame; 2]>::from).collect())),
        [wanted] => (count(wanted)?, |popped| Frame::Pairs(popped.pairs().collect())),
        _ => return Err(CommandError::Syntax),
    };
    let op = pop_op(&MultiPop { keys: &request[1..2], end, count });
    Action::write(&op, move |outcome| reply_to_pop(outcome, Frame::Array(Vec::new()), reply))
}

fn pop_from_any(_: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let pop = MultiPop::read(&request[1..], ENDS)?;
    Action::write(&pop_op(&pop), pop.reply())
}

pub(super) fn pop_op<'a>(pop: &MultiPop<'a>) -> Op<'a> {
    SortedSetOp::Pop { end: pop.end, count: pop.count, others: slices(&pop.keys[1..]) }.on(&pop.keys[0])
}

fn get_score(_: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let member = request[2].clone();
    read(&request[1], 1, move |stored| Ok(SortedSetRef::of(stored)?.score(&member).map_or(Frame::Null, double)))
}

fn get_scores(_: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let members = request[2..].to_vec();
    read(&request[1], members.len(), move |stored| {
        let set = SortedSetRef::of(stored)?;
        Ok(Frame::Array(members.iter().map(|member| set.score(member).map_or(Frame::Null, double)).collect()))
    })
}

fn rank(request: &[Bytes], name: &'static str, from: End) -> Result<Action, CommandError> {
    if request.len() > 4 {
        return Err(CommandError::Arity(name));
    }
    let member = request[2].clone();
    let mut options = Arguments::new(&request[3..]);
    let with_score = options.accept("WITHSCORE");
    options.end()?;
    read(&request[1], 1, move |stored| {
        let set = SortedSetRef::of(stored)?;
        let Some((rank, score)) = set.rank(&member) else {
            return Ok(if with_score { Frame::NullArray } else { Frame::Null });
        };
        let rank = Frame::count(if from == End::Front { rank } else { set.len() - 1 - rank });
        Ok(if with_score { Frame::Array(vec![rank, double(score)]) } else { rank })
    })
}

fn random_members(client: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let sample = Sample::read(client, &request[2..], "WITHSCORES")?;
    read(&request[1], Sample::cost(sample, &request[1]), move |stored| {
        let set = SortedSetRef::of(stored)?;
        Ok(Sample::reply(sample, set.len(), |rank| set.nth(rank).map(|(member, score)| (bulk(member), double(score)))))
    })
}
