//! `DUMP`: writes a value in the format of Redis' snapshot files.

use bytes::Bytes;
use kv_node_rdb::write::{Dialect, payload};
use kv_node_resp::Frame;
use kv_store::StoredValueRef;

use crate::command::collection::cost_of;
use crate::command::read::Read;
use crate::command::spec::flags::READ;
use crate::command::spec::keys::Keys;
use crate::command::spec::{CommandError, Handling};
use crate::command::stream::idempotency::require_as;
use crate::command::string::KEY;
use crate::command::table::Command;
use crate::command::{Action, REDIS_VALUE_BYTES_MAX};

pub(crate) const COMMANDS: &[Command] = &[
    DUMP,
    Command {
        name: "kv.dump",
        categories: Some(&[]),
        handling: Handling::NOT_IN_SCRIPTS,
        since: "0.1.4",
        summary: "Like DUMP, with the idempotent ids of a stream. Needs Redis 8.6 to be restored then.",
        differs: "",
        run: |client, request| {
            require_as(client, "dump", request)?;
            Ok(dump(request, Dialect::Redis8))
        },
        ..DUMP
    },
];

const DUMP: Command = Command {
    name: "dump",
    arity: 2,
    flags: READ,
    keys: Keys::ONE,
    tips: &["nondeterministic_output"],
    since: "2.6.0",
    complexity: "O(log n + size of the value)",
    summary: "Serializes a value in Redis' RDB format.",
    arguments: &[KEY],
    differs: "Values are uncompressed, and use the oldest RDB version that can hold them. At most 512 MiB.",
    run: |_, request| Ok(dump(request, Dialect::Redis)),
    ..Command::DEFAULT
};

fn dump(request: &[Bytes], dialect: Dialect) -> Action {
    let key = request[1].clone();
    let read = Read::new(cost_of(&request[1..]), move |view| match view.get(&key) {
        Some(stored) => serialize(stored, dialect).map_or_else(CommandError::into_frame, Frame::Bulk),
        None => Frame::Null,
    });
    Action::Read(read.of_elements())
}

/// The payload for `RESTORE`.
pub(super) fn serialize(stored: StoredValueRef<'_>, dialect: Dialect) -> Result<Bytes, CommandError> {
    if stored.size_bytes() > REDIS_VALUE_BYTES_MAX as u64 {
        return Err(CommandError::other("ERR the value is too large to be serialized: save an RDB file instead"));
    }
    Ok(payload(stored, dialect).into())
}
