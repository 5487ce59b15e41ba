//! `PFADD`, `PFCOUNT` and `PFMERGE`.

use bytes::Bytes;
use kv_node_resp::Frame;
use kv_store::StoredValueRef;
use kv_store::limits::KEY_BYTES_MAX;
use kv_store::values::hyperloglog::{HyperLogLogError, HyperLogLogOp, estimate_cardinality};
use parking_lot::Mutex;
use xxhash_rust::xxh3::xxh3_64;

use crate::command::collection::KEY;
use crate::command::spec::flags::{READ, WRITE, WRITE_FAST};
use crate::command::spec::keys::{self, KeyFlags, Keys};
use crate::command::spec::{Argument, CommandError, Group};
use crate::command::table::Command;
use crate::command::{Action, Read};
use crate::node::client::Client;
use crate::replication::errors::reply_to_write;

/// Counting one HyperLogLog takes about as long as reading so many keys.
const COUNT_COST: usize = 32;

/// Values that were counted lately, with their counts. A dense one has 12 KiB.
static RECENT: [Mutex<Option<(Bytes, i64)>>; 128] = [const { Mutex::new(None) }; _];

const HYPERLOGLOG: Command = Command {
    arity: -2,
    group: Group::HyperLogLog,
    since: "2.8.9",
    complexity: "O(k log n) for k keys",
    ..Command::DEFAULT
};

pub(super) const COMMANDS: &[Command] = &[
    Command {
        name: "pfadd",
        flags: WRITE_FAST,
        keys: Keys::one(keys::INSERT),
        complexity: "O(log n + elements)",
        summary: "Adds elements to a HyperLogLog.",
        arguments: &[KEY, Argument::string("element").optional_multiple()],
        run: add,
        ..HYPERLOGLOG
    },
    Command {
        name: "pfcount",
        flags: READ,
        keys: Keys::all(KeyFlags::RW.union(KeyFlags::ACCESS)),
        summary: "Estimates the number of distinct elements in the union of HyperLogLogs.",
        arguments: &[KEY.multiple()],
        differs: "Only reads: it does not cache the count in the value, and read-only scripts may call it.",
        run: count,
        ..HYPERLOGLOG
    },
    Command {
        name: "pfmerge",
        flags: WRITE,
        keys: Keys::one(keys::INSERT.union(KeyFlags::ACCESS)).then(keys::READ, 2, -1),
        summary: "Adds the elements of other HyperLogLogs to one.",
        arguments: &[Argument::key("destkey"), Argument::key("sourcekey").at(1).optional_multiple()],
        run: merge,
        ..HYPERLOGLOG
    },
];

fn add(_: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    Action::write(&HyperLogLogOp::add(&request[2..]).on(&request[1]), reply_to_write)
}

fn count(_: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let keys = request[1..].to_vec();
    Ok(Action::Read(Read::typed(keys.len() * COUNT_COST, move |view| {
        let mut values = Vec::with_capacity(keys.len());
        for key in &keys {
            values.extend(view.string(key)?);
        }
        let count = match (&keys[..], &values[..]) {
            ([key], [stored]) => recall_or_count(key, *stored),
            _ => estimate_cardinality(&values.iter().map(|stored| stored.value).collect::<Vec<_>>()),
        };
        Ok(count.map_or_else(|error| reply_to_write(error.into()), Frame::Integer))
    })))
}

/// Redis keeps the count in the value, which would take a write here. Comparing the bytes is far
/// quicker than counting, and right in any state.
fn recall_or_count(key: &[u8], stored: StoredValueRef<'_>) -> Result<i64, HyperLogLogError> {
    let mut recent = RECENT[xxh3_64(key) as usize % RECENT.len()].lock();
    if let Some((value, count)) = &*recent
        && value == stored.value
    {
        return Ok(*count);
    }
    let count = estimate_cardinality(&[stored.value])?;
    *recent = Some((stored.value_bytes(), count));
    Ok(count)
}

fn merge(_: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    // A key above the limit is absent.
    let sources = request[2..].iter().map(|key| &key[..]).filter(|key| key.len() <= KEY_BYTES_MAX).collect();
    Action::write(&HyperLogLogOp::Merge { sources }.on(&request[1]), reply_to_write)
}
