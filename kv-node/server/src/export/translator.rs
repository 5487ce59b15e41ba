//! Turns the [mutations](Mutation) of applied entries into commands for a Redis replica. That
//! happens outside of apply, which only queues them.
//!
//! A replica never expires anything itself. It gets a removal when the store removes what has
//! expired, which is always before the next write to it.

use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;
use kv_node_rdb::Extension;
use kv_node_rdb::commands::text;
use kv_node_rdb::write::{Dialect, LIBRARY_PREFIX};
use kv_repl::unstable::Applied;
use kv_store::journal::{Edit, Mutation};
use kv_store::{Index, ReadView, Space};
use thiserror::Error;

use crate::export::BACKLOG_BYTES_MAX;
use crate::export::commands::Commands;

/// Entries are translated until their commands have this size.
const PART_BYTES: usize = 1 << 20;

pub(crate) struct Translator {
    /// The last entry that it has translated.
    index: Index,
    dialect: Dialect,
    /// Whether the first part was taken, which has what the snapshot could not hold.
    has_begun: bool,
    /// What the snapshot and the commands so far need.
    extensions: BTreeSet<Extension>,
    /// The part of `extensions` that is new since [`Translator::take_new_extensions`].
    new_extensions: Vec<Extension>,
    waiting: VecDeque<Applied>,
    commands: Commands,
}

/// Why a replica cannot be kept up to date.
#[derive(Debug, Error)]
pub(crate) enum TranslationError {
    #[error("the commands for one write exceed {} MiB", BACKLOG_BYTES_MAX >> 20)]
    TooLarge,
    #[error("a write has no equivalent in Redis")]
    NoEquivalent,
}

impl Translator {
    /// For a replica that has loaded `view`, the state after the entry `index`. May take long.
    pub(crate) fn new(view: &ReadView, index: Index, dialect: Dialect) -> Translator {
        let mut commands = Commands::default();
        let mut extensions = BTreeSet::new();
        for (space, _) in view.spaces().filter(|(space, _)| *space != Space::SYSTEM) {
            for (key, stored) in &view.space(space) {
                commands.add_for_key((space, key), dialect, |key| key.complete(stored));
                extensions.extend(Extension::of_value(stored));
            }
        }
        let (new_extensions, waiting) = Default::default();
        Translator { index, dialect, has_begun: false, extensions, new_extensions, waiting, commands }
    }

    /// What the last part is the first to need. A replica that lacks an extension of the snapshot
    /// has refused that, so these are not among them.
    pub(crate) fn take_new_extensions(&mut self) -> Vec<Extension> {
        std::mem::take(&mut self.new_extensions)
    }

    /// Whether all entries are translated.
    pub(crate) fn is_idle(&self) -> bool {
        self.has_begun && self.waiting.is_empty()
    }

    pub(crate) fn feed(&mut self, entries: Vec<Applied>) {
        self.waiting.extend(entries);
    }

    /// The commands for some of the entries, and the last of these. May take long.
    pub(crate) fn next_part(&mut self) -> Result<(Bytes, Index), TranslationError> {
        self.has_begun = true;
        while self.commands.bytes() < PART_BYTES
            && let Some(entry) = self.waiting.pop_front()
        {
            let start = self.commands.start();
            entry.mutations.iter().try_for_each(|mutation| self.translate(mutation))?;
            self.commands.make_atomic(start);
            self.index = entry.index;
        }
        Ok((self.commands.take(), self.index))
    }

    fn translate(&mut self, mutation: &Mutation) -> Result<(), TranslationError> {
        let out = &mut self.commands;
        match *mutation {
            Mutation::Swapped(Space::SYSTEM, _) | Mutation::Swapped(_, Space::SYSTEM) => {
                return Err(TranslationError::NoEquivalent);
            }
            Mutation::Swapped(a, b) => out.add_global(&[b"SWAPDB", &text(a), &text(b)]),
            Mutation::ClearedAll => out.add_global(&[b"FLUSHALL", b"ASYNC"]),
            Mutation::Cleared(Space::SYSTEM) => out.add_global(&[b"FUNCTION", b"FLUSH"]),
            Mutation::Cleared(space) => out.add(space, &[b"FLUSHDB", b"ASYNC"]),
            Mutation::Published { ref channel, ref text, is_sharded } => {
                out.add_global(&[if is_sharded { b"SPUBLISH" } else { b"PUBLISH" }, channel, text]);
            }
            // Of the system space, only libraries are sent.
            Mutation::Key { space: Space::SYSTEM, ref key, ref edit } => match (key.strip_prefix(LIBRARY_PREFIX), edit)
            {
                (Some(_), Edit::Replaced(source, _)) => {
                    out.add_global(&[b"FUNCTION", b"LOAD", b"REPLACE", &source.value])
                }
                (Some(name), Edit::Removed) => out.add_global(&[b"FUNCTION", b"DELETE", name]),
                (Some(_), _) | (_, Edit::Copied { .. }) => return Err(TranslationError::NoEquivalent),
                (None, _) => {}
            },
            Mutation::Key { edit: Edit::Copied { space: Space::SYSTEM, .. }, .. } => {
                return Err(TranslationError::NoEquivalent);
            }
            Mutation::Key { edit: ref edit @ Edit::Replaced(..), .. } if edit.bytes() > BACKLOG_BYTES_MAX => {
                return Err(TranslationError::TooLarge);
            }
            Mutation::Key { space, ref key, ref edit } => {
                if let Some(extension) = Extension::of_edit(edit)
                    && self.extensions.insert(extension)
                {
                    self.new_extensions.push(extension);
                }
                out.add_for_key((space, key), self.dialect, |key| key.add_edit(edit));
            }
        }
        if self.commands.bytes() > BACKLOG_BYTES_MAX { Err(TranslationError::TooLarge) } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use kv_store::transactions::Failure;
    use kv_store::values::list::ListOp;
    use kv_store::values::sorted_set::{Score, ScoreCondition, SortedSetOp};
    use kv_store::values::stream::GroupOp;
    use kv_store::values::{End, ParkOp};
    use kv_store::{Condition, Expiry, Kind, Op, Store};

    use super::*;

    fn store() -> (Store, Translator) {
        let mut store = Store::new([7; 32]);
        store.set_level(Store::LEVEL_MAX);
        store.record_mutations(true);
        let translator = Translator::new(&store.view(), Index::ZERO, Dialect::Redis);
        (store, translator)
    }

    /// The words of the commands for an op.
    fn words((store, translator): &mut (Store, Translator), op: Op<'_>) -> String {
        translator.index = translator.index.next();
        store.apply(translator.index, translator.index.get(), &op.encode().expect("valid"));
        store
            .take_mutations()
            .iter()
            .for_each(|mutation| translator.translate(mutation).expect("it has an equivalent"));
        let bytes = translator.commands.take();
        String::from_utf8_lossy(&bytes)
            .lines()
            .filter(|line| !line.starts_with(['*', '$']))
            .collect::<Vec<_>>()
            .join(" ")
    }

    fn put<'a>(key: &'a [u8], deadline: Expiry) -> Op<'a> {
        Op::Put { key, value: b"code", condition: Condition::Always, deadline, want_previous: false }
    }

    #[test]
    fn of_the_system_space_only_libraries_are_sent() {
        let (store, system) = (&mut store(), |op: Op<'static>| op.in_space(Space::SYSTEM));
        assert_eq!(words(store, system(put(b"function:shop", Expiry::None))), "SELECT 0 FUNCTION LOAD REPLACE code");
        assert_eq!(words(store, system(put(b"other", Expiry::None))), "");
        assert_eq!(words(store, system(Op::DeleteRange { from: b"f", to: None })), "FUNCTION DELETE shop");
        assert!(store.1.translate(&Mutation::Swapped(Space::ZERO, Space::SYSTEM)).is_err());
    }

    #[test]
    fn an_expired_key_is_deleted_before_it_is_written_again() {
        let store = &mut store();
        // More than one entry removes.
        let keys: Vec<[u8; 1]> = (0..=200).map(|number| [number]).collect();
        let then = keys.iter().map(|key| put(key, Expiry::At(2))).chain([put(b"\xffk", Expiry::At(2))]).collect();
        words(store, Op::Transaction { conditions: vec![], then, otherwise: vec![], failure: Failure::Undo });
        let words = words(store, Op::Append { key: b"\xffk", value: b"v" });
        assert!(words.contains("DEL \u{fffd}k SETRANGE \u{fffd}k 0 v"), "{words}");
    }

    #[test]
    fn parked_elements_leave_and_return() {
        let store = &mut store();
        let pop =
            |kind| ParkOp::Pop { name: b"copy", kind, end: End::Back, count: 2, others: vec![b"k"] }.on(b"absent");
        let back = || ParkOp::Return { name: b"copy" }.on(b"k");
        let push = ListOp::Push { end: End::Back, values: vec![b"a", b"b", b"c"], if_present: false };
        let members = vec![(&b"m"[..], Score::new(0.1).expect("a number"))];
        for (op, expected) in [
            (push.on(b"k"), "SELECT 0 RPUSH k a b c"),
            (pop(Kind::List), "LTRIM k 0 -3"),
            (back(), "RPUSH k b c"),
            (pop(Kind::List), "LTRIM k 0 -3"),
            (Op::Delete { keys: vec![b"k"] }, "DEL k"),
            (SortedSetOp::Add { members, condition: ScoreCondition::default() }.on(b"k"), "ZADD k 0.1 m"),
            (back(), ""),
            (pop(Kind::SortedSet), "DEL k"),
            (back(), "ZADD k 0.1 m"),
        ] {
            assert_eq!(words(store, op), expected);
        }
    }

    #[test]
    fn the_consumers_of_a_stream_are_sent_at_once() {
        let create = || GroupOp::Create { after: None, read_count: None, creates_stream: true };
        let restore = |consumer| GroupOp::Restore { consumer, seen_ms: 0, active_ms: None, pending: Vec::new() };
        let of_group = |name: &'static [u8]| [create(), restore(b"a"), restore(b"b")].map(|op| op.on(b"k", name));
        let then = [of_group(b"g"), of_group(b"h")].concat();
        let words = words(
            &mut store(),
            Op::Transaction { conditions: vec![], then, otherwise: vec![], failure: Failure::Undo },
        );
        assert_eq!((words.matches("RESTORE").count(), words.matches("XGROUP").count()), (1, 0));
    }
}
