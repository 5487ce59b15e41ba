//! The commands that change JSON documents.

use std::collections::BTreeMap;

use bytes::Bytes;
use kv_node_resp::{Frame, Protocol};
use kv_node_search::path::{Budget, Query};
use kv_store::unstable::JsonRefExt;
use kv_store::unstable::json::{Binary, BinaryRef, JsonChange, JsonOp, JsonPiece, Path, PathRef, Writer};
use kv_store::values::json::{JsonKind, JsonRef, Number};
use kv_store::{Outcome, Space};

use super::errors::{self, NO_KEY, NOT_AT_ROOT, NOT_FINITE, NOT_PLAIN, OVERFLOW, TOO_LARGE, WRONG_TYPE};
use super::reply::ReplyForm;
use super::{INDEX, JSON, PATH, VALUE, budget, parse_value, query, within_limit};
use crate::command::action::Derived;
use crate::command::args::{Arguments, Keyword};
use crate::command::collection::KEY;
use crate::command::spec::flags::{REMOVE, WRITE};
use crate::command::spec::keys::{self, Keys};
use crate::command::spec::{Argument, CommandError};
use crate::command::table::Command;
use crate::command::{Action, CountedView, Write, integer};
use crate::node::client::Client;

const ADDS: Command =
    Command { arity: 4, flags: WRITE, keys: Keys::one(keys::CHANGE), arguments: &[KEY, PATH, VALUE], ..JSON };
const COMPUTES: Command = Command { keys: Keys::one(keys::READ_AND_CHANGE), ..ADDS };
const REMOVES: Command =
    Command { arity: -2, flags: REMOVE, keys: Keys::one(keys::SHRINK), arguments: &[KEY, PATH.optional()], ..JSON };
const DEL: Command = Command {
    name: "json.del",
    summary: "Deletes JSON values, and the key if its root is deleted or left empty.",
    run: |client, request| without_value(client, request, JsonChange::Remove),
    ..REMOVES
};

pub(crate) const COMMANDS: &[Command] = &[
    Command {
        name: "json.set",
        arity: -4,
        summary: "Sets JSON values.",
        arguments: &[
            KEY,
            PATH,
            VALUE,
            Argument::one_of("condition", &[Argument::word("nx", "NX"), Argument::word("xx", "XX")]).optional(),
            Argument::string("precision").after("FPHA").optional(),
        ],
        differs: "`FPHA` checks the range of the numbers, but they keep all 64 bits.",
        run: set,
        ..ADDS
    },
    Command {
        name: "json.mset",
        arity: -4,
        keys: Keys::triples(keys::CHANGE),
        summary: "Sets JSON values in several keys at once.",
        arguments: &[Argument::block("triple", &[KEY, PATH, VALUE]).multiple()],
        run: set_many,
        ..ADDS
    },
    Command { name: "json.merge", summary: "Applies a merge patch to JSON values.", run: merge, ..ADDS },
    DEL,
    Command { name: "json.forget", summary: "Does the same as JSON.DEL.", ..DEL },
    Command {
        name: "json.clear",
        summary: "Empties JSON arrays and objects, and sets numbers to 0.",
        run: |client, request| without_value(client, request, JsonChange::Clear),
        ..REMOVES
    },
    Command {
        name: "json.toggle",
        arity: -2,
        summary: "Negates JSON booleans.",
        arguments: &[KEY, PATH.optional()],
        run: |client, request| without_value(client, request, JsonChange::Toggle),
        ..COMPUTES
    },
    Command {
        name: "json.numincrby",
        summary: "Adds to JSON numbers.",
        run: |client, request| calculate(client, request, JsonChange::Add),
        ..COMPUTES
    },
    Command {
        name: "json.nummultby",
        summary: "Multiplies JSON numbers.",
        run: |client, request| calculate(client, request, JsonChange::Multiply),
        ..COMPUTES
    },
    Command { name: "json.numpowby", summary: "Raises JSON numbers to a power.", run: raise, ..COMPUTES },
    Command {
        name: "json.strappend",
        arity: -3,
        summary: "Appends to JSON strings.",
        arguments: &[KEY, PATH.optional(), VALUE],
        run: append_text,
        ..ADDS
    },
    Command {
        name: "json.arrappend",
        arity: -4,
        summary: "Appends items to JSON arrays.",
        arguments: &[KEY, PATH, VALUE.multiple()],
        run: |client, request| insert(client, request, None, &request[3..]),
        ..ADDS
    },
    Command {
        name: "json.arrinsert",
        arity: -5,
        summary: "Inserts items into JSON arrays.",
        arguments: &[KEY, PATH, INDEX, VALUE.multiple()],
        run: |client, request| insert(client, request, Some(integer(&request[3])?), &request[4..]),
        ..ADDS
    },
    Command {
        name: "json.arrpop",
        keys: Keys::one(keys::TAKE),
        summary: "Removes an item from JSON arrays, and returns it.",
        arguments: &[KEY, Argument::block("place", &[PATH, INDEX.optional()]).optional()],
        run: |client, request| {
            let index = request.get(3).map_or(Ok(-1), |index| integer(index))?;
            Arguments::new(request.get(4..).unwrap_or_default()).end()?;
            write(client, &request[1], query(request.get(2))?, JsonChange::Pop(index))
        },
        ..REMOVES
    },
    Command {
        name: "json.arrtrim",
        arity: 5,
        summary: "Keeps only a range of the items of JSON arrays.",
        arguments: &[KEY, PATH, Argument::integer("start"), Argument::integer("stop")],
        run: |client, request| {
            let change = JsonChange::Trim { first: integer(&request[3])?, last: integer(&request[4])? };
            write(client, &request[1], query(Some(&request[2]))?, change)
        },
        ..REMOVES
    },
];

/// For `key [path]`.
fn without_value(client: &Client, request: &[Bytes], change: JsonChange<'_>) -> Result<Action, CommandError> {
    Arguments::new(request.get(3..).unwrap_or_default()).end()?;
    write(client, &request[1], query(request.get(2))?, change)
}

fn set(client: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let query = query(Some(&request[2]))?;
    let mut value = parse_value(&request[3])?;
    let mut if_present = None;
    let mut options = Arguments::new(&request[4..]);
    while let Some(option) = options.keyword() {
        match option.upper() {
            word @ (b"NX" | b"XX") if if_present.is_none() => if_present = Some(word == b"XX"),
            b"FPHA" => value = with_vectors(value.json(), options.value()?)?,
            _ => return Err(CommandError::Syntax),
        }
    }
    write(client, &request[1], query, JsonChange::Set { value: value.as_ref(), if_present })
}

/// A value as `FPHA` makes it: an array of only numbers, one of which is a double, has only
/// doubles.
fn with_vectors(value: JsonRef<'_>, precision: &Bytes) -> Result<Binary, CommandError> {
    fn write(out: &mut Writer, value: JsonRef<'_>, greatest: f64) -> Option<()> {
        let kind @ (JsonKind::Array | JsonKind::Object) = value.kind() else {
            out.copy(value);
            return Some(());
        };
        let numbers: Option<Vec<Number>> = value.items_from(0).map(JsonRef::number).collect();
        out.container(kind, |out| match numbers.filter(|all| all.iter().any(|number| number.integer().is_none())) {
            Some(vector) => vector.into_iter().map(Number::to_double).try_for_each(|double| {
                Number::of_double(double).filter(|_| double.abs() <= greatest).map(|number| out.number(number))
            }),
            None => value.children().try_for_each(|(name, child)| {
                if kind == JsonKind::Object {
                    out.name(name);
                }
                write(out, child, greatest)
            }),
        })
    }

    let (name, greatest) = match Keyword::new(precision).upper() {
        b"FP16" => ("F16", 65504.0),
        b"BF16" => ("BF16", f32::from_bits(0x7f7f_0000).into()),
        b"FP32" => ("F32", f32::MAX.into()),
        b"FP64" => ("F64", f64::MAX),
        _ => return Err(CommandError::other("ERR invalid FPHA type")),
    };
    let mut fits = false;
    let converted = Binary::of(|out| fits = write(out, value, greatest).is_some());
    if fits { within_limit(converted) } else { Err(CommandError::other(format!("ERR value out of range for {name}"))) }
}

/// As in Redis, a patch for a value that does not exist is stored as it is. The op would drop its
/// nulls, so the leader decides if the patch has any.
fn merge(client: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let query = query(Some(&request[2]))?;
    let patch = parse_value(&request[3])?;
    let Some(path) = query.plain().filter(|_| has_null_member(patch.json())).map(Path::from) else {
        return write(client, &request[1], query, JsonChange::Merge(patch.as_ref()));
    };
    checked(JsonOp::At { path: path.as_ref(), change: JsonChange::Merge(patch.as_ref()) })?;

    let key = request[1].clone();
    let space = client.database;
    let protocol = client.protocol;
    Ok(Action::derive(space, move |view| {
        let path = path.as_ref();
        let reply = |outcome| ReplyForm::Status.reply(outcome, &query, protocol);
        if document(view, &key)?.and_then(|root| root.at(path)).is_some() {
            return derived(view, space, &key, JsonOp::At { path, change: JsonChange::Merge(patch.as_ref()) }, reply);
        }

        let set = JsonOp::At { path, change: JsonChange::set(patch.as_ref()) };
        let (mut ops, reply) = derived(view, space, &key, set, reply)?;
        if !ops.is_empty() {
            // This op only sends the notification that subscribers expect of the command.
            let empty = Binary::of(|out| out.container(JsonKind::Object, |_| ()));
            let create = JsonOp::At { path, change: JsonChange::Merge(empty.as_ref()) };
            ops = [Action::encode_all(space, [create.on(&key)])?, ops].concat();
        }
        Ok((ops, reply))
    }))
}

/// Whether a merge patch removes any member.
fn has_null_member(patch: JsonRef<'_>) -> bool {
    patch.kind() == JsonKind::Object
        && patch.children().any(|(_, member)| member.kind() == JsonKind::Null || has_null_member(member))
}

fn calculate(
    client: &Client,
    request: &[Bytes],
    change: fn(Number) -> JsonChange<'static>,
) -> Result<Action, CommandError> {
    write(client, &request[1], query(Some(&request[2]))?, change(parse_number(&request[3])?))
}

fn parse_number(text: &[u8]) -> Result<Number, CommandError> {
    parse_value(text)?.json().number().ok_or(CommandError::other("ERR bad input number"))
}

fn append_text(client: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let (path, value) = match &request[2..] {
        [value] => (None, value),
        [path, value] => (Some(path), value),
        _ => return Err(CommandError::Arity("json.strappend")),
    };
    let query = query(path)?;
    let value = parse_value(value)?;
    let Some(text) = value.json().string() else {
        return Ok(Action::Reply(errors::other_type(JsonKind::String, value.json())));
    };
    write(client, &request[1], query, JsonChange::Append(&String::from_utf8_lossy(&text)))
}

fn insert(client: &Client, request: &[Bytes], index: Option<i64>, texts: &[Bytes]) -> Result<Action, CommandError> {
    let query = query(Some(&request[2]))?;
    let items = texts.iter().map(|text| parse_value(text)).collect::<Result<Vec<_>, _>>()?;
    let write_items = |out: &mut Writer| items.iter().for_each(|item| out.binary(item.as_ref()));
    let items = within_limit(Binary::of(|out| out.container(JsonKind::Array, write_items)))?;
    write(client, &request[1], query, JsonChange::Insert { index, items: items.as_ref() })
}

/// Makes a change at each match of a path.
fn write(client: &Client, key: &Bytes, query: Query, change: JsonChange<'_>) -> Result<Action, CommandError> {
    let form = ReplyForm::of(change);
    let protocol = client.protocol;
    if let Some(path) = query.plain() {
        let op = checked(JsonOp::At { path, change })?.on(key).encode()?;
        let reply = Box::new(move |outcome| form.reply(outcome, &query, protocol));
        return Ok(Action::Write(Write::new(op.into(), reply)));
    }
    let key = key.clone();
    let space = client.database;
    let owned = JsonPiece::new(PathRef::ROOT, change);
    Ok(Action::derive(space, move |view| {
        let (_, change) = owned.parts();
        let paths = paths_of(view, &key, &query, &mut budget(view, [&key], [&query]))?;
        let may_add = matches!(change, JsonChange::Merge(_) | JsonChange::Set { if_present: None | Some(false), .. });
        if may_add && paths.is_empty() && view.get(&key).is_some() {
            return Err(CommandError::other(NOT_PLAIN));
        }
        let op = JsonOp::AtEach { paths: paths.iter().map(Path::as_ref).collect(), change };
        derived(view, space, &key, op, |outcome| form.reply(outcome, &query, protocol))
    }))
}

fn checked(op: JsonOp<'_>) -> Result<JsonOp<'_>, CommandError> {
    if op.is_too_deep() { Err(CommandError::ValueLimit(errors::TOO_DEEP)) } else { Ok(op) }
}

fn document<'a>(view: &'a CountedView<'_>, key: &[u8]) -> Result<Option<JsonRef<'a>>, CommandError> {
    view.get(key).map(JsonRef::of).transpose().map_err(|_| CommandError::other(WRONG_TYPE))
}

/// The plain paths of the matches. An absent key has none.
fn paths_of(view: &CountedView<'_>, key: &[u8], query: &Query, budget: &mut Budget) -> Result<Vec<Path>, CommandError> {
    let matches = document(view, key)?.map(|root| query.matches(root, budget)).transpose()?.unwrap_or_default();
    Ok(matches.into_iter().map(|found| found.path).collect())
}

/// Tries an op on the leader's state, for its reply. It is logged unless it fails.
fn derived(
    view: &CountedView<'_>,
    space: Space,
    key: &[u8],
    op: JsonOp<'_>,
    reply: impl FnOnce(Outcome) -> Frame,
) -> Derived {
    let op = checked(op)?;
    let encoded = Action::encode_all(space, [op.clone().on(key)]).map_err(|_| CommandError::ValueLimit(TOO_LARGE))?;
    match op.try_on(key, &|key| view.get(key)) {
        Outcome::TooLarge => Err(CommandError::ValueLimit(TOO_LARGE)),
        failure if failure.is_failure() => Ok((Vec::new(), reply(failure))),
        outcome => Ok((encoded, reply(outcome))),
    }
}

fn set_many(client: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let (triples, []) = request[1..].as_chunks() else { return Err(CommandError::Arity("json.mset")) };
    let parse = |[key, path, value]: &[Bytes; 3]| Ok((key.clone(), query(Some(path))?, parse_value(value)?));
    let triples = triples.iter().map(parse).collect::<Result<Vec<_>, CommandError>>()?;
    let reply = |outcome| ReplyForm::Status.reply(outcome, &Query::LEGACY_ROOT, Protocol::Resp2);
    let plain = triples.iter().map(|(key, query, value)| Some((&key[..], (query.plain()?, value.as_ref()))));
    if let Some(plain) = plain.collect() {
        return Action::write(&checked(op_of_triples(plain))?.on(&request[1]), reply);
    }
    let space = client.database;
    Ok(Action::derive(space, move |view| {
        let budget = &mut budget(view, triples.iter().map(|triple| &triple.0), triples.iter().map(|triple| &triple.1));
        let mut resolved = Vec::new();
        let mut written_bytes = 0;
        for (key, query, value) in &triples {
            let mut paths = match query.plain() {
                Some(path) => vec![path.into()],
                None => paths_of(view, key, query, budget)?,
            };
            if paths.is_empty() {
                return Err(CommandError::other(if view.get(key).is_some() { NOT_PLAIN } else { NOT_AT_ROOT }));
            }
            written_bytes += paths.len() * (key.len() + value.as_ref().as_bytes().len());
            if resolved.len() + paths.len() > JsonOp::PATHS_COUNT_MAX || written_bytes > JsonOp::WRITTEN_BYTES_MAX {
                return Err(CommandError::ValueLimit(TOO_LARGE));
            }
            // A value is set before one that it is part of.
            paths.sort_unstable_by(|a: &Path, b| b.as_ref().cmp(&a.as_ref()));
            resolved.extend(paths.into_iter().map(|path| (key, path, value)));
        }
        let plain = resolved.iter().map(|(key, path, value)| (&key[..], (path.as_ref(), value.as_ref())));
        derived(view, space, &triples[0].0, op_of_triples(plain.collect()), reply)
    }))
}

fn op_of_triples<'a>((mut keys, values): (Vec<&'a [u8]>, Vec<(PathRef<'a>, BinaryRef<'a>)>)) -> JsonOp<'a> {
    JsonOp::SetMany { others: keys.split_off(1), values, are_powers: false }
}

/// Replicas might round a power differently, so the leader computes it.
fn raise(client: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let key = request[1].clone();
    let query = query(Some(&request[2]))?;
    let exponent = parse_number(&request[3])?;
    let space = client.database;
    let protocol = client.protocol;
    Ok(Action::derive(space, move |view| {
        let root = document(view, &key)?.ok_or(CommandError::other(NO_KEY))?;
        let matches = query.matches(root, &mut budget(view, [&key], [&query]))?;
        if matches.len() > JsonOp::PATHS_COUNT_MAX {
            return Err(CommandError::ValueLimit(TOO_LARGE));
        }
        let mut results = Vec::new();
        // A value that matches twice is raised twice, as the other commands change it twice.
        let mut latest = BTreeMap::new();
        for found in &matches {
            let Some(stored) = found.value.number() else {
                results.push(Binary::of(Writer::null));
                continue;
            };
            let number = latest.entry(found.path.as_ref()).or_insert(stored);
            *number = power(*number, exponent)?;
            results.push(Binary::of(|out| out.number(*number)));
        }
        let values = matches.iter().zip(&results).filter(|(_, result)| result.json().number().is_some());
        let values = values.map(|(found, result)| (found.path.as_ref(), result.as_ref())).collect();
        let op = JsonOp::SetMany { others: Vec::new(), values, are_powers: true };
        let results: Vec<_> = results.iter().map(Binary::json).collect();
        let reply = ReplyForm::Each(JsonKind::Number).reply_to_results(&results, &query, protocol);
        Ok((Action::encode_all(space, [op.on(&key)])?, reply))
    }))
}

fn power(base: Number, exponent: Number) -> Result<Number, CommandError> {
    match base.integer().zip(exponent.integer()) {
        Some((base, exponent)) => {
            let exact = u32::try_from(exponent).ok().and_then(|exponent| base.checked_pow(exponent));
            // As in Redis, a power must fit in a signed integer.
            let signed = exact.and_then(|exact| i64::try_from(exact).ok());
            signed.map(Number::from).ok_or(CommandError::other(OVERFLOW))
        }
        None => Number::of_double(base.to_double().powf(exponent.to_double())).ok_or(CommandError::other(NOT_FINITE)),
    }
}
