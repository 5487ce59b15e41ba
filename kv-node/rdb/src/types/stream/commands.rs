//! The commands that write a stream.
//!
//! No command sets the times of a consumer, or the counters of the idempotency keys and the
//! correction of their age. None makes an entry pending that was deleted.
//!
//! | receiver | idempotency keys in snapshots and payloads | as commands |
//! |---|---|---|
//! | a cluster, or `kv-node import` | yes | plain |
//! | Redis | no: they follow as commands | within a script |
//! | Valkey | no | no |
//!
//! Redis does not tell its version, and only 8.6.2 and later have both commands. The script ignores
//! their errors, so an older replica goes on. It also hides the refusal of a deleted entry.

use kv_store::journal::{GroupEdit, StreamEdit};
use kv_store::unstable::ConsumerExt;
use kv_store::unstable::description::StreamPiece;
use kv_store::values::stream::{Consumer, StreamId, StreamRef};

use crate::commands::{KeyCommands, Receiver, signed, text};
use crate::types::flat;
use crate::write::Dialect;

const CONFIGURE: &[u8] = b"redis.pcall('XCFGSET',KEYS[1],unpack(ARGV))";
const RECORD: &[u8] = b"for i=1,#ARGV,3 do redis.pcall('XIDMPRECORD',KEYS[1],unpack(ARGV,i,i+2)) end";
/// Most idempotency keys in one call of the script.
const RECORDED_COUNT_MAX: usize = 1000;

pub(crate) fn add_piece(out: &mut KeyCommands<'_>, piece: &StreamPiece) {
    match piece {
        // No command creates an empty stream alone.
        StreamPiece::Empty => {
            add_to_group(out, "CREATE", b"temporary", &[b"0", b"MKSTREAM"]);
            add_to_group(out, "DESTROY", b"temporary", &[]);
        }
        StreamPiece::Consumer { group, name, seen_ms, active_ms, pending } => {
            if !Consumer::is_nobody(name, *seen_ms) || active_ms.is_some() {
                add_to_group(out, "CREATECONSUMER", group, &[name]);
            }
            pending.iter().for_each(|one| deliver(out, group, name, *one));
        }
        StreamPiece::Counters { .. } => {}
    }
}

pub(crate) fn add_edit(out: &mut KeyCommands<'_>, edit: &StreamEdit) {
    match edit {
        // Redis has no such entries. The journal reports the whole stream after one.
        StreamEdit::Added(_, fields) if fields.is_empty() && matches!(out.receiver, Receiver::Replica(_)) => {}
        StreamEdit::Added(id, fields) => {
            let id = text(id);
            out.add("XADD", &[&id[..]].into_iter().chain(flat(fields)).collect::<Vec<_>>());
        }
        StreamEdit::Trimmed(length) => out.add("XTRIM", &[b"MAXLEN", &text(length)]),
        StreamEdit::Removed(ids) => add_with_ids(out, "XDEL", &[], ids),
        StreamEdit::Last { last, added_count, greatest_removed } => {
            let mut arguments = vec![text(last), text("ENTRIESADDED"), text(added_count)];
            arguments.extend(greatest_removed.iter().flat_map(|id| [text("MAXDELETEDID"), text(id)]));
            out.add("XSETID", &borrowed(&arguments));
        }
        StreamEdit::Remembered(id, producer, message) => remember(out, producer, message, *id),
        StreamEdit::Deduplicated(seconds, count) => configure(out, *seconds, *count),
        StreamEdit::Group(name, edit) => add_group_edit(out, name, edit),
    }
}

fn add_group_edit(out: &mut KeyCommands<'_>, group: &[u8], edit: &GroupEdit) {
    match edit {
        GroupEdit::Position { last_delivered, read_count, is_new } => {
            let id = text(last_delivered);
            let count = read_count.map_or(text(-1), text);
            if *is_new {
                add_to_group(out, "CREATE", group, &[&id, b"MKSTREAM", b"ENTRIESREAD", &count]);
            } else {
                add_to_group(out, "SETID", group, &[&id, b"ENTRIESREAD", &count]);
            }
        }
        GroupEdit::Destroyed => add_to_group(out, "DESTROY", group, &[]),
        // `XNACK` follows, and creates it.
        GroupEdit::Consumer { name, seen_ms, .. } if Consumer::is_nobody(name, *seen_ms) && can_release(out) => {}
        GroupEdit::Consumer { name, is_new: true, .. } => add_to_group(out, "CREATECONSUMER", group, &[name]),
        GroupEdit::Consumer { is_new: false, .. } => {}
        GroupEdit::ConsumerRemoved(name) => add_to_group(out, "DELCONSUMER", group, &[name]),
        GroupEdit::Pending { id, consumer, delivered_ms, deliveries_count } => {
            deliver(out, group, consumer, (*id, *delivered_ms, *deliveries_count));
        }
        GroupEdit::Acknowledged(ids) => add_with_ids(out, "XACK", &[group], ids),
    }
}

/// As in Redis' own replication, a delivery becomes an `XCLAIM` that forces the pending entry. For
/// a released entry, that adds a consumer with an empty name, so `XNACK` is used where it can be.
fn deliver(out: &mut KeyCommands<'_>, group: &[u8], consumer: &[u8], pending: (StreamId, u64, u64)) {
    let (id, delivered_ms, deliveries_count) = pending;
    let key = out.key;
    let id = text(id);
    let time = text(delivered_ms);
    let count = signed(deliveries_count);
    let claim: [&[u8]; 12] =
        [b"XCLAIM", key, group, consumer, b"0", &id, b"TIME", &time, b"RETRYCOUNT", &count, b"FORCE", b"JUSTID"];
    if Consumer::is_nobody(consumer, delivered_ms) && can_release(out) {
        let release: [&[u8]; 10] = [b"XNACK", key, group, b"FAIL", b"IDS", b"1", &id, b"RETRYCOUNT", &count, b"FORCE"];
        out.add_with_fallback(&release, &claim);
    } else {
        out.add_words(&claim);
    }
}

/// Whether the receiver has `XNACK`. A replica with the newest dialect is `kv-node import`.
fn can_release(out: &KeyCommands<'_>) -> bool {
    out.dialect() == Dialect::Redis8
}

fn configure(out: &mut KeyCommands<'_>, seconds: u64, count: u64) {
    let options: [&[u8]; 4] = [b"IDMP-DURATION", &text(seconds), b"IDMP-MAXSIZE", &text(count)];
    match out.dialect() {
        Dialect::Redis8 => out.add("XCFGSET", &options),
        Dialect::Redis => add_script(out, CONFIGURE, &options),
        Dialect::Valkey => {}
    }
}

fn remember(out: &mut KeyCommands<'_>, producer: &[u8], message: &[u8], id: StreamId) {
    let id_text = text(id);
    let arguments = [producer, message, &id_text];
    match out.receiver {
        Receiver::Replica(Dialect::Redis8) => out.add("XIDMPRECORD", &arguments),
        Receiver::Replica(Dialect::Redis) => add_script(out, RECORD, &arguments),
        Receiver::Replica(Dialect::Valkey) => {}
        Receiver::Cluster { source, now_ms } => {
            let stream = StreamRef::of(Some(source)).expect("the pieces describe it");
            if stream.deduplication().unwrap_or_default().has_expired(id, now_ms) {
                return;
            }
            match stream.get(id) {
                Some(_) => out.add("XIDMPRECORD", &arguments),
                // The command of Redis takes no key of a deleted entry.
                None => out.add("KV.XIDMPRECORD", &arguments),
            }
        }
    }
}

/// Adds the idempotency keys for a replica that cannot get them in RDB.
pub(crate) fn complete(out: &mut KeyCommands<'_>, stream: StreamRef<'_>) {
    let (Dialect::Redis, Some(settings)) = (out.dialect(), stream.deduplication()) else { return };
    configure(out, settings.seconds, settings.count);
    let mut left = stream.remembered().filter(|(_, id)| stream.get(*id).is_some()).peekable();
    while left.peek().is_some() {
        let some = left.by_ref().take(RECORDED_COUNT_MAX);
        let arguments = some.flat_map(|(once, id)| [once.producer.to_vec(), once.message.to_vec(), text(id)]);
        add_script(out, RECORD, &borrowed(&arguments.collect::<Vec<_>>()));
    }
}

fn add_to_group(out: &mut KeyCommands<'_>, subcommand: &str, group: &[u8], arguments: &[&[u8]]) {
    let start: [&[u8]; 4] = [b"XGROUP", subcommand.as_bytes(), out.key, group];
    out.add_words(&[&start[..], arguments].concat());
}

fn add_script(out: &mut KeyCommands<'_>, source: &[u8], arguments: &[&[u8]]) {
    let start: [&[u8]; 4] = [b"EVAL", source, b"1", out.key];
    out.add_words(&[&start[..], arguments].concat());
}

/// Adds nothing if there are no ids.
fn add_with_ids(out: &mut KeyCommands<'_>, name: &str, arguments: &[&[u8]], ids: &[StreamId]) {
    if !ids.is_empty() {
        let ids: Vec<Vec<u8>> = ids.iter().map(text).collect();
        out.add(name, &[arguments, &borrowed(&ids)].concat());
    }
}

fn borrowed(all: &[Vec<u8>]) -> Vec<&[u8]> {
    all.iter().map(Vec::as_slice).collect()
}
