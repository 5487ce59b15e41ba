//! The commands behind `kv-node import`.
//!
//! The cluster stores the *position* of an import: a text in the system space, which only the
//! importer understands. Each batch replaces it, on the condition that it is still the one that the
//! importer expects. So a batch can be sent again after any failure, and of two importers only one
//! goes on.

use std::convert::Infallible;

use bytes::Bytes;
use kv_node_rdb::held::release;
use kv_node_rdb::ops::{PENDING_BYTES_MAX, pending_bytes};
use kv_node_rdb::position::POSITION_KEY;
use kv_node_resp::{Code, Effect::NotWritten, Frame, Refusal};
use kv_store::journal::Edit;
use kv_store::transactions::{Compare, Failure, Relation, Target};
use kv_store::unstable::description::{Piece, Value, builds_a_key};
use kv_store::unstable::{CLOCK_HOLD_KEY, Effect, OpExt, slot_of};
use kv_store::values::CollectionOp;
use kv_store::values::stream::{GroupOp, StreamOp};
use kv_store::{Condition, Expiry, ExpiryCondition, Op, Outcome, ReadView, Space, Store, StoredValueRef, Version};

use super::admin::OWN;
use crate::command::generic::keyspace::database;
use crate::command::read::LONG;
use crate::command::spec::keys::Reach;
use crate::command::spec::{Argument, CommandError, Flags, Handling};
use crate::command::table::Command;
use crate::command::{Action, Derive, Read, catalog, check_permissions_in, integer, not_allowed};
use crate::node::client::Client;
use crate::replication::errors::reply_to_write;
use crate::shards::ownership::SlotState;

const OTHER_POSITION: Refusal = Refusal::new(Code::TryAgain, "the import is at another position", NotWritten);
const TOO_MANY_PENDING: &str = "ERR the pending entries of the batch exceed the size limit; nothing was written";
/// One step of the search for held expiry times ends after so many keys and fields, or bytes of
/// them. Values count too, as they do against the size limit of the batch that changes their expiry
/// times.
const STEP_COUNT_MAX: usize = 10_000;
const STEP_BYTES_MAX: usize = 1 << 20;
/// So few that the longest values stay within that limit.
const FIELDS_AT_ONCE: usize = 2;

pub(crate) const COMMANDS: &[Command] = &[
    Command {
        name: "kv.import",
        arity: -3,
        flags: OWN.flags.union(Flags::DENYOOM),
        handling: OWN.handling.union(Handling::MAY_WRITE).union(Handling::ROUTINE),
        complexity: "Depends on the ops",
        summary: "Applies a batch of an import, if the import is at the expected position.",
        arguments: &[
            Argument::string("expected"),
            Argument::string("next"),
            Argument::string("op").optional_multiple(),
        ],
        run: import,
        ..OWN
    },
    Command {
        name: "kv.importposition",
        arity: -1,
        handling: OWN.handling.union(Handling::MAY_WRITE).union(Handling::ROUTINE),
        summary: "Returns the position of the unfinished import. CLAIM also stops its importer.",
        arguments: &[Argument::word("claim", "CLAIM").optional()],
        run: |client, request| match &request[1..] {
            [] => Ok(Action::Read(read_position())),
            [_] if client.in_transaction_or_script => Ok(Action::Reply(not_allowed())),
            [word] if word.eq_ignore_ascii_case(b"claim") => claim(),
            _ => Err(CommandError::Syntax),
        },
        ..OWN
    },
    Command {
        name: "kv.importheld",
        handling: OWN.handling.union(Handling::ROUTINE),
        arity: 4,
        reach: Reach::AllValues,
        summary: "Returns ops that release deadlines which an import has held back, and where to go on.",
        arguments: &[Argument::integer("db"), Argument::string("from"), Argument::integer("cursor")],
        run: held,
        ..OWN
    },
];

fn read_position() -> Read {
    let mut read = Read::new(1, |view| Frame::Bulk(position(view.state()).0)).of_state();
    read.space = Space::SYSTEM;
    read
}

/// Appends a blank to the position, if there is one. Unlike a new position, that cannot lose the
/// race against a busy importer.
fn claim() -> Result<Action, CommandError> {
    let key = POSITION_KEY;
    let target = Target::VersionIn(Space::SYSTEM, Version::default());
    let conditions = vec![Compare { key, target, relation: Relation::NotEqual }];
    let then = [Op::Append { key, value: b" " }, Op::Get { key }].map(|op| op.in_space(Space::SYSTEM)).into();
    let op = Op::Transaction { conditions, then, otherwise: Vec::new(), failure: Failure::UndoWithoutMemoryLimit };
    Action::write(&op, |outcome| match outcome {
        Outcome::Transaction { mut outcomes, .. } => outcomes.pop().map_or(Frame::text(""), reply_to_write),
        refused => reply_to_write(refused),
    })
}

fn position(state: &ReadView) -> (Bytes, Version) {
    state.get_in(Space::SYSTEM, POSITION_KEY).map(|stored| (stored.value_bytes(), stored.version)).unwrap_or_default()
}

fn set_position(value: &[u8]) -> Op<'_> {
    let key = POSITION_KEY;
    let condition = Condition::Always;
    let deadline = Expiry::None;
    let op = match value {
        [] => Op::Delete { keys: vec![key, CLOCK_HOLD_KEY] },
        _ => Op::Put { key, value, condition, deadline, want_previous: false },
    };
    op.in_space(Space::SYSTEM)
}

/// The op that stops the clock until the position is empty again.
pub fn hold_clock() -> Op<'static> {
    let key = CLOCK_HOLD_KEY;
    let condition = Condition::Always;
    let deadline = Expiry::None;
    Op::Put { key, value: b"", condition, deadline, want_previous: false }.in_space(Space::SYSTEM)
}

fn import(client: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let expected = &request[1];
    let next = &request[2];
    let ops = &request[3..];
    if client.in_transaction_or_script {
        return match ops {
            [] => guard_transaction(expected.clone(), next),
            _ => Err(CommandError::other("ERR KV.IMPORT takes no ops inside a transaction")),
        };
    }
    let mut then = ops.iter().map(|op| permitted(client, op)).collect::<Result<Vec<_>, _>>()?;
    if then.iter().map(restored_bytes).sum::<usize>() > PENDING_BYTES_MAX {
        return Err(CommandError::ValueLimit(TOO_MANY_PENDING));
    }
    if next.is_empty() && then.contains(&hold_clock()) {
        return Err(CommandError::Syntax);
    }
    then.push(set_position(next));
    // Only versions can be compared in other spaces. If this node lags, the condition fails.
    let stored = client.node.backend.with_state(position);
    if stored.0 != *expected {
        return Err(OTHER_POSITION.into());
    }
    let target = Target::VersionIn(Space::SYSTEM, stored.1);
    let conditions = vec![Compare { key: POSITION_KEY, target, relation: Relation::Equal }];
    // An import that has met the memory limit must still be able to end, or to begin anew.
    let adds_nothing = then.len() == 1 || then.len() == 2 && [Op::ClearAll, hold_clock()].contains(&then[0]);
    let failure = if adds_nothing { Failure::UndoWithoutMemoryLimit } else { Failure::Undo };
    Action::write(&Op::Transaction { conditions, then, otherwise: Vec::new(), failure }, |outcome| match outcome {
        Outcome::Transaction { held: true, .. } => Frame::OK,
        Outcome::Transaction { held: false, .. } => Frame::Refused(OTHER_POSITION),
        refused => reply_to_write(refused),
    })
}

/// Within `MULTI`, another position discards the whole transaction.
fn guard_transaction(expected: Bytes, next: &[u8]) -> Result<Action, CommandError> {
    let op = set_position(next).encode()?;
    let write = move |found| match found == Frame::Bulk(expected) {
        true => Ok((vec![op.into()], Frame::OK)),
        false => Err(OTHER_POSITION.into()),
    };
    Ok(Action::Derive(Box::new(Derive { read: read_position(), write: Box::new(write) })))
}

/// Decodes an op, if the user could do the same with `RESTORE` or `FLUSHALL`.
fn permitted<'a>(client: &Client, encoded: &'a Bytes) -> Result<Op<'a>, CommandError> {
    let op = Op::decode(encoded)?;
    let may = |request: &[Bytes], database| check_permissions_in(client, catalog().resolve(request), database);
    if op == hold_clock() {
        return may(&["flushall".into()], client.database).map(|()| op);
    }
    let mut checked = Ok(());
    op.for_each_effect(&mut |effect| {
        let result = match effect {
            Effect::Key(space, ..) if space.get() >= client.node.databases_count() => {
                Err(CommandError::other("ERR DB index is out of range"))
            }
            Effect::Key(_, key, _)
                if client.node.shards.is_some() && client.rules.state_of(slot_of(key)) != SlotState::Served =>
            {
                Err(CommandError::other("ERR slots have moved during the import; nothing was written"))
            }
            Effect::Key(space, key, _) if client.has_acl() => {
                may(&["restore".into(), Bytes::copy_from_slice(key), "0".into(), Bytes::new()], space)
            }
            Effect::Key(..) => Ok(()),
            Effect::AllSpaces => may(&["flushall".into()], client.database),
            Effect::Range(..) | Effect::Swap(..) | Effect::Message => Err(CommandError::Syntax),
        };
        if checked.is_ok() {
            checked = result;
        }
    });
    if builds_a_key(&op) || op == Op::ClearAll { checked.map(|()| op) } else { Err(CommandError::Syntax) }
}

/// What an op stores for a consumer and its pending entries.
fn restored_bytes(op: &Op<'_>) -> usize {
    match op {
        Op::InSpace { op, .. } => restored_bytes(op),
        Op::Collection {
            op:
                CollectionOp::Stream {
                    op: StreamOp::Group { name, op: GroupOp::Restore { consumer, pending, .. } }, ..
                },
            ..
        } => pending_bytes(name, consumer, pending.len()),
        _ => 0,
    }
}

/// Replies with the ops, and the key and field cursor of the next step. The key is nil at the end.
fn held(client: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let space = database(client, &request[1])?;
    let from = request[2].clone();
    let mut cursor = u32::try_from(integer(&request[3])?).map_err(|_| CommandError::NotAnInteger)?;
    let read = Read::new(LONG, move |view| {
        let keys = view.state().space(space);
        let mut step = SearchPage { space, ops: Vec::new(), count: 0, bytes: 0 };
        let next = keys.range(&from, None).find_map(|(key, stored)| {
            step.search(key, stored, std::mem::take(&mut cursor)).map(|cursor| (Bytes::copy_from_slice(key), cursor))
        });
        let (key, cursor) = next.map_or((Frame::Null, 0), |(key, cursor)| (Frame::Bulk(key), cursor));
        Frame::Array(vec![Frame::Array(step.ops), key, Frame::count(cursor)])
    });
    Ok(Action::Read(read.of_state()))
}

/// A step of the search for held expiry times.
struct SearchPage {
    space: Space,
    ops: Vec<Frame>,
    count: usize,
    bytes: usize,
}

impl SearchPage {
    /// Searches a key from this field on. Returns where to go on within it, if the step is full.
    fn search(&mut self, key: &[u8], stored: StoredValueRef<'_>, mut cursor: u32) -> Option<u32> {
        loop {
            if self.count >= STEP_COUNT_MAX || self.bytes >= STEP_BYTES_MAX {
                return Some(cursor);
            }
            let mut found = |value_bytes, edit| self.release_element(key, value_bytes, edit);
            let (count, next) = Value::of(stored).scan_expiry_times(cursor, FIELDS_AT_ONCE, &mut found);
            self.count += count;
            cursor = next;
            if cursor == 0 {
                break;
            }
        }
        self.count += 1;
        if let deadline @ Some(_) = stored.deadline_ms.and_then(release) {
            self.bytes += stored.value.len();
            self.add(Op::SetDeadline { key, deadline, condition: ExpiryCondition::Always, want_value: false });
        }
        None
    }

    /// Adds the op that gives an element its true expiry time, if `edit` has a held one.
    fn release_element(&mut self, key: &[u8], value_bytes: usize, edit: Edit) {
        let Edit::FieldExpiry(name, Some(stored_ms), source) = edit else { return };
        let Some(at_ms) = release(stored_ms) else { return };
        self.bytes += value_bytes;
        let piece = Piece::Edit(Edit::FieldExpiry(name, Some(at_ms), source));
        let Ok(()) = piece.for_each_op::<Infallible>(key, Store::LEVEL_MAX, 0, &mut |op| {
            self.add(op);
            Ok(())
        });
    }

    fn add(&mut self, op: Op<'_>) {
        let encoded = op.in_space(self.space).encode().expect("stored keys and fields are within the limits");
        self.bytes += encoded.len();
        self.ops.push(Frame::Bulk(encoded.into()));
    }
}
