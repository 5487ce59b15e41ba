//! Commands on sets.

use bytes::Bytes;
use kv_node_resp::{Frame, parse_integer};
use kv_store::values::set::{SetOp, SetOperator, SetRef};
use kv_store::{Kind, StoredValueRef, WrongType};

use super::random::{self, Sample};
use super::{
    COUNT, DESTINATION, KEY, KEYS_COUNT, LIMIT, LINEAR, MEMBER, PER_ELEMENT, PER_RANGE, PER_SOURCE, Popped, RANDOM,
    SET, UNORDERED, at_least, bulk, cost_of, count, read, read_many, reply_to_pop, scan, slices,
};
use crate::command::args::Arguments;
use crate::command::spec::flags::{READ, READ_FAST, REMOVE_FAST, WRITE, WRITE_FAST};
use crate::command::spec::keys::{self, Keys};
use crate::command::spec::{Argument, CommandError};
use crate::command::string::one_if_done;
use crate::command::table::Command;
use crate::command::{Action, CountedView};
use crate::node::client::Client;
use crate::replication::errors::reply_to_write;

/// Redis returns up to so many integers in ascending order, and programs rely on that.
const SORTED_COUNT_MAX: usize = 512;

pub(crate) const COMMANDS: &[Command] = &[
    Command {
        name: "sadd",
        arity: -3,
        flags: WRITE_FAST,
        keys: Keys::one(keys::INSERT),
        complexity: PER_ELEMENT,
        summary: "Adds members.",
        arguments: &[KEY, MEMBER.multiple()],
        run: |_, request| Action::write(&SetOp::Add { members: slices(&request[2..]) }.on(&request[1]), reply_to_write),
        ..SET
    },
    Command {
        name: "srem",
        arity: -3,
        flags: REMOVE_FAST,
        keys: Keys::one(keys::SHRINK),
        complexity: PER_ELEMENT,
        summary: "Removes members.",
        arguments: &[KEY, MEMBER.multiple()],
        run: |_, request| {
            Action::write(&SetOp::Remove { members: slices(&request[2..]) }.on(&request[1]), reply_to_write)
        },
        ..SET
    },
    Command {
        name: "spop",
        arity: -2,
        flags: REMOVE_FAST,
        keys: Keys::one(keys::TAKE),
        tips: RANDOM,
        complexity: PER_ELEMENT,
        summary: "Removes and returns random members.",
        arguments: &[KEY, COUNT.optional()],
        run: pop,
        ..SET
    },
    Command {
        name: "smove",
        arity: 4,
        flags: REMOVE_FAST,
        keys: Keys::one(keys::TAKE).then(keys::INSERT, 2, 2),
        summary: "Moves a member from one set to another.",
        arguments: &[Argument::key("source"), DESTINATION.at(1), MEMBER],
        run: |_, request| {
            Action::write(&SetOp::Move { target: &request[2], member: &request[3] }.on(&request[1]), one_if_done)
        },
        ..SET
    },
    Command {
        name: "scard",
        arity: 2,
        flags: READ_FAST,
        keys: Keys::one(keys::LOOK),
        summary: "Returns the number of members.",
        arguments: &[KEY],
        run: |client, request| Action::read_length(client, &request[1], Kind::Set),
        ..SET
    },
    Command {
        name: "sismember",
        arity: 3,
        flags: READ_FAST,
        keys: Keys::one(keys::LOOK),
        summary: "Returns whether a set has a member.",
        arguments: &[KEY, MEMBER],
        run: is_member,
        ..SET
    },
    Command {
        name: "smismember",
        arity: -3,
        flags: READ_FAST,
        since: "6.2.0",
        complexity: PER_ELEMENT,
        summary: "Returns for several members whether a set has them.",
        arguments: &[KEY, MEMBER.multiple()],
        run: are_members,
        ..SET
    },
    Command {
        name: "smembers",
        arity: 2,
        flags: READ,
        tips: UNORDERED,
        complexity: LINEAR,
        summary: "Returns all members.",
        arguments: &[KEY],
        run: members,
        ..SET
    },
    Command {
        name: "srandmember",
        arity: -2,
        flags: READ,
        tips: RANDOM,
        complexity: PER_ELEMENT,
        summary: "Returns random members.",
        arguments: &[KEY, COUNT.optional()],
        differs: random::DIFFERS,
        run: random_members,
        ..SET
    },
    Command {
        name: "sscan",
        arity: -3,
        flags: READ,
        tips: RANDOM,
        since: "2.8.0",
        complexity: PER_RANGE,
        summary: "Iterates over members.",
        arguments: &[KEY, scan::CURSOR, scan::MATCH, scan::COUNT],
        run: |client, request| scan::scan(client, request, &SCAN),
        ..SET
    },
    Command {
        name: "sunion",
        arity: -2,
        flags: READ,
        keys: Keys::all(keys::READ),
        tips: UNORDERED,
        complexity: PER_SOURCE,
        summary: "Returns the union of sets.",
        arguments: &[KEY.multiple()],
        run: |_, request| combine(request, SetOperator::Union),
        ..SET
    },
    Command {
        name: "sinter",
        arity: -2,
        flags: READ,
        keys: Keys::all(keys::READ),
        tips: UNORDERED,
        complexity: PER_SOURCE,
        summary: "Returns the intersection of sets.",
        arguments: &[KEY.multiple()],
        run: |_, request| combine(request, SetOperator::Intersection),
        ..SET
    },
    Command {
        name: "sdiff",
        arity: -2,
        flags: READ,
        keys: Keys::all(keys::READ),
        tips: UNORDERED,
        complexity: PER_SOURCE,
        summary: "Returns the members of the first set that the others lack.",
        arguments: &[KEY.multiple()],
        run: |_, request| combine(request, SetOperator::Difference),
        ..SET
    },
    Command {
        name: "sunionstore",
        arity: -3,
        flags: WRITE,
        keys: Keys::one(keys::REPLACE).then(keys::READ, 2, -1),
        complexity: PER_SOURCE,
        summary: "Stores the union of sets.",
        arguments: &[DESTINATION, KEY.at(1).multiple()],
        run: |_, request| store(request, SetOperator::Union),
        ..SET
    },
    Command {
        name: "sinterstore",
        arity: -3,
        flags: WRITE,
        keys: Keys::one(keys::REPLACE).then(keys::READ, 2, -1),
        complexity: PER_SOURCE,
        summary: "Stores the intersection of sets.",
        arguments: &[DESTINATION, KEY.at(1).multiple()],
        run: |_, request| store(request, SetOperator::Intersection),
        ..SET
    },
    Command {
        name: "sdiffstore",
        arity: -3,
        flags: WRITE,
        keys: Keys::one(keys::REPLACE).then(keys::READ, 2, -1),
        complexity: PER_SOURCE,
        summary: "Stores the members of the first set that the others lack.",
        arguments: &[DESTINATION, KEY.at(1).multiple()],
        run: |_, request| store(request, SetOperator::Difference),
        ..SET
    },
    Command {
        name: "sintercard",
        arity: -3,
        flags: READ,
        keys: Keys::counted(keys::READ, 1),
        since: "7.0.0",
        complexity: PER_SOURCE,
        summary: "Returns the size of the intersection of sets.",
        arguments: &[KEYS_COUNT, KEY.multiple(), LIMIT],
        run: count_common,
        ..SET
    },
];

const SCAN: scan::Scan = scan::Scan {
    kind: Kind::Set,
    names_only: None,
    step: |stored, cursor, options| {
        let (found, next) = match sorted_members(stored).filter(|_| cursor == 0) {
            Some(all) => (all, 0),
            None => SetRef::of(stored)?.scan(cursor, options.count),
        };
        Ok((options.items(found.into_iter().map(|member| (member, ())), |()| None), next))
    },
};

/// The members of a set of integers that Redis has in ascending order, unless they are stored in
/// the order of Redis.
pub(crate) fn sorted_members(stored: Option<StoredValueRef<'_>>) -> Option<Vec<&[u8]>> {
    let set = SetRef::of(stored).ok()?;
    if stored?.is_packed() || set.len() > SORTED_COUNT_MAX as u64 {
        return None;
    }
    in_ascending_order(set.iter())
}

/// `None` unless all are integers.
fn in_ascending_order<'a>(members: impl Iterator<Item = &'a [u8]>) -> Option<Vec<&'a [u8]>> {
    let numbered = members.map(|member| Some((parse_integer(member)?, member)));
    let mut numbered: Vec<(i64, &[u8])> = numbered.collect::<Option<_>>()?;
    numbered.sort_unstable_by_key(|(number, _)| *number);
    Some(numbered.into_iter().map(|(_, member)| member).collect())
}

fn pop(_: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let (count, reply): (u64, fn(Popped) -> Frame) = match &request[2..] {
        [] => (1, Popped::first),
        [wanted] => (count(wanted)?, |popped| Frame::Set(popped.all())),
        _ => return Err(CommandError::Syntax),
    };
    let op = SetOp::Pop { count, seed: fastrand::u64(..) };
    Action::write(&op.on(&request[1]), move |outcome| reply_to_pop(outcome, Frame::Null, reply))
}

fn is_member(_: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let member = request[2].clone();
    read(&request[1], 1, move |stored| Ok(Frame::Integer(SetRef::of(stored)?.contains(&member).into())))
}

fn are_members(_: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let members = request[2..].to_vec();
    read(&request[1], members.len(), move |stored| {
        let set = SetRef::of(stored)?;
        Ok(Frame::Array(members.iter().map(|member| Frame::Integer(set.contains(member).into())).collect()))
    })
}

fn members(_: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    read(&request[1], cost_of(&request[1..]), |stored| {
        Ok(Frame::Set(match sorted_members(stored) {
            Some(sorted) => sorted.into_iter().map(bulk).collect(),
            None => SetRef::of(stored)?.iter().map(bulk).collect(),
        }))
    })
}

fn random_members(client: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    if request.len() > 3 {
        return Err(CommandError::Syntax);
    }
    let sample = Sample::read(client, &request[2..], "")?;
    read(&request[1], Sample::cost(sample, &request[1]), move |stored| {
        let set = SetRef::of(stored)?;
        let by_rank = set.by_rank(if sample.is_some() { set.len() } else { 1 });
        Ok(Sample::reply(sample, set.len(), |rank| by_rank(rank).map(|member| (bulk(member), Frame::Null))))
    })
}

fn sets<'a>(view: &'a CountedView<'_>, keys: &[Bytes]) -> Result<Vec<SetRef<'a>>, WrongType> {
    keys.iter().map(|key| SetRef::of(view.get(key))).collect()
}

fn combine(request: &[Bytes], operator: SetOperator) -> Result<Action, CommandError> {
    let keys = request[1..].to_vec();
    read_many(cost_of(&keys), move |view| {
        let stored: Vec<_> = keys.iter().map(|key| view.get(key)).collect();
        let sets = stored.iter().map(|one| SetRef::of(*one)).collect::<Result<Vec<_>, _>>()?;
        let mut members = operator.combine(&sets);
        let mut first: Vec<_> = members.by_ref().take(SORTED_COUNT_MAX + 1).collect();

        // An intersection has the order of its smallest set. That of a packed one is right.
        let smallest = stored.iter().flatten().min_by_key(|one| one.elements_count());
        let is_in_order = operator == SetOperator::Intersection && smallest.is_some_and(StoredValueRef::is_packed);
        if !is_in_order && first.len() <= SORTED_COUNT_MAX {
            first = in_ascending_order(first.iter().copied()).unwrap_or(first);
        }
        Ok(Frame::Set(first.into_iter().chain(members).map(bulk).collect()))
    })
}

fn store(request: &[Bytes], operator: SetOperator) -> Result<Action, CommandError> {
    Action::write(&SetOp::Combine { operator, sources: slices(&request[2..]) }.on(&request[1]), reply_to_write)
}

fn count_common(_: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let keys_count = at_least(1, &request[1], "ERR numkeys should be greater than 0")?;
    let split = usize::try_from(keys_count).ok().and_then(|count| request[2..].split_at_checked(count));
    let (keys, options) =
        split.ok_or(CommandError::other("ERR Number of keys can't be greater than number of args"))?;
    let keys = keys.to_vec();
    let mut options = Arguments::new(options);
    let mut most = usize::MAX;
    while options.accept("LIMIT") {
        most = limit(options.value()?)?;
    }
    options.end()?;
    read_many(cost_of(&keys), move |view| {
        Ok(Frame::count(SetOperator::Intersection.combine(&sets(view, &keys)?).take(most).count()))
    })
}

/// The argument of `LIMIT`, where 0 means none.
pub(super) fn limit(argument: &[u8]) -> Result<usize, CommandError> {
    let limit = at_least(0, argument, "ERR LIMIT can't be negative")?;
    Ok(usize::try_from(limit).ok().filter(|limit| *limit > 0).unwrap_or(usize::MAX))
}
