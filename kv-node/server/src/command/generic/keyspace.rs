//! Commands on keys of any type: `DEL`, `EXISTS`, `RENAME` and others.

use std::hash::{BuildHasher, RandomState};

use bytes::Bytes;
use kv_node_resp::{Frame, parse_integer};
use kv_node_util::glob;
use kv_store::limits::KEY_BYTES_MAX;
use kv_store::unstable::ReadViewExt;
use kv_store::{Op, Outcome, ReadView, Space};

use super::scan;
use crate::command::args::Arguments;
use crate::command::read::LONG;
use crate::command::spec::flags::{READ, READ_FAST, REMOVE, REMOVE_FAST, WRITE};
use crate::command::spec::keys::{self, Keys, Reach};
use crate::command::spec::{Argument, Category, CommandError, Group, Handling};
use crate::command::string::{KEY, one_if_done};
use crate::command::table::Command;
use crate::command::{Action, Read, integer};
use crate::node::client::Client;
use crate::replication::errors::reply_to_write;
use crate::shards::ownership::Ownership;

const KEYSPACE: Command = Command { complexity: "O(log n)", ..Command::DEFAULT };
const SERVER: Command = Command { group: Group::Server, ..Command::DEFAULT };

const MANY: Command = Command {
    arity: -2,
    tips: &["request_policy:multi_shard", "response_policy:agg_sum"],
    complexity: "O(k log n) for k keys",
    arguments: &[KEY.multiple()],
    ..Command::DEFAULT
};
const RENAME: Command = Command {
    arity: 3,
    flags: REMOVE,
    complexity: "O(log n)",
    arguments: &[KEY, Argument::key("newkey").at(1)],
    ..Command::DEFAULT
};
const CLEAR: Command = Command {
    arity: -1,
    flags: REMOVE,
    group: Group::Server,
    categories: Some(&[Category::Keyspace, Category::Dangerous]),
    tips: &["request_policy:all_shards", "response_policy:all_succeeded"],
    arguments: &[
        Argument::one_of("flush-type", &[Argument::word("async", "ASYNC"), Argument::word("sync", "SYNC")]).optional()
    ],
    ..Command::DEFAULT
};

pub(crate) const COMMANDS: &[Command] = &[
    Command {
        name: "del",
        flags: REMOVE,
        keys: Keys::all(keys::REMOVE),
        summary: "Deletes keys, and returns how many existed.",
        run: del,
        ..MANY
    },
    Command {
        name: "unlink",
        flags: REMOVE_FAST,
        keys: Keys::all(keys::REMOVE),
        since: "4.0.0",
        summary: "Same as DEL, which does not block other clients on this server.",
        run: del,
        ..MANY
    },
    Command {
        name: "exists",
        handling: Handling::NO_TOUCH,
        flags: READ_FAST,
        keys: Keys::all(keys::LOOK),
        summary: "Counts how many of the given keys exist; a repeated key counts each time.",
        run: exists,
        ..MANY
    },
    Command {
        name: "touch",
        flags: READ_FAST,
        keys: Keys::all(keys::LOOK),
        since: "3.2.1",
        summary: "Counts the keys that exist, and marks them as used for eviction.",
        run: exists,
        ..MANY
    },
    Command {
        name: "type",
        handling: Handling::NO_TOUCH,
        arity: 2,
        flags: READ_FAST,
        keys: Keys::one(keys::LOOK),
        summary: "Returns the type of a value.",
        arguments: &[KEY],
        run: kind,
        ..KEYSPACE
    },
    Command {
        name: "keys",
        arity: 2,
        flags: READ,
        categories: Some(&[Category::Keyspace, Category::Dangerous]),
        tips: &["request_policy:all_shards", "nondeterministic_output_order"],
        complexity: "O(n)",
        summary: "Returns all keys that match a pattern, in sorted order.",
        arguments: &[Argument::pattern("pattern")],
        run: keys,
        ..KEYSPACE
    },
    Command {
        name: "scan",
        arity: -2,
        flags: READ,
        tips: &["nondeterministic_output", "request_policy:special", "response_policy:special"],
        since: "2.8.0",
        complexity: "O(log n + keys examined) for each call",
        summary: "Iterates over all keys with a cursor, a few per call.",
        arguments: &[
            Argument::integer("cursor"),
            Argument::pattern("pattern").after("MATCH").optional(),
            Argument::integer("count").after("COUNT").optional(),
            Argument::string("type").after("TYPE").optional(),
        ],
        differs: "A cursor is valid on every node. A key that exists throughout the scan is returned once. If no \
             node knows the cursor any more, the scan starts over, and returns keys again.",
        run: scan::scan,
        ..KEYSPACE
    },
    Command {
        name: "randomkey",
        flags: READ,
        tips: &["request_policy:all_shards", "response_policy:special", "nondeterministic_output"],
        summary: "Returns a random key.",
        run: |client, _| {
            // It passes over the keys of other shards' slots.
            let has_others = |own: &Ownership| {
                own.incoming.is_some() || own.paused().is_some() || !(&own.leftovers | &own.withheld).is_empty()
            };
            let cost = if client.rules.ownership.as_ref().is_some_and(has_others) { LONG } else { 1 };
            Ok(Action::read(cost, |view| random_key(&view.database())))
        },
        ..KEYSPACE
    },
    Command {
        name: "rename",
        keys: Keys::one(keys::TAKE).then(keys::REPLACE, 2, 2),
        summary: "Renames a key, replacing any key that already has the new name.",
        run: rename,
        ..RENAME
    },
    Command {
        name: "renamenx",
        flags: REMOVE_FAST,
        keys: Keys::one(keys::TAKE).then(keys::CREATE, 2, 2),
        summary: "Renames a key, unless the new name is taken.",
        run: rename_if_free,
        ..RENAME
    },
    Command {
        name: "copy",
        arity: -3,
        flags: WRITE,
        keys: Keys::one(keys::READ).then(keys::REPLACE, 2, 2),
        since: "6.2.0",
        summary: "Copies a key's value and TTL to another key.",
        arguments: &[
            Argument::key("source"),
            Argument::key("destination").at(1),
            Argument::integer("destination-db").after("DB").optional(),
            Argument::word("replace", "REPLACE").optional(),
        ],
        reach: Reach::KeysAndDatabases(destinations_of_copy),
        run: copy,
        ..KEYSPACE
    },
    Command {
        name: "move",
        arity: 3,
        flags: REMOVE_FAST,
        keys: Keys::one(keys::READ_AND_CHANGE),
        summary: "Moves a key to another database, unless it exists there.",
        arguments: &[KEY, Argument::integer("db")],
        reach: Reach::KeysAndDatabases(|request| request.iter().skip(2).collect()),
        run: move_key,
        ..KEYSPACE
    },
    Command {
        name: "swapdb",
        arity: 3,
        flags: REMOVE_FAST,
        categories: Some(&[Category::Keyspace, Category::Dangerous]),
        since: "4.0.0",
        complexity: "O(1), plus each key while clients block, watch or track keys",
        summary: "Exchanges the keys of two databases.",
        arguments: &[Argument::integer("index1"), Argument::integer("index2")],
        reach: Reach::Databases,
        run: swap,
        ..SERVER
    },
    Command {
        name: "dbsize",
        arity: 1,
        flags: READ_FAST,
        categories: Some(&[Category::Keyspace]),
        tips: &["request_policy:all_shards", "response_policy:agg_sum"],
        summary: "Returns the number of keys in the selected database.",
        run: |_, _| Ok(Action::read(1, |view| Frame::count(view.database().len()))),
        ..SERVER
    },
    Command {
        name: "flushall",
        summary: "Deletes the keys of all databases.",
        reach: Reach::AllDatabases,
        run: |_, request| clear(&Op::ClearAll, request),
        ..CLEAR
    },
    Command {
        name: "flushdb",
        summary: "Deletes the keys of the selected database.",
        run: |_, request| clear(&Op::Clear, request),
        ..CLEAR
    },
];

fn del(_: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    // A key above the limit cannot exist, so it is skipped.
    let keys: Vec<&[u8]> = request[1..].iter().map(|key| &key[..]).filter(|key| key.len() <= KEY_BYTES_MAX).collect();
    if keys.is_empty() {
        return Ok(Action::Reply(Frame::Integer(0)));
    }
    Action::write(&Op::Delete { keys }, reply_to_write)
}

fn exists(_: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let keys = request[1..].to_vec();
    let read =
        Read::new(keys.len(), move |view| Frame::count(keys.iter().filter(|key| view.get(key).is_some()).count()));
    Ok(Action::Read(read.without_values()))
}

fn kind(_: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let key = request[1].clone();
    let read =
        Read::new(1, move |view| Frame::Simple(view.get(&key).map_or("none", |stored| stored.kind().name()).into()));
    Ok(Action::Read(read.without_values()))
}

fn keys(_: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let pattern = request[1].clone();
    Ok(Action::read(LONG, move |view| {
        let database = view.database();
        let prefix = glob::prefix(&pattern);
        let matching = database
            .prefix(&prefix)
            .map(|(key, _)| key)
            .filter(|key| glob::matches(&pattern, key) && database.owns(key));
        Frame::Array(matching.map(|key| Frame::Bulk(Bytes::copy_from_slice(key))).collect())
    }))
}

fn random_key(view: &ReadView) -> Frame {
    let rank = RandomState::new().hash_one(()) % view.len().max(1);
    let from = view.nth(rank).map_or(&b""[..], |(key, _)| key);
    // The key there may have expired, and those after it, too.
    let (key, _) = match view.range(from, None).chain(view.iter()).find(|(key, _)| view.owns(key)) {
        Some(stored) => stored,
        None => return Frame::Null,
    };
    Frame::Bulk(Bytes::copy_from_slice(key))
}

fn rename(_: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let op = Op::Copy { from: &request[1], to: &request[2], if_absent: false, remove_source: true };
    Action::write_present(&op, &request[1], Outcome::NoSource, reply_to_write)
}

fn rename_if_free(_: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let op = Op::Copy { from: &request[1], to: &request[2], if_absent: true, remove_source: true };
    Action::write_present(&op, &request[1], Outcome::NoSource, one_if_done)
}

fn copy(client: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let mut replaces = false;
    let mut space = client.database;
    let mut options = Arguments::new(&request[3..]);
    while let Some(option) = options.keyword() {
        match option.upper() {
            b"REPLACE" => replaces = true,
            b"DB" => space = database(client, options.value()?)?,
            _ => return Err(CommandError::Syntax),
        }
    }
    transfer(client, &request[1], (space, &request[2]), !replaces, false)
}

/// The argument after each `DB`.
fn destinations_of_copy(request: &[Bytes]) -> Vec<&Bytes> {
    request.windows(2).skip(3).filter(|pair| pair[0].eq_ignore_ascii_case(b"db")).map(|pair| &pair[1]).collect()
}

fn move_key(client: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    transfer(client, &request[1], (database(client, &request[2])?, &request[1]), true, true)
}

/// Copies or moves a key to a key of any database.
fn transfer(
    client: &Client,
    from: &[u8],
    (space, to): (Space, &[u8]),
    if_absent: bool,
    remove_source: bool,
) -> Result<Action, CommandError> {
    let op = match space == client.database {
        true if from == to => return Err(CommandError::other("ERR source and destination objects are the same")),
        true => Op::Copy { from, to, if_absent, remove_source },
        false => Op::CopyToSpace { from, space, to, if_absent, remove_source },
    };
    Action::write_present(&op, from, Outcome::NoSource, |outcome| match outcome {
        Outcome::NoSource => Frame::Integer(0),
        other => one_if_done(other),
    })
}

/// Reads the number of a database.
pub(crate) fn database(client: &Client, number: &[u8]) -> Result<Space, CommandError> {
    let number = i32::try_from(integer(number)?)
        .map_err(|_| CommandError::other("ERR value is out of range, value must between -2147483648 and 2147483647"))?;
    check_database(client, number)
}

fn check_database(client: &Client, number: i32) -> Result<Space, CommandError> {
    let number = u32::try_from(number).ok().filter(|number| *number < client.node.databases_count());
    number.map(Space::new).ok_or(CommandError::other("ERR DB index is out of range"))
}

fn swap(client: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let number = |argument, error| {
        let number = parse_integer(argument).and_then(|number| i32::try_from(number).ok());
        number.ok_or(CommandError::other(error))
    };
    let a = number(&request[1], "ERR invalid first DB index")?;
    let b = number(&request[2], "ERR invalid second DB index")?;
    let a = check_database(client, a)?;
    let b = check_database(client, b)?;
    if a == b { Ok(Action::Reply(Frame::OK)) } else { Action::write(&Op::SwapSpaces { a, b }, reply_to_write) }
}

/// `ASYNC` and `SYNC` make no difference: the removal never blocks clients.
fn clear(op: &Op<'_>, request: &[Bytes]) -> Result<Action, CommandError> {
    let mut options = Arguments::new(&request[1..]);
    if !options.accept("ASYNC") {
        options.accept("SYNC");
    }
    options.end()?;
    Action::write(op, reply_to_write)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::command::tests::node;
    use crate::node::options::NodeOptions;
    use crate::replication::backend::testing::TestBackend;
    use crate::shards::ownership::{Incoming, Outgoing, Phase};
    use crate::users::rules::Rules;

    /// A quick read runs while no entry is applied, so it must not pass over a million keys.
    #[test]
    fn a_random_key_is_a_long_read_while_the_shard_has_keys_of_other_slots() {
        let (own, slots) = (Ownership::founding(1, vec![1, 2]), || "9000".parse().unwrap());
        let phase = Phase::Released { not_before_ms: 0 };
        let released = Outgoing {
            to: 2,
            slots: slots(),
            bytes_per_second: None,
            attempt: 1,
            phase,
            is_sealed: false,
            announced_ms: None,
        };
        let table = [
            (
                Ownership {
                    incoming: Some(Incoming { from: 2, attempt: 1, slots: slots(), seal: None }),
                    ..own.clone()
                },
                LONG,
            ),
            (Ownership { outgoing: Some(released), ..own.clone() }, LONG),
            (Ownership { leftovers: slots(), ..own.clone() }, LONG),
            (own, 1),
        ];
        let command = COMMANDS.iter().find(|command| command.name == "randomkey").unwrap();
        let mut client = Client::new(1, node(Arc::new(TestBackend::new()), NodeOptions::default()));
        for (ownership, cost) in table {
            let mut rules = Rules::default();
            rules.ownership = Some(ownership);
            client.rules = Arc::new(rules);
            let Ok(Action::Read(read)) = (command.run)(&mut client, &["RANDOMKEY".into()]) else { panic!("no read") };
            assert_eq!(read.estimate(&client.node), cost, "{:?}", client.rules.ownership);
        }
    }
}
