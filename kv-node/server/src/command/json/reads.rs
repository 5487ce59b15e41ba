//! The commands that read JSON documents.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use kv_node_resp::{Frame, Protocol};
use kv_node_search::path::{Budget, Query, TooMuchWork, are_equal, position};
use kv_store::StoredValueRef;
use kv_store::unstable::JsonRefExt;
use kv_store::unstable::json::{Printer, Style, TooLong};
use kv_store::values::json::{JsonKind, JsonRef};

use super::errors::{self, NO_KEY, REPLY_TOO_LONG, WRONG_TYPE, type_name};
use super::{JSON, PATH, VALUE, budget, number_frame, parse_value, query};
use crate::command::args::Arguments;
use crate::command::collection::{KEY, bulk};
use crate::command::read::Cost;
use crate::command::spec::flags::READ;
use crate::command::spec::keys::{self, Keys};
use crate::command::spec::{Argument, CommandError, Flags};
use crate::command::table::{Command, help};
use crate::command::{Action, CountedView, LONG, Read, integer};
use crate::node::client::Client;

const READS: Command = Command { arity: -2, flags: READ, arguments: &[KEY, PATH.optional()], ..JSON };

/// About so many bytes of a document take as long to read as one key.
const BYTES_PER_KEY: u64 = 64;
/// The depth that the cost of an indented text assumes.
const INDENTS_PER_LINE: usize = 16;

pub(crate) const COMMANDS: &[Command] = &[
    Command {
        name: "json.get",
        summary: "Returns values of a JSON document as text.",
        arguments: &[
            KEY,
            Argument::string("indent").after("INDENT").optional(),
            Argument::string("newline").after("NEWLINE").optional(),
            Argument::string("space").after("SPACE").optional(),
            PATH.optional_multiple(),
        ],
        run: get,
        ..READS
    },
    Command {
        name: "json.mget",
        arity: -3,
        keys: Keys::up_to(keys::READ, -2),
        summary: "Returns the values at one path of several JSON documents as text.",
        arguments: &[KEY.multiple(), PATH],
        differs: "On shards, all keys must be in one slot, as for `MGET`. Redis returns nil for a key of another shard.",
        run: get_many,
        ..READS
    },
    Command { name: "json.type", summary: "Returns the types of JSON values.", run: types, ..READS },
    Command {
        name: "json.strlen",
        summary: "Returns the lengths of JSON strings, in bytes.",
        run: |_, request| lengths(request, JsonKind::String),
        ..READS
    },
    Command {
        name: "json.arrlen",
        summary: "Returns the lengths of JSON arrays.",
        run: |_, request| lengths(request, JsonKind::Array),
        ..READS
    },
    Command {
        name: "json.objlen",
        summary: "Returns the numbers of members of JSON objects.",
        run: |_, request| lengths(request, JsonKind::Object),
        ..READS
    },
    Command { name: "json.objkeys", summary: "Returns the names of the members of JSON objects.", run: names, ..READS },
    Command {
        name: "json.arrindex",
        arity: -4,
        summary: "Returns the first index of a value in JSON arrays.",
        arguments: &[
            KEY,
            PATH,
            VALUE,
            Argument::block("range", &[Argument::integer("start"), Argument::integer("stop").optional()]).optional(),
        ],
        run: find_item,
        ..READS
    },
    Command { name: "json.resp", summary: "Returns JSON values as nested arrays.", run: as_frames, ..READS },
    Command {
        name: "json.debug",
        flags: Flags::empty(),
        keys: Keys::NONE,
        summary: "Inspects JSON documents.",
        arguments: &[],
        subcommands: &[
            Command {
                name: "json.debug|memory",
                arity: -3,
                keys: Keys::at(keys::LOOK, 2),
                summary: "Returns the sizes of JSON values, in bytes.",
                differs: "The size is what the value counts against `maxmemory`.",
                run: sizes,
                ..READS
            },
            Command {
                name: "json.debug|help",
                arity: 2,
                flags: Flags::LOADING.union(Flags::STALE),
                keys: Keys::NONE,
                complexity: "O(1)",
                summary: "Returns this text.",
                arguments: &[],
                run: help,
                ..JSON
            },
        ],
        ..READS
    },
];

/// A reply, or the error that takes its place.
type Answer<T = Frame> = Result<T, Frame>;

fn too_much_work(excess: TooMuchWork) -> Frame {
    CommandError::from(excess).into_frame()
}

fn too_long(_: TooLong) -> Frame {
    Frame::error(REPLY_TOO_LONG)
}

fn document<'a>(view: &'a CountedView<'_>, key: &[u8]) -> Answer<Option<JsonRef<'a>>> {
    view.get(key).map(JsonRef::of).transpose().map_err(|_| Frame::error(WRONG_TYPE))
}

/// How much of its matches a read looks at.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Extent {
    Surface,
    /// All, and each byte gives about so many bytes of the reply.
    Content(usize),
}

fn cost_in(stored: Option<StoredValueRef<'_>>, query: &Query, extent: Extent) -> usize {
    let Some(stored) = stored else { return 1 };
    let all = 1 + (stored.size_bytes() / BYTES_PER_KEY) as usize;
    let factor = if let Extent::Content(factor) = extent { factor } else { 1 };
    let cost = match query.plain() {
        None if query.is_linear() => 4 * all,
        None => LONG,
        Some(_) if extent == Extent::Surface => 1,
        Some(path) if path.is_root() || stored.is_packed() => all,
        Some(path) => {
            let value = JsonRef::of(stored).ok().and_then(|root| root.at(path));
            1 + (value.map_or(0, JsonRef::estimated_bytes) / BYTES_PER_KEY) as usize
        }
    };
    cost.saturating_mul(factor)
}

/// What a request reads: each of these paths in each of these keys.
struct Wanted {
    keys: Vec<Bytes>,
    queries: Vec<Query>,
}

impl Wanted {
    fn budget(&self, view: &CountedView<'_>) -> Budget {
        budget(view, &self.keys, &self.queries)
    }

    fn read(self, extent: Extent, run: impl FnOnce(&CountedView<'_>, &Wanted) -> Answer + Send + 'static) -> Action {
        let wanted = Arc::new(self);
        let measured = Arc::clone(&wanted);
        let cost = Cost::measured(move |state, space| {
            let stored = measured.keys.iter().map(|key| state.get_in(space, key));
            let costs =
                stored.flat_map(|stored| measured.queries.iter().map(move |query| cost_in(stored, query, extent)));
            costs.take(LONG).fold(0, usize::saturating_add)
        });
        Action::Read(Read::new(cost, move |view| run(view, &wanted).unwrap_or_else(|error| error)).of_elements())
    }
}

fn get(_: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let [mut indent, mut newline, mut space] = <[Bytes; 3]>::default();
    let mut queries: Vec<Query> = Vec::new();
    let mut arguments = Arguments::new(&request[2..]);
    while let Some(argument) = arguments.keyword() {
        match argument.upper() {
            b"INDENT" => indent = arguments.value()?.clone(),
            b"NEWLINE" => newline = arguments.value()?.clone(),
            b"SPACE" => space = arguments.value()?.clone(),
            b"NOESCAPE" => {}
            _ => queries.push(query(Some(argument.written))?),
        }
    }
    if queries.is_empty() {
        queries.push(query(None)?);
    }
    let extent = Extent::Content(1 + INDENTS_PER_LINE * indent.len() + newline.len() + space.len());
    Ok(Wanted { keys: vec![request[1].clone()], queries }.read(extent, move |view, wanted| {
        let Some(root) = document(view, &wanted.keys[0])? else { return Ok(Frame::Null) };
        let style = Style { indent: &indent, newline: &newline, space: &space };
        text_of(root, &wanted.queries, &mut wanted.budget(view), style, view.copied_bytes_max)?
            .map(Frame::Bulk)
            .map_err(errors::no_path)
    }))
}

/// The text for some paths, or the legacy path among them that has no match.
fn text_of<'q>(
    root: JsonRef<'_>,
    queries: &'q [Query],
    budget: &mut Budget,
    style: Style<'_>,
    bytes_max: usize,
) -> Answer<Result<Bytes, &'q Query>> {
    let is_legacy = queries.iter().all(|query| query.is_legacy);
    let mut found = Vec::with_capacity(queries.len());
    let mut named = BTreeSet::new();
    let mut left_count = bytes_max / size_of::<JsonRef<'_>>();
    for query in queries.iter().filter(|query| queries.len() == 1 || named.insert(&query.text)) {
        let values = query.values(root, budget).map_err(too_much_work)?;
        if is_legacy && values.is_empty() {
            return Ok(Err(query));
        }
        left_count = left_count.checked_sub(values.len()).ok_or_else(|| too_much_work(TooMuchWork))?;
        found.push((&query.text[..], values));
    }
    let print = |printer: &mut Printer<'_>, values: Vec<JsonRef<'_>>| {
        if is_legacy {
            return printer.value(values[0]);
        }
        printer.container(JsonKind::Array, values.into_iter().map(|value| (&b""[..], value)), Printer::value)
    };
    let text = Printer::text(style, bytes_max, |printer| match queries {
        [_] => print(printer, found.swap_remove(0).1),
        _ => printer.container(JsonKind::Object, found.into_iter(), print),
    });
    text.map(|text| Ok(text.into())).map_err(too_long)
}

fn get_many(_: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let (path, keys) = request[1..].split_last().expect("the arity says so");
    let wanted = Wanted { keys: keys.to_vec(), queries: vec![query(Some(path))?] };
    Ok(wanted.read(Extent::Content(1), |view, wanted| {
        let budget = &mut wanted.budget(view);
        let mut left_bytes = view.copied_bytes_max;
        let text = |key: &Bytes| {
            let Ok(Some(root)) = document(view, key) else { return Ok(Frame::Null) };
            let Ok(text) = text_of(root, &wanted.queries, budget, Style::default(), left_bytes)? else {
                return Ok(Frame::Null);
            };
            left_bytes -= text.len();
            Ok(Frame::Bulk(text))
        };
        wanted.keys.iter().map(text).collect::<Answer<_>>().map(Frame::Array)
    }))
}

/// The replies of a read of one path when it finds nothing to look at.
#[derive(Clone, Copy)]
struct Absent {
    key: fn(&Query) -> Frame,
    /// For a legacy path.
    path: fn(&Query) -> Frame,
}

impl Absent {
    const NULL: Absent = Absent { key: |_| Frame::Null, path: |_| Frame::Null };
    const USUAL: Absent =
        Absent { key: |query| if query.is_legacy { Frame::Null } else { Frame::error(NO_KEY) }, path: errors::no_path };
}

/// The room that is left for the frames of a reply.
struct Room(usize);

impl Room {
    fn take(&mut self, bytes: usize) -> Answer<()> {
        self.0 = self.0.checked_sub(size_of::<Frame>() + bytes).ok_or_else(|| too_long(TooLong))?;
        Ok(())
    }
}

/// One path of one key.
struct Inspection {
    key: Bytes,
    query: Query,
    extent: Extent,
    absent: Absent,
}

impl Inspection {
    /// Reads `key [path]`.
    fn of(arguments: &[Bytes], extent: Extent, absent: Absent) -> Result<Inspection, CommandError> {
        if arguments.len() > 2 {
            return Err(CommandError::Syntax);
        }
        Ok(Inspection { key: arguments[0].clone(), query: query(arguments.get(1))?, extent, absent })
    }

    /// `each` makes the reply for a match, and `wrap` may change the whole reply.
    fn run(
        self,
        wrap: fn(Frame) -> Frame,
        each: impl Fn(JsonRef<'_>, &Query, &mut Room) -> Answer + Send + 'static,
    ) -> Result<Action, CommandError> {
        let Inspection { key, query, extent, absent } = self;
        Ok(Wanted { keys: vec![key], queries: vec![query] }.read(extent, move |view, wanted| {
            let query = &wanted.queries[0];
            let Some(root) = document(view, &wanted.keys[0])? else { return Ok(wrap((absent.key)(query))) };
            let room = &mut Room(view.copied_bytes_max);
            let mut replies = query
                .values(root, &mut wanted.budget(view))
                .map_err(too_much_work)?
                .into_iter()
                .map(|value| each(value, query, room));
            let reply = if query.is_legacy {
                replies.next().unwrap_or_else(|| Ok((absent.path)(query)))?
            } else {
                Frame::Array(replies.collect::<Answer<_>>()?)
            };
            Ok(wrap(reply))
        }))
    }

    /// The same for values of one type. Any other match is nil, or an error for a legacy path.
    fn run_on(
        self,
        kind: JsonKind,
        each: impl Fn(JsonRef<'_>, &mut Room) -> Answer + Send + 'static,
    ) -> Result<Action, CommandError> {
        self.run(std::convert::identity, move |value, query, room| match value.kind() {
            found if found == kind => each(value, room),
            _ if query.is_legacy => Err(errors::other_type(kind, value)),
            _ => Ok(Frame::Null),
        })
    }
}

fn types(client: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let wrap =
        if client.protocol == Protocol::Resp3 { |reply| Frame::Array(vec![reply]) } else { std::convert::identity };
    let inspection = Inspection::of(&request[1..], Extent::Surface, Absent::NULL)?;
    inspection.run(wrap, |value, _, _| Ok(Frame::Bulk(type_name(value).into())))
}

fn lengths(request: &[Bytes], kind: JsonKind) -> Result<Action, CommandError> {
    let absent =
        if kind == JsonKind::Object { Absent { path: Absent::NULL.path, ..Absent::USUAL } } else { Absent::USUAL };
    Inspection::of(&request[1..], Extent::Surface, absent)?.run_on(kind, |value, _| Ok(Frame::count(value.len())))
}

fn names(_: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let absent = Absent { path: Absent::NULL.path, ..Absent::USUAL };
    Inspection::of(&request[1..], Extent::Content(1), absent)?.run_on(JsonKind::Object, |object, room| {
        let name = |(name, _): (&[u8], _)| room.take(name.len()).map(|()| bulk(name));
        object.children().map(name).collect::<Answer<_>>().map(Frame::Array)
    })
}

fn find_item(_: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    if request.len() > 6 {
        return Err(CommandError::Arity("json.arrindex"));
    }
    let absent = Absent { key: errors::no_path, path: errors::no_path };
    let inspection = Inspection::of(&request[1..3], Extent::Content(1), absent)?;
    let wanted = parse_value(&request[3])?;
    let start = request.get(4).map_or(Ok(0), |start| integer(start))?;
    let stop = request.get(5).map_or(Ok(0), |stop| integer(stop))?;
    inspection.run_on(JsonKind::Array, move |array, _| {
        let start = position(start, array).min(array.len().saturating_sub(1).cast_signed());
        let end = if stop == 0 { i64::MAX } else { position(stop, array) };
        let mut items = (start..end).zip(array.items_from(start.unsigned_abs()));
        let found = items.find(|(_, item)| are_equal(*item, wanted.json(), |a, b| a == b));
        Ok(Frame::Integer(found.map_or(-1, |(index, _)| index)))
    })
}

fn as_frames(_: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let absent = Absent { path: errors::no_path, ..Absent::NULL };
    let inspection = Inspection::of(&request[1..], Extent::Content(1), absent)?;
    inspection.run(std::convert::identity, |value, _, room| frame_of(value, room))
}

fn frame_of(value: JsonRef<'_>, room: &mut Room) -> Answer {
    let kind = value.kind();
    room.take(if kind == JsonKind::String { value.len() as usize } else { 0 })?;
    let mut frames = match kind {
        JsonKind::Null => return Ok(Frame::Null),
        JsonKind::Boolean => {
            return Ok(Frame::Simple(if value.boolean() == Some(true) { "true" } else { "false" }.into()));
        }
        JsonKind::Number => return Ok(value.number().map_or(Frame::Null, number_frame)),
        JsonKind::String => return Ok(Frame::Bulk(value.string().unwrap_or_default().into_owned().into())),
        JsonKind::Array => vec![Frame::Simple("[".into())],
        JsonKind::Object => vec![Frame::Simple("{".into())],
    };
    for (name, child) in value.children() {
        if kind == JsonKind::Object {
            room.take(name.len())?;
            frames.push(bulk(name));
        }
        frames.push(frame_of(child, room)?);
    }
    Ok(Frame::Array(frames))
}

fn sizes(_: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let key = |query: &Query| if query.is_legacy { Frame::Integer(0) } else { Frame::Array(Vec::new()) };
    let inspection = Inspection::of(&request[2..], Extent::Content(1), Absent { key, path: errors::no_path })?;
    inspection.run(std::convert::identity, |value, _, _| Ok(Frame::count(value.size_bytes())))
}
