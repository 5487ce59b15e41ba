//! Reports on streams, their groups and their pending entries.

use bytes::Bytes;
use kv_node_resp::Frame;
use kv_store::values::stream::{Consumer, Group, Pending, StreamRef};

use super::{
    ALL, CONSUMER, COUNT, END, GROUP, START, STREAM, end, entry_frame, id_frame, idempotency, no_group,
    no_key_or_group, start,
};
use crate::command::args::Arguments;
use crate::command::collection::{KEY, LINEAR, PER_RANGE, RANDOM, bulk, cost_of_up_to};
use crate::command::spec::flags::{ANY_TIME, READ};
use crate::command::spec::keys::{self, Keys};
use crate::command::spec::{Argument, CommandError};
use crate::command::table::{Command, help, misused_subcommand};
use crate::command::{Action, Read, integer};
use crate::node::client::Client;

const FILTERS: Argument = Argument::block(
    "filters",
    &[
        Argument::integer("min-idle-time").after("IDLE").optional(),
        START,
        END,
        Argument::integer("count"),
        CONSUMER.optional(),
    ],
)
.optional();
const FULL: Argument = Argument::block("full-block", &[Argument::word("full", "FULL"), COUNT]).optional();

pub(crate) const COMMANDS: &[Command] = &[
    Command {
        name: "xinfo",
        arity: -2,
        keys: Keys::NONE,
        summary: "Reports on streams.",
        subcommands: XINFO,
        ..STREAM
    },
    Command {
        name: "xpending",
        arity: -3,
        flags: READ,
        tips: RANDOM,
        complexity: PER_RANGE,
        summary: "Returns the pending entries of a group, or a summary of them.",
        arguments: &[KEY, GROUP, FILTERS],
        run: pending,
        ..STREAM
    },
];

const XINFO: &[Command] = &[
    Command {
        name: "xinfo|stream",
        arity: -3,
        flags: READ,
        keys: Keys::at(keys::READ, 2),
        summary: "Describes a stream.",
        arguments: &[KEY, FULL],
        differs: "`radix-tree-keys` and `radix-tree-nodes` are 0.",
        run: describe,
        ..STREAM
    },
    Command {
        name: "xinfo|groups",
        arity: 3,
        flags: READ,
        keys: Keys::at(keys::READ, 2),
        complexity: LINEAR,
        summary: "Describes the groups of a stream.",
        arguments: &[KEY],
        run: groups,
        ..STREAM
    },
    Command {
        name: "xinfo|consumers",
        arity: 4,
        flags: READ,
        keys: Keys::at(keys::READ, 2),
        tips: RANDOM,
        complexity: LINEAR,
        summary: "Describes the consumers of a group.",
        arguments: &[KEY, GROUP],
        run: consumers,
        ..STREAM
    },
    Command {
        name: "xinfo|help",
        arity: 2,
        flags: ANY_TIME,
        keys: Keys::NONE,
        summary: "Returns this help text.",
        run: help,
        ..STREAM
    },
];

/// Reads a stream, and about `count` of its records. `run` also gets the replicated clock.
fn read(key: &Bytes, count: usize, run: impl FnOnce(StreamRef<'_>, u64) -> Frame + Send + 'static) -> Read {
    let cost = cost_of_up_to(key, count as u64);
    let key = key.clone();
    Read::typed(cost, move |view| Ok(run(StreamRef::of(view.get(&key))?, view.state().clock_ms()))).of_elements()
}

/// The same for `XINFO`, which needs the key to be present.
fn read_present(key: &Bytes, count: usize, run: impl FnOnce(StreamRef<'_>, u64) -> Frame + Send + 'static) -> Read {
    read(
        key,
        count,
        |stream, now_ms| if stream.exists() { run(stream, now_ms) } else { Frame::error("ERR no such key") },
    )
}

fn array<T>(items: impl Iterator<Item = T>, frame: impl FnMut(T) -> Frame) -> Frame {
    Frame::Array(items.map(frame).collect())
}

fn consumers_of<'a>(stream: StreamRef<'a>, group: &[u8]) -> impl Iterator<Item = Consumer<'a>> + use<'a> {
    stream.consumers(group).filter(|consumer| *consumer != Consumer::NOBODY)
}

fn known(count: Option<u64>) -> Frame {
    count.map_or(Frame::Null, Frame::count)
}

fn lag(stream: StreamRef<'_>, group: Group<'_>) -> Frame {
    stream.signed_lag(group).map_or(Frame::Null, |lag| Frame::Integer(lag.try_into().unwrap_or(i64::MAX)))
}

fn pending(_: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let missing = no_key_or_group(&request[1], &request[2]);
    let group = request[2].clone();
    if request.len() == 3 {
        return Ok(Action::Read(read(&request[1], usize::MAX, move |stream, _| {
            stream.group(&group).map_or_else(|| Frame::error(missing), |_| summary(stream, &group))
        })));
    }
    let mut arguments = Arguments::new(&request[3..]);
    let idle_ms =
        if request.len() >= 6 && arguments.accept("IDLE") { arguments.integer()?.max(0).unsigned_abs() } else { 0 };
    let ([first, last, count, rest @ ..], ..=9) = (arguments.rest(), request.len()) else {
        return Err(CommandError::Syntax);
    };
    let count = usize::try_from(integer(count)?).unwrap_or(0);
    let ids = start(first)?..=end(last)?;
    let consumer = rest.first().cloned();
    let read = read(&request[1], if idle_ms > 0 { usize::MAX } else { count }, move |stream, now_ms| {
        let all: Box<dyn Iterator<Item = Pending<'_>>> = match (stream.group(&group), &consumer) {
            (None, _) => return Frame::error(missing),
            (_, None) => Box::new(stream.pending(&group, ids)),
            (_, Some(consumer)) => Box::new(stream.pending_of(&group, consumer, ids)),
        };
        let idle = all.map(|one| (one, now_ms.saturating_sub(one.delivered_ms))).filter(|(_, ms)| *ms >= idle_ms);
        array(idle.take(count), |(one, ms)| {
            Frame::Array(vec![
                id_frame(one.id),
                bulk(one.consumer),
                if one.is_released() { Frame::Integer(-1) } else { Frame::count(ms) },
                Frame::count(one.deliveries_count),
            ])
        })
    });
    Ok(Action::Read(read.timed()))
}

fn summary(stream: StreamRef<'_>, group: &[u8]) -> Frame {
    let ends = [stream.pending(group, ALL).next(), stream.pending(group, ALL).next_back()];
    let [first, last] = ends.map(|end| end.map_or(Frame::Null, |end| id_frame(end.id)));
    let counts = consumers_of(stream, group).map(|one| (one.name, stream.pending_count(group, Some(one.name))));
    let owners = array(counts.filter(|(_, count)| *count > 0), |(name, count)| {
        Frame::Array(vec![bulk(name), Frame::text(count.to_string())])
    });
    let count = stream.pending_count(group, None);
    Frame::Array(vec![Frame::count(count), first, last, if count > 0 { owners } else { Frame::NullArray }])
}

fn groups(_: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    Ok(Action::Read(read_present(&request[2], usize::MAX, |stream, _| {
        array(stream.groups(), |group| {
            Frame::map([
                ("name", bulk(group.name)),
                ("consumers", Frame::count(stream.consumers_count(group.name))),
                ("pending", Frame::count(stream.pending_count(group.name, None))),
                ("last-delivered-id", id_frame(group.last_delivered)),
                ("entries-read", known(group.read_count)),
                ("lag", lag(stream, group)),
            ])
        })
    })))
}

fn consumers(_: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let missing = no_group(&request[2], &request[3]);
    let group = request[3].clone();
    let read = read_present(&request[2], usize::MAX, move |stream, now_ms| {
        let since = |ms: u64| Frame::count(now_ms.saturating_sub(ms));
        let describe = |consumer: Consumer<'_>| {
            Frame::map([
                ("name", bulk(consumer.name)),
                ("pending", Frame::count(stream.pending_count(&group, Some(consumer.name)))),
                ("idle", since(consumer.seen_ms)),
                ("inactive", consumer.active_ms.map_or(Frame::Integer(-1), since)),
            ])
        };
        stream.group(&group).map_or_else(|| Frame::error(missing), |_| array(consumers_of(stream, &group), describe))
    });
    Ok(Action::Read(read.timed()))
}

fn describe(_: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    const DEFAULT_COUNT: usize = 10;
    let mut options = Arguments::new(&request[3..]);
    let mut count = options.accept("FULL").then_some(DEFAULT_COUNT);
    if count.is_some() && options.rest().len() == 2 && options.accept("COUNT") {
        count = Some(
            usize::try_from(options.integer()?)
                .map_or(DEFAULT_COUNT, |count| if count == 0 { usize::MAX } else { count }),
        );
    }
    if !options.rest().is_empty() {
        return Err(misused_subcommand(request));
    }
    Ok(Action::Read(read_present(&request[2], count.map_or(1, |_| usize::MAX), move |stream, now_ms| {
        let mut fields = vec![
            ("length", Frame::count(stream.len())),
            ("radix-tree-keys", Frame::Integer(0)),
            ("radix-tree-nodes", Frame::Integer(0)),
            ("last-generated-id", id_frame(stream.last_id())),
            ("max-deleted-entry-id", id_frame(stream.greatest_removed())),
            ("entries-added", Frame::count(stream.added_count())),
            ("recorded-first-entry-id", id_frame(stream.first_id())),
        ];
        fields.extend(idempotency::report(stream, now_ms));
        match count {
            None => fields.extend([
                ("groups", Frame::count(stream.groups().count())),
                ("first-entry", stream.range(ALL).next().map_or(Frame::Null, entry_frame)),
                ("last-entry", stream.range(ALL).next_back().map_or(Frame::Null, entry_frame)),
            ]),
            Some(count) => fields.extend([
                ("entries", array(stream.range(ALL).take(count), entry_frame)),
                ("groups", array(stream.groups(), |group| whole_group(stream, group, count))),
            ]),
        }
        Frame::Map(fields.into_iter().map(|(name, value)| (Frame::text(name), value)).collect())
    })))
}

/// A group with up to `count` of its pending entries, and as many of each consumer.
fn whole_group(stream: StreamRef<'_>, group: Group<'_>, count: usize) -> Frame {
    let pending = |one: Pending<'_>, has_name: bool| {
        let numbers = [one.delivered_ms, one.deliveries_count].map(Frame::count);
        Frame::Array(
            [id_frame(one.id)].into_iter().chain(has_name.then(|| bulk(one.consumer))).chain(numbers).collect(),
        )
    };
    let consumer = |consumer: Consumer<'_>| {
        Frame::map([
            ("name", bulk(consumer.name)),
            ("seen-time", Frame::count(consumer.seen_ms)),
            ("active-time", consumer.active_ms.map_or(Frame::Integer(-1), Frame::count)),
            ("pel-count", Frame::count(stream.pending_count(group.name, Some(consumer.name)))),
            (
                "pending",
                array(stream.pending_of(group.name, consumer.name, ALL).take(count), |one| pending(one, false)),
            ),
        ])
    };
    Frame::map([
        ("name", bulk(group.name)),
        ("last-delivered-id", id_frame(group.last_delivered)),
        ("entries-read", known(group.read_count)),
        ("lag", lag(stream, group)),
        ("pel-count", Frame::count(stream.pending_count(group.name, None))),
        ("pending", array(stream.pending(group.name, ALL).take(count), |one| pending(one, true))),
        ("consumers", array(consumers_of(stream, group.name), consumer)),
    ])
}
