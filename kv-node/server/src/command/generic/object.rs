//! `OBJECT` and `MEMORY`: how values are stored, and what they take.

use std::sync::Arc;

use bytes::Bytes;
use kv_node_resp::Frame;
use kv_repl::Role;
use kv_store::memory::{EvictionPolicy, KEY_OVERHEAD_BYTES};
use kv_store::unstable::ReadViewExt;
use kv_store::unstable::description::Value;
use kv_store::{Space, StoredValueRef};

use crate::command::args::Arguments;
use crate::command::spec::flags::{ANY_TIME, READ};
use crate::command::spec::keys::{self, Keys};
use crate::command::spec::{Argument, CommandError, Group, Handling, Resuming};
use crate::command::string::KEY;
use crate::command::table::{Command, help};
use crate::command::{Action, Libraries, Read};
use crate::monitor::status::memory::MemoryUsage;
use crate::node::client::Client;

const OBJECT: Command = Command { since: "2.2.3", complexity: "O(log n)", ..Command::DEFAULT };
const OF_KEY: Command = Command {
    handling: Handling::NO_TOUCH,
    arity: 3,
    flags: READ,
    keys: Keys::at(keys::LOOK, 2),
    tips: &["nondeterministic_output"],
    arguments: &[KEY],
    ..OBJECT
};
const MEMORY: Command = Command { group: Group::Server, since: "4.0.0", ..Command::DEFAULT };
const OF_NODE: Command = Command {
    arity: 2,
    tips: &["nondeterministic_output", "request_policy:all_shards", "response_policy:special"],
    ..MEMORY
};

pub(crate) const COMMANDS: &[Command] = &[
    Command {
        name: "object",
        arity: -2,
        summary: "Inspects how a value is stored.",
        subcommands: &[
            Command {
                name: "object|encoding",
                summary: "Returns the encoding that Redis would use for the value.",
                differs: "The encoding of a string depends only on its value. In Redis it also depends on the command \
                     that wrote it. A collection is a `listpack` or `intset` until it exceeds 128 elements or 2 KiB. \
                     A hash may have 512 fields if no name or value exceeds 64 bytes, and a set 512 integers.",
                run: |_, request| look(request, |stored| Frame::text(encoding(stored))),
                ..OF_KEY
            },
            Command {
                name: "object|refcount",
                summary: "Returns 1: values are never shared.",
                differs: "Always 1. Redis shares small integers.",
                run: |_, request| look(request, |_| Frame::Integer(1)),
                ..OF_KEY
            },
            Command {
                name: "object|idletime",
                summary: "Not supported: key access times are not tracked.",
                differs: "Fails if the key exists: reads do not modify the replicas, so access times are not tracked.",
                run: |_, request| look(request, |_| Frame::error("ERR idle times are not tracked by this server")),
                ..OF_KEY
            },
            Command {
                name: "object|freq",
                since: "4.0.0",
                summary: "Returns how often a key is used, on a logarithmic scale, under an LFU policy.",
                differs: "The leader estimates it from the uses on all nodes, and a new leader starts anew. It decays \
                     with further uses, not with time, and outlasts a deletion of the key.",
                run: frequency,
                ..OF_KEY
            },
            Command {
                name: "object|help",
                arity: 2,
                flags: ANY_TIME,
                since: "6.2.0",
                summary: "Returns this help text.",
                run: help,
                ..OBJECT
            },
        ],
        ..OBJECT
    },
    Command {
        name: "memory",
        arity: -2,
        summary: "Reports memory usage.",
        subcommands: &[
            Command {
                name: "memory|usage",
                handling: Handling::NO_TOUCH,
                arity: -3,
                flags: READ,
                keys: Keys::at(keys::LOOK, 2),
                complexity: "O(log n)",
                summary: "Returns the size of a key and its value, in bytes.",
                arguments: &[KEY, Argument::integer("count").after("SAMPLES").optional()],
                differs: "Returns the bytes that count toward `maxmemory`: key, value and 64 bytes of overhead.",
                run: usage,
                ..MEMORY
            },
            Command {
                name: "memory|stats",
                resuming: Some(Resuming::Alone),
                summary: "Returns the memory usage of this node and of its data.",
                differs: "The allocated memory is what `maxmemory` counts, and the rest of the resident memory is \
                     shown as fragmentation. Fields about hash tables, replication, the AOF and the start of the \
                     process are 0.",
                run: stats,
                ..OF_NODE
            },
            Command {
                name: "memory|malloc-stats",
                summary: "Says that the allocator has no statistics, as Redis does without jemalloc.",
                run: |_, _| {
                    Ok(Action::Reply(Frame::verbatim("Stats not supported for the current allocator".to_owned())))
                },
                ..OF_NODE
            },
            Command {
                name: "memory|purge",
                tips: &["request_policy:all_shards", "response_policy:all_succeeded"],
                summary: "Does nothing: a node returns free memory to the system by itself.",
                run: |_, _| Ok(Action::Reply(Frame::OK)),
                ..OF_NODE
            },
            Command {
                name: "memory|doctor",
                resuming: Some(Resuming::Alone),
                summary: "Reports whether the data is close to the memory limit.",
                run: doctor,
                ..OF_NODE
            },
            Command {
                name: "memory|help",
                arity: 2,
                flags: ANY_TIME,
                summary: "Returns this help text.",
                run: help,
                ..MEMORY
            },
        ],
        ..MEMORY
    },
];

const NO_FREQUENCY: &str = "ERR An LFU maxmemory policy is not selected, access frequency not tracked. Please note \
                            that when switching between policies at runtime LRU and LFU data will take some time to \
                            adjust.";

const NOT_THE_LEADER: &str =
    "ERR only the leader knows access frequencies, and this read-only script runs on a follower";

fn frequency(client: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    if !client.node.eviction.counts_uses(client.database) {
        return look(request, |_| Frame::error(NO_FREQUENCY));
    }

    let database = client.database;
    if client.node.backend.role() != Role::Leader {
        // The leader handles the request anew, so this reply is only for a job that stays here.
        return Ok(Action::derive(database, |_| Ok((Vec::new(), Frame::error(NOT_THE_LEADER)))));
    }

    let eviction = Arc::clone(&client.node.eviction);
    let key = request[2].clone();
    let read = Read::new(1, move |view| {
        view.get(&key).map_or(Frame::Null, |_| Frame::Integer(eviction.frequency(database, &key).into()))
    });
    Ok(Action::Read(read.of_elements()))
}

/// Replies with a fact about the pair of a key, or with null if there is none.
fn look(request: &[Bytes], fact: fn(StoredValueRef<'_>) -> Frame) -> Result<Action, CommandError> {
    let key = request[2].clone();
    Ok(Action::Read(Read::new(1, move |view| view.get(&key).map_or(Frame::Null, fact)).of_elements()))
}

fn encoding(stored: StoredValueRef<'_>) -> &'static str {
    Value::of(stored).encoding(stored.is_packed())
}

fn usage(_: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    // The option says how many elements to look at, but the exact size is known.
    let mut options = Arguments::new(&request[3..]);
    while let Some(option) = options.keyword() {
        if option.upper() != b"SAMPLES" || options.integer()? < 0 {
            return Err(CommandError::Syntax);
        }
    }
    let key_bytes = request[2].len() as u64;
    let key = request[2].clone();
    let size = move |stored: StoredValueRef<'_>| Frame::count(key_bytes + stored.size_bytes() + KEY_OVERHEAD_BYTES);
    Ok(Action::Read(Read::new(1, move |view| view.get(&key).map_or(Frame::Null, size)).of_elements()))
}

/// Fields of `MEMORY STATS` about what a node lacks, or does not measure. Clients that parse the
/// reply into a structure fail without them.
const ALWAYS_ZERO: [&str; 11] = [
    "startup.allocated",
    "replication.backlog",
    "clients.slaves",
    "cluster.links",
    "aof.buffer",
    "overhead.db.hashtable.lut",
    "overhead.db.hashtable.rehashing",
    "db.dict.rehashing.count",
    "allocator.muzzy",
    "allocator-fragmentation.bytes",
    "allocator-rss.bytes",
];
/// The allocator has no statistics, so all of these are `used_memory` of `INFO`.
const USED: [&str; 4] = ["total.allocated", "allocator.allocated", "allocator.active", "allocator.resident"];
const ALWAYS_ONE: [&str; 2] = ["allocator-fragmentation.ratio", "allocator-rss.ratio"];

fn stats(client: &mut Client, _: &[Bytes]) -> Result<Action, CommandError> {
    let node = Arc::clone(&client.node);
    Action::report(move || {
        let (keys_count, bytes) = node.backend.with_state(|view| (view.total_len_and_bytes().0, view.memory_bytes()));
        let libraries = node.backend.with_state(Libraries::of);
        let spaces: Vec<Space> = node.backend.with_state(|view| view.spaces().map(|(space, _)| space).collect());
        let usage = MemoryUsage::of(&node);
        let MemoryUsage { used_bytes, peak_bytes, .. } = usage;
        let percentage = |part: u64, whole: u64| {
            Frame::Double((100.0 * part.min(whole) as f64 / whole.max(1) as f64).to_string().into())
        };
        let mut fields = vec![
            ("keys.count", Frame::count(keys_count)),
            ("keys.bytes-per-key", Frame::count(bytes.checked_div(keys_count).unwrap_or(0))),
            ("dataset.bytes", Frame::count(bytes)),
            ("dataset.percentage", percentage(bytes, used_bytes)),
            ("peak.allocated", Frame::count(peak_bytes)),
            ("peak.percentage", percentage(used_bytes, peak_bytes)),
            ("overhead.total", Frame::count(used_bytes.saturating_sub(bytes))),
            ("clients.normal", Frame::count(node.buffers.bytes())),
            ("lua.caches", Frame::count(node.scripts.bytes())),
            ("functions.caches", Frame::count(libraries.bytes())),
        ];
        fields.extend(USED.map(|name| (name, Frame::count(used_bytes))));
        fields.extend(ALWAYS_ONE.map(|name| (name, Frame::Double("1".into()))));
        let ratio = Frame::Double(usage.resident_ratio().to_string().into());
        fields.extend(["rss-overhead.ratio", "fragmentation"].map(|name| (name, ratio.clone())));
        let uncounted = Frame::Integer(usage.uncounted_bytes());
        fields.extend(["rss-overhead.bytes", "fragmentation.bytes"].map(|name| (name, uncounted.clone())));
        fields.extend(ALWAYS_ZERO.map(|name| (name, Frame::Integer(0))));
        let databases = spaces.into_iter().filter(|space| *space != Space::SYSTEM).map(|space| {
            let tables =
                ["overhead.hashtable.main", "overhead.hashtable.expires"].map(|name| (name, Frame::Integer(0)));
            (Frame::text(format!("db.{}", space.get())), Frame::map(tables))
        });
        Ok(Frame::Map(fields.into_iter().map(|(name, value)| (Frame::text(name), value)).chain(databases).collect()))
    })
}

fn doctor(client: &mut Client, _: &[Bytes]) -> Result<Action, CommandError> {
    let node = Arc::clone(&client.node);
    Action::report(move || {
        let policy = node.eviction.policy();
        let (bytes, limit_bytes) = node.backend.with_state(|view| (view.memory_bytes(), view.memory_limit_bytes()));
        Ok(Frame::verbatim(match limit_bytes {
            None => format!("The data uses {bytes} bytes, and there is no limit."),
            Some(limit_bytes) if policy != EvictionPolicy::NoEviction => {
                format!("The data uses {bytes} bytes. Above {limit_bytes}, keys are evicted by {}.", policy.name())
            }
            Some(limit_bytes) if bytes > limit_bytes / 10 * 9 => format!(
                "The data uses {bytes} bytes, and the limit is {limit_bytes}: writes are being refused, or soon will \
                 be. Delete keys, or raise maxmemory."
            ),
            Some(limit_bytes) => format!("The data uses {bytes} bytes, well below the limit of {limit_bytes}."),
        }))
    })
}
