//! The commands of Redis for each [`Edit`] of a key.

use bytes::Bytes;
use kv_node_rdb::write::{Dialect, payload};
use kv_store::{Edit, End, GroupEdit, IdempotencyKey, Kind, ListEdit, Space, StoredValue, StreamEdit, StreamId};

use crate::node::export::BACKLOG_BYTES_MAX;
use crate::node::export::commands::{Commands, text};
use crate::node::export::translator::TranslationError;

/// Adds commands on one key.
pub(super) struct KeyCommands<'a> {
    pub(super) out: &'a mut Commands,
    pub(super) space: Space,
    pub(super) key: &'a [u8],
}

impl KeyCommands<'_> {
    pub(super) fn add_edit(&mut self, edit: &Edit, dialect: Dialect) -> Result<(), TranslationError> {
        match edit {
            Edit::Replaced(stored, _) => self.replace(stored, dialect)?,
            Edit::Removed | Edit::Expired => self.add("DEL", &[]),
            Edit::Copied { space: Space::SYSTEM, .. } => return Err(TranslationError::NoEquivalent),
            Edit::Copied { space, key, removes_source } => self.copy(*space, key, *removes_source),
            Edit::Expiry(Some(at_ms), _) => self.add("PEXPIREAT", &[&time(*at_ms)]),
            Edit::Expiry(None, _) => self.add("PERSIST", &[]),
            Edit::Bytes(offset, bytes) => self.add("SETRANGE", &[&text(offset), bytes]),
            Edit::Fields(fields) => self.add_list("HSET", &[], &flat(fields)),
            Edit::FieldExpiry(name, Some(at_ms), _) => self.add("HPEXPIREAT", &[&time(*at_ms), b"FIELDS", b"1", name]),
            Edit::FieldExpiry(name, None, _) => self.add("HPERSIST", &[b"FIELDS", b"1", name]),
            Edit::Members(members) => self.add_list("SADD", &[], members),
            Edit::Scores(members) => {
                // The shortest text that reads back as the same number.
                let scored =
                    members.iter().flat_map(|(member, score)| [format!("{:?}", score.get()).into(), member.clone()]);
                self.add_list("ZADD", &[], &scored.collect::<Vec<Bytes>>());
            }
            Edit::NamesRemoved(Kind::Hash, names) | Edit::FieldsExpired(names) => self.add_list("HDEL", &[], names),
            Edit::NamesRemoved(Kind::Set, names) => self.add_list("SREM", &[], names),
            Edit::NamesRemoved(_, names) => self.add_list("ZREM", &[], names),
            Edit::RanksRemoved(ranks) => self.add("ZREMRANGEBYRANK", &[&text(ranks.start), &text(ranks.end - 1)]),
            Edit::List(edit) => self.list(edit),
            Edit::Stream(edit) => self.stream(edit, dialect),
        }
        Ok(())
    }

    pub(super) fn add(&mut self, command: &str, arguments: &[&[u8]]) {
        self.out.add_with(self.space, &[command.as_bytes(), self.key], arguments);
    }

    /// Adds nothing if the list is empty.
    fn add_list(&mut self, command: &str, arguments: &[&[u8]], list: &[impl AsRef<[u8]>]) {
        if !list.is_empty() {
            self.out.add_with(self.space, &[&[command.as_bytes(), self.key], arguments].concat(), list);
        }
    }

    fn replace(&mut self, stored: &StoredValue, dialect: Dialect) -> Result<(), TranslationError> {
        match (stored.kind, stored.deadline_ms) {
            (Kind::String, None) => self.add("SET", &[&stored.value]),
            (Kind::String, Some(at_ms)) => self.add("SET", &[&stored.value, b"PXAT", &time(at_ms)]),
            _ if stored.as_ref().size_bytes() > BACKLOG_BYTES_MAX as u64 => return Err(TranslationError::TooLarge),
            (_, at_ms) => self.add(
                "RESTORE",
                &[&time(at_ms.unwrap_or(0)), &payload(stored.as_ref(), dialect)?, b"REPLACE", b"ABSTTL"],
            ),
        }
        self.complete(stored.as_ref(), dialect);
        Ok(())
    }

    fn copy(&mut self, space: Space, from: &[u8], removes_source: bool) {
        if removes_source && space == self.space {
            self.out.add(space, &[b"RENAME", from, self.key]);
        } else if removes_source && from == self.key {
            self.add("DEL", &[]);
            self.out.add(space, &[b"MOVE", from, &text(self.space)]);
        } else {
            self.out.add(space, &[b"COPY", from, self.key, b"DB", &text(self.space), b"REPLACE"]);
            if removes_source {
                self.out.add(space, &[b"DEL", from]);
            }
        }
    }

    fn list(&mut self, edit: &ListEdit) {
        let by_end = |end: &End, [front, back]: [&'static str; 2]| if *end == End::Front { front } else { back };
        match edit {
            ListEdit::Pushed(end, values) => self.add_list(by_end(end, ["LPUSH", "RPUSH"]), &[], values),
            ListEdit::Popped(End::Front, count) => self.add("LTRIM", &[&text(count), b"-1"]),
            ListEdit::Popped(End::Back, count) => self.add("LTRIM", &[b"0", &text(-1 - i128::from(*count))]),
            ListEdit::Replaced(rank, value) => self.add("LSET", &[&text(rank), value]),
            ListEdit::Inserted { side, pivot, value } => {
                self.add("LINSERT", &[by_end(side, ["BEFORE", "AFTER"]).as_bytes(), pivot, value])
            }
            ListEdit::EqualRemoved(from, count, value) => {
                self.add("LREM", &[format!("{}{count}", by_end(from, ["", "-"])).as_bytes(), value])
            }
        }
    }

    fn stream(&mut self, edit: &StreamEdit, dialect: Dialect) {
        match edit {
            StreamEdit::Added(id, fields) => self.add_list("XADD", &[&text(id)], &flat(fields)),
            StreamEdit::Trimmed(len) => self.add("XTRIM", &[b"MAXLEN", &text(len)]),
            StreamEdit::Removed(ids) => self.add_list("XDEL", &[], &texts(ids)),
            StreamEdit::Last { last, added_count, greatest_removed } => {
                let removed = greatest_removed.iter().flat_map(|id| [text("MAXDELETEDID"), text(id)]);
                let arguments = [text(last), text("ENTRIESADDED"), text(added_count)].into_iter().chain(removed);
                self.add_list("XSETID", &[], &arguments.collect::<Vec<_>>());
            }
            StreamEdit::Remembered(id, producer, message) => {
                self.remember(IdempotencyKey { producer, message }, *id, dialect)
            }
            StreamEdit::Deduplicated(seconds, count) => self.configure(*seconds, *count, dialect),
            StreamEdit::Group(name, edit) => self.group(name, edit),
        }
    }

    /// As in Redis' own replication, a delivery becomes an `XCLAIM` that forces the pending entry.
    fn group(&mut self, group: &[u8], edit: &GroupEdit) {
        let mut add = |subcommand: &str, arguments: &[&[u8]]| {
            self.out.add_with(self.space, &[b"XGROUP", subcommand.as_bytes(), self.key, group], arguments);
        };
        match edit {
            GroupEdit::Position { last_delivered, read_count, is_new } => {
                let id = text(last_delivered);
                let count = read_count.map_or(text(-1), text);
                match is_new {
                    true => add("CREATE", &[&id, b"MKSTREAM", b"ENTRIESREAD", &count]),
                    false => add("SETID", &[&id, b"ENTRIESREAD", &count]),
                }
            }
            GroupEdit::Destroyed => add("DESTROY", &[]),
            GroupEdit::Consumer { name, is_new: true, .. } => add("CREATECONSUMER", &[name]),
            // No command sets the times of a consumer.
            GroupEdit::Consumer { is_new: false, .. } => {}
            GroupEdit::ConsumerRemoved(name) => add("DELCONSUMER", &[name]),
            GroupEdit::Pending { id, consumer, delivered_ms, deliveries_count } => {
                let id = text(id);
                let time = text(delivered_ms);
                let count = text(deliveries_count.min(&i64::MAX.unsigned_abs()));
                self.add(
                    "XCLAIM",
                    &[group, consumer, b"0", &id, b"TIME", &time, b"RETRYCOUNT", &count, b"FORCE", b"JUSTID"],
                );
            }
            GroupEdit::Acknowledged(ids) => self.add_list("XACK", &[group], &texts(ids)),
        }
    }
}

fn flat(fields: &[(Bytes, Bytes)]) -> Vec<&Bytes> {
    fields.iter().flat_map(|(name, value)| [name, value]).collect()
}

fn texts(ids: &[StreamId]) -> Vec<Vec<u8>> {
    ids.iter().map(text).collect()
}

/// Redis has signed times.
fn time(time_ms: u64) -> Vec<u8> {
    text(i64::try_from(time_ms).unwrap_or(i64::MAX))
}
