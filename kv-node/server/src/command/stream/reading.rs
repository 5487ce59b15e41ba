//! Reads the entries of streams: by range, from an id on, or as a consumer of a group.

use bytes::Bytes;
use futures::future::select_all;
use kv_node_resp::{Frame, FrameExt, parse_integer};
use kv_node_util::blocking::block;
use kv_store::values::stream::{Delivery, GroupOp, StreamId, StreamOutcome, StreamRef};
use kv_store::{Kind, Outcome, ReadView, Space, WrongType};
use tokio::time::Instant;

use super::{
    ALL, CONSUMER, COUNT, END, GROUP, ID, START, STREAM, delivery_frame, encode_entry, end, entry_frame, id,
    no_key_or_group, reply, start,
};
use crate::blocking::waiters::{KeyChanges, Wanted};
use crate::command::Action;
use crate::command::args::Arguments;
use crate::command::blocked::{Blocked, Woken, copies, deadline};
use crate::command::collection::{KEY, PER_RANGE, cost_of, cost_of_up_to, encoded_array, read, read_many, slices};
use crate::command::read::TOO_MANY_ELEMENTS;
use crate::command::spec::flags::{READ, REMOVE};
use crate::command::spec::keys::{self, Keys};
use crate::command::spec::{Argument, CommandError, Flags};
use crate::command::table::Command;
use crate::node::client::Client;
use crate::proxy::attachment::Attachment;
use crate::replication::errors::reply_to_write;

/// A blocked client's read of more entries than this does not hold up other clients.
const QUICK_COUNT_MAX: u64 = 256;

const BLOCK: Argument = Argument::integer("milliseconds").after("BLOCK").optional();
const STREAMS: Argument = Argument::block("streams", &[KEY.multiple(), ID.multiple()]).after("STREAMS");
const AS_CONSUMER: Argument = Argument::block("group-block", &[GROUP, CONSUMER]).after("GROUP");

pub(crate) const COMMANDS: &[Command] = &[
    Command {
        name: "xrange",
        arity: -4,
        flags: READ,
        complexity: PER_RANGE,
        summary: "Returns the entries of a range of ids.",
        arguments: &[KEY, START, END, COUNT],
        run: |client, request| range(client, request, false),
        ..STREAM
    },
    Command {
        name: "xrevrange",
        arity: -4,
        flags: READ,
        complexity: PER_RANGE,
        summary: "Returns the entries of a range of ids, newest first.",
        arguments: &[KEY, END, START, COUNT],
        run: |client, request| range(client, request, true),
        ..STREAM
    },
    Command {
        name: "xread",
        arity: -4,
        flags: READ.union(Flags::BLOCKING),
        keys: Keys::streams(keys::READ, 1),
        complexity: PER_RANGE,
        summary: "Returns the entries after an id of each stream, or waits for one.",
        arguments: &[COUNT, BLOCK, STREAMS],
        run: read_streams,
        ..STREAM
    },
    Command {
        name: "xreadgroup",
        arity: -7,
        flags: REMOVE.union(Flags::BLOCKING),
        keys: Keys::streams(keys::READ, 4),
        complexity: PER_RANGE,
        summary: "Delivers entries to a consumer of a group, or waits for one.",
        arguments: &[
            AS_CONSUMER,
            COUNT,
            BLOCK,
            Argument::integer("min-idle-time").after("CLAIM").optional(),
            Argument::word("noack", "NOACK").optional(),
            STREAMS,
        ],
        differs: "It delivers at most 24 MiB at a time.",
        run: read_as_consumer,
        ..STREAM
    },
];

fn range(client: &Client, request: &[Bytes], is_reversed: bool) -> Result<Action, CommandError> {
    let (first, last) = if is_reversed { (&request[3], &request[2]) } else { (&request[2], &request[3]) };
    let ids = start(first)?..=end(last)?;
    let mut options = Arguments::new(&request[4..]);
    let mut count = usize::MAX;
    while options.accept("COUNT") {
        count = usize::try_from(options.integer()?).unwrap_or(0);
    }
    options.end()?;
    let needs_frames = client.in_transaction_or_script;
    read(&request[1], cost_of_up_to(&request[1], count as u64), move |stored| {
        let stream = StreamRef::of(stored)?;
        let entries: Vec<_> = match (count, is_reversed) {
            (0, _) if stream.exists() => return Ok(Frame::NullArray),
            (_, true) => stream.range(ids).rev().take(count).collect(),
            (_, false) => stream.range(ids).take(count).collect(),
        };
        let entries = entries.into_iter();
        Ok(if needs_frames {
            Frame::Array(entries.map(entry_frame).collect())
        } else {
            encoded_array(entries, encode_entry)
        })
    })
}

/// The arguments of `XREAD` and `XREADGROUP`.
struct Options<'a> {
    count: u64,
    /// Whether it waits, and until when.
    block: Option<Option<Instant>>,
    /// The group and the consumer.
    consumer: Option<&'a [Bytes]>,
    is_acknowledged: bool,
    claims_idle_ms: Option<u64>,
    keys: &'a [Bytes],
    ids: &'a [Bytes],
}

impl<'a> Options<'a> {
    fn read(client: &Client, request: &'a [Bytes], has_group: bool) -> Result<Options<'a>, CommandError> {
        let mut options = Options {
            count: u64::MAX,
            block: None,
            consumer: None,
            is_acknowledged: false,
            claims_idle_ms: None,
            keys: &[],
            ids: &[],
        };
        let mut arguments = Arguments::new(&request[1..]);
        let only_in_group = |name| {
            CommandError::other(format!(
                "ERR The {name} option is only supported by XREADGROUP. You called XREAD instead."
            ))
        };
        loop {
            match (arguments.keyword().ok_or(CommandError::Syntax)?.upper(), arguments.rest().len()) {
                (b"BLOCK", _) => {
                    let timeout_ms = parse_integer(arguments.value()?);
                    let until = deadline(
                        timeout_ms.ok_or(CommandError::other("ERR timeout is not an integer or out of range"))?,
                    )?;
                    options.block = Some(until).filter(|_| !client.in_transaction_or_script);
                }
                (b"COUNT", _) => {
                    options.count =
                        u64::try_from(arguments.integer()?).ok().filter(|count| *count > 0).unwrap_or(u64::MAX)
                }
                (b"GROUP", 2..) if !has_group => return Err(only_in_group("GROUP")),
                (b"GROUP", _) => options.consumer = Some(arguments.several(2)?),
                (b"CLAIM", 1..) if !has_group => return Err(only_in_group("CLAIM")),
                (b"CLAIM", _) => {
                    let idle_ms = parse_integer(arguments.value()?);
                    let idle_ms =
                        idle_ms.ok_or(CommandError::other("ERR min-idle-time is not an integer or out of range"))?;
                    let negative = |_| CommandError::other("ERR min-idle-time must be a positive integer");
                    options.claims_idle_ms = Some(u64::try_from(idle_ms).map_err(negative)?);
                }
                (b"NOACK", _) if !has_group => return Err(only_in_group("NOACK")),
                (b"NOACK", _) => options.is_acknowledged = true,
                (b"STREAMS", left @ 1..) if left.is_multiple_of(2) => break,
                (b"STREAMS", 1..) => {
                    let (name, id) = if has_group { ("xreadgroup", '>') } else { ("xread", '$') };
                    let text = format!(
                        "ERR Unbalanced '{name}' list of streams: for each stream key an ID or '{id}' must be specified."
                    );
                    return Err(CommandError::other(text));
                }
                _ => return Err(CommandError::Syntax),
            }
        }
        (options.keys, options.ids) = arguments.rest().split_at(arguments.rest().len() / 2);
        Ok(options)
    }
}

/// Where `XREAD` begins in a stream.
#[derive(Clone, Copy)]
enum Position {
    After(StreamId),
    /// After the last id.
    End,
    /// At the last entry.
    Last,
}

struct Reading {
    streams: Vec<(Bytes, Position)>,
    count: u64,
    /// Most memory for the reply.
    bytes_max: usize,
}

impl Position {
    fn id_before(self, stream: StreamRef<'_>) -> StreamId {
        match self {
            Position::After(id) => id,
            Position::End => stream.last_id(),
            Position::Last => {
                stream.range(ALL).next_back().and_then(|last| last.id.previous()).unwrap_or(stream.last_id())
            }
        }
    }
}

impl Reading {
    /// The streams that have entries, with these; `None` if none has.
    fn entries<'v>(
        &self,
        stream_of: impl Fn(&[u8]) -> Result<StreamRef<'v>, WrongType>,
    ) -> Result<Option<Frame>, WrongType> {
        let mut found = Vec::new();
        let mut bytes = 0;
        for (key, position) in &self.streams {
            let stream = stream_of(key)?;
            let after =
                position.id_before(stream).next().into_iter().flat_map(|first| stream.range(first..=StreamId::MAX));
            let entries: Vec<Frame> =
                after.take(usize::try_from(self.count).unwrap_or(usize::MAX)).map(entry_frame).collect();
            bytes += entries.iter().map(Frame::size_bytes).sum::<usize>();
            // A key may be named many times.
            if bytes > self.bytes_max {
                return Ok(Some(Frame::error(TOO_MANY_ELEMENTS)));
            }
            found.extend((!entries.is_empty()).then(|| (Frame::Bulk(key.clone()), Frame::Array(entries))));
        }
        Ok((!found.is_empty()).then_some(Frame::Named(found)))
    }

    /// The same for a blocked client. From now on it reads after the ids that it has begun at.
    /// Once it waits, a key of another type counts as absent.
    fn look(&mut self, state: &ReadView, space: Space, has_waited: bool) -> Result<Option<Frame>, WrongType> {
        let stream_of = |key: &[u8]| {
            StreamRef::of(state.get_in(space, key).filter(|stored| !has_waited || stored.kind() == Kind::Stream))
        };
        let mut count = 0;
        for (key, position) in &mut self.streams {
            let stream = stream_of(key)?;
            let id = position.id_before(stream);
            *position = Position::After(id);
            count += stream.count_after(id).min(self.count);
        }
        if count > QUICK_COUNT_MAX { block(|| self.entries(stream_of)) } else { self.entries(stream_of) }
    }

    /// For the client of a proxy, `$` must mean the same entries on the next leader.
    fn fix_positions(&mut self, attachment: &Attachment, state: &ReadView, space: Space) {
        let id_before = |(key, position): &(Bytes, Position)| {
            let stream = state.get_in(space, key).filter(|stored| stored.kind() == Kind::Stream);
            position.id_before(StreamRef::of(stream).expect("it is a stream, or absent"))
        };
        let ids = attachment.fix_stream_ids(|| self.streams.iter().map(id_before).collect());
        for ((_, position), id) in self.streams.iter_mut().zip(ids) {
            *position = Position::After(id);
        }
    }

    async fn wait(mut self, mut blocked: Blocked, space: Space) -> Result<Frame, Frame> {
        let node = blocked.node();
        let mut changes: Vec<_> =
            self.streams.iter().map(|(key, _)| KeyChanges::new(&node.replication, space, key)).collect();
        blocked.catch_up().await?;
        if let Some(attachment) = &blocked.connection.attachment {
            self.fix_positions(attachment, &node.replication.local_view(), space);
        }

        let mut has_waited = false;
        loop {
            let found = self.look(&node.replication.local_view(), space, std::mem::replace(&mut has_waited, true));
            if let Some(entries) = found.map_err(|error| reply_to_write(error.into()))? {
                node.access.reload_rules();
                return blocked.check_permissions().map(|()| entries);
            }
            let changed = select_all(changes.iter_mut().map(|key| Box::pin(key.next())));
            if let Woken::Timeout | Woken::Unblocked = blocked.wait(changed).await? {
                return Ok(Frame::NullArray);
            }
        }
    }
}

fn read_streams(client: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let options = Options::read(client, request, false)?;
    let position = |argument: &Bytes| match &argument[..] {
        b"$" => Ok(Position::End),
        b"+" => Ok(Position::Last),
        b">" => Err(CommandError::other(
            "ERR The > ID can be specified only when calling XREADGROUP using the GROUP <group> <consumer> option.",
        )),
        _ => id(argument).map(Position::After),
    };
    let positions = options.ids.iter().map(position).collect::<Result<Vec<_>, _>>()?;
    let streams = copies(options.keys).into_iter().zip(positions).collect();
    let reading = Reading { streams, count: options.count, bytes_max: client.node.options.request_bytes_max };
    let Some(until) = options.block else {
        let most = usize::try_from(options.count).unwrap_or(usize::MAX).saturating_mul(options.keys.len());
        return read_many(cost_of(options.keys).map(move |cost| cost.min(most)), move |view| {
            Ok(reading.entries(|key| StreamRef::of(view.get(key)))?.unwrap_or(Frame::NullArray))
        });
    };
    let waiting = reading.wait(Blocked::new(client, request, until), client.database);
    Action::wait(async move { Ok(waiting.await.unwrap_or_else(|refusal| refusal)) })
}

fn read_as_consumer(client: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let Options { count, block, consumer, is_acknowledged, claims_idle_ms, keys, ids } =
        Options::read(client, request, true)?;
    let Some([group, consumer]) = consumer else {
        return Err(CommandError::other("ERR Missing GROUP option for XREADGROUP"));
    };
    let after = |argument: &Bytes| match &argument[..] {
        b">" => Ok(None),
        [mark @ (b'$' | b'+')] => {
            let mark = char::from(*mark);
            Err(CommandError::other(format!(
                "ERR The {mark} ID is meaningless in the context of XREADGROUP: you want to read the history of this \
                 consumer by specifying a proper ID, or use the > ID to get new messages. The {mark} ID would just return \
                 an empty result set."
            )))
        }
        _ => id(argument).map(Some),
    };
    let after = ids.iter().map(after).collect::<Result<Vec<_>, _>>()?;
    let others = slices(&keys[1..]);
    let op = match claims_idle_ms {
        None => GroupOp::Read { consumer, count, is_acknowledged, others, after: after.clone() },
        Some(idle_ms) => {
            GroupOp::ReadOrClaim { idle_ms, consumer, count, is_acknowledged, others, after: after.clone() }
        }
    };
    let op = op.on(&keys[0], group);
    let wanted = Wanted {
        space: client.database,
        keys: copies(keys),
        kind: Kind::Stream,
        group: Bytes::copy_from_slice(group),
        count,
        claims_idle_ms,
    };
    // Pending entries are there or not: nobody waits for those.
    let Some(until) = block.filter(|_| after.iter().all(Option::is_none)) else {
        return Action::write(&op, move |outcome| delivered(outcome, &wanted, &after));
    };
    let op = op.in_space(client.database).encode()?.into();
    let mut blocked = Blocked::new(client, request, until);
    Action::wait(async move {
        let reply = |outcome| delivered(outcome, &wanted, &after);
        Ok(blocked.take(&wanted, &op).await.map_or_else(|refusal| refusal, |taken| taken.into_reply(reply)))
    })
}

fn delivered(outcome: Outcome, wanted: &Wanted, after: &[Option<StreamId>]) -> Frame {
    match outcome {
        Outcome::Stream(StreamOutcome::Delivered { streams, .. }) => streams_frame(&streams, &[], wanted, after),
        Outcome::Stream(StreamOutcome::Reclaimed { streams, claimed }) => {
            streams_frame(&streams, &claimed, wanted, after)
        }
        Outcome::Stream(StreamOutcome::Refused { key, .. }) => reply(outcome, |_| {
            no_key_or_group(&wanted.keys[key as usize], &wanted.group) + " in XREADGROUP with GROUP option"
        }),
        Outcome::NotDone => Frame::NullArray,
        other => reply_to_write(other),
    }
}

/// With `CLAIM`, an entry also tells how long it was idle, and how often it was delivered before.
fn streams_frame(
    streams: &[Vec<Delivery>],
    claimed: &[Vec<(u64, u64)>],
    wanted: &Wanted,
    after: &[Option<StreamId>],
) -> Frame {
    let entry = |stream: usize, (at, delivery): (usize, &Delivery)| match delivery_frame(delivery) {
        Frame::Array(mut items) if wanted.claims_idle_ms.is_some() && after[stream].is_none() => {
            let (idle_ms, count) = claimed.get(stream).and_then(|all| all.get(at)).copied().unwrap_or_default();
            items.extend([idle_ms, count].map(Frame::count));
            Frame::Array(items)
        }
        frame => frame,
    };
    let shown = streams.iter().enumerate().filter(|(stream, entries)| after[*stream].is_some() || !entries.is_empty());
    let named = shown.map(|(stream, entries)| {
        let entries = entries.iter().enumerate().map(|one| entry(stream, one));
        (Frame::Bulk(wanted.keys[stream].clone()), Frame::Array(entries.collect()))
    });
    Some(named.collect::<Vec<_>>()).filter(|named| !named.is_empty()).map_or(Frame::NullArray, Frame::Named)
}
