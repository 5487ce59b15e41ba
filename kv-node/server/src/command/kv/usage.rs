//! The command behind `kv-node usage`.
//!
//! ```text
//! KV.USAGE prefix from
//!     [next key or nil, keys left, has all slots, [[key, type, bytes, has TTL]...]]
//! ```

use bytes::Bytes;
use kv_node_resp::Frame;
use kv_store::unstable::{ReadViewExt, Slots};
use kv_store::{ReadView, end_of_prefix};

use super::admin::OWN;
use crate::command::spec::keys::Reach;
use crate::command::spec::{Argument, CommandError, Flags};
use crate::command::table::Command;
use crate::command::{Action, Read};
use crate::node::client::Client;
use crate::shards::ownership::Ownership;

/// Limits of one reply. It is made from a view, so it delays no write.
const KEYS_COUNT_MAX: usize = 2048;
const KEYS_BYTES_MAX: usize = 1 << 20;

pub(crate) const COMMANDS: &[Command] = &[Command {
    name: "kv.usage",
    arity: 3,
    flags: Flags::READONLY,
    since: "0.1.7",
    complexity: "O(log n)",
    summary: "Returns the next keys with a prefix, each with its type and the memory that it counts.",
    arguments: &[Argument::string("prefix"), Argument::string("from")],
    reach: Reach::Prefix,
    run: usage,
    ..OWN
}];

fn usage(_: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let prefix = request[1].clone();
    let from = request[2].clone().max(prefix.clone());
    Ok(Action::Read(Read::new(KEYS_COUNT_MAX, move |view| page(&view.database(), &prefix, &from)).of_state()))
}

fn page(database: &ReadView, prefix: &[u8], from: &[u8]) -> Frame {
    let end = end_of_prefix(prefix);
    let mut stored = database.stored_range(from, end.as_deref());
    let mut keys = Vec::new();
    let mut keys_bytes = 0;
    for (key, value) in stored.by_ref().take(KEYS_COUNT_MAX) {
        // The keys of a slot that is moving count for the shard that serves them.
        if !value.is_expired(database.clock_ms()) && database.owns(key) {
            keys.push(Frame::Array(vec![
                Frame::Bulk(Bytes::copy_from_slice(key)),
                Frame::text(value.kind().full_name()),
                Frame::count(database.memory_bytes_of(key, &value)),
                Frame::Integer(value.deadline_ms.is_some().into()),
            ]));
        }
        keys_bytes += key.len();
        if keys_bytes >= KEYS_BYTES_MAX {
            break;
        }
    }

    let left_count = stored.len();
    let next = stored.next().map_or(Frame::Null, |(key, _)| Frame::Bulk(Bytes::copy_from_slice(key)));
    let has_all_slots = Ownership::of(database).is_none_or(|own| own.slots == Slots::all());
    Frame::Array(vec![next, Frame::count(left_count), Frame::Integer(has_all_slots.into()), Frame::Array(keys)])
}
