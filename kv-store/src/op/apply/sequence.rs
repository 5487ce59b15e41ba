//! Sequences of ops that span several entries: see [`Op::Part`].
//!
//! The parts wait as pairs of the system space. So a checkpoint, backup or archive that ends
//! between two parts has them, and the state hash covers them. They have an expiry time, because a
//! change of leader can cut their sequence short.
//!
//! ```text
//! key   := "part:"  number:u32 (big-endian)  piece:u8
//! value := a piece of the part's command
//! ```

use bytes::Bytes;

use crate::base::limits::VALUE_BYTES_MAX;
use crate::base::planted::{self, Mistake};
use crate::base::space::Space;
use crate::keyspace::applying::memory::Limits;
use crate::keyspace::applying::report::Report;
use crate::keyspace::applying::{Applying, Draft};
use crate::keyspace::journal::mutation::ExpirySource;
use crate::keyspace::store::Store;
use crate::op::Op;
use crate::op::level::OP_LEVEL_MAX;
use crate::outcome::Outcome;

const PREFIX: &[u8] = b"part:";
const PREFIX_END: &[u8] = b"part;";
/// How long parts wait. Entries that are appended together have the same time.
const KEPT_MS: u64 = 1000;

/// All parts of a sequence: see [`parts_of`](crate::unstable::StoreExt::parts_of).
#[derive(Clone, Debug)]
pub struct Parts(Vec<Bytes>);

impl Parts {
    /// Their ops, in order.
    pub fn ops(&self) -> impl Iterator<Item = Op<'_>> {
        self.0.iter().flat_map(|command| ops_of(command))
    }

    /// The size of their commands.
    pub fn bytes(&self) -> usize {
        self.0.iter().map(Bytes::len).sum()
    }
}

/// A key under the prefix may have been written by any op, so it need not be a part.
fn ops_of(command: &[u8]) -> Vec<Op<'_>> {
    match Op::decode(command).map(|op| if let Op::UnderRules { op, .. } = op { *op } else { op }) {
        Ok(Op::Part { ops, .. }) => ops,
        _ => Vec::new(),
    }
}

fn key_of(number: u32, piece: u8) -> Vec<u8> {
    [PREFIX, &number.to_be_bytes(), &[piece]].concat()
}

impl Store {
    /// The parts that `command` runs if it is applied next. `None` unless it is the last
    /// [`Op::Part`] of a sequence, and the store has all earlier ones.
    pub(crate) fn parts_of(&self, command: &[u8]) -> Option<Parts> {
        let Parts(mut parts) = self.parts_before(Op::last_part_number_of(command)?)?;
        parts.push(Bytes::copy_from_slice(command));
        Some(Parts(parts))
    }

    fn parts_before(&self, number: u32) -> Option<Parts> {
        let count = Some(number).filter(|number| self.expects_part(*number))?;
        let read = |number| {
            let pieces = (0..=u8::MAX).map_while(|piece| self.get_in(Space::SYSTEM, &key_of(number, piece)));
            pieces.map(|stored| stored.value_bytes()).reduce(|all, next| [all, next].concat().into())
        };
        let mut parts: Vec<Bytes> = (0..count).map(read).collect::<Option<_>>()?;

        // A backup can bring a part of a later level, in which an earlier release finds no ops.
        if self.own_level < OP_LEVEL_MAX {
            parts.retain(|part| Op::level_of(part) <= self.own_level);
        }
        Some(Parts(parts))
    }

    /// Removes the parts that wait. This is for a [`fork`](Store::fork) that gets the
    /// [ops](Parts::ops) of each sequence in place of its parts.
    pub(crate) fn drop_parts(&mut self) {
        let selected = self.select(Space::SYSTEM);
        let keys: Vec<Vec<u8>> = self.stored_range(PREFIX, Some(PREFIX_END)).map(|(key, _)| key.to_vec()).collect();
        keys.iter().for_each(|key| drop(self.remove(key)));
        self.select(selected);
    }

    fn expects_part(&self, number: u32) -> bool {
        let has = |number| self.get_in(Space::SYSTEM, &key_of(number, 0)).is_some();
        number.checked_sub(1).is_none_or(|before| has(before) && !has(number))
    }
}

impl Applying<'_> {
    pub(super) fn keep_part(&mut self, number: u32, command: &[u8]) -> Outcome {
        if !self.store.expects_part(number) {
            return Outcome::Invalid;
        }
        if number == 0 {
            self.store.drop_parts();
        }
        if planted::is(Mistake::PartRunsEarly) {
            ops_of(command).iter().for_each(|op| self.run_unlimited(op));
        }
        let deadline_ms = Some(self.clock_ms().saturating_add(KEPT_MS));
        self.in_space(Space::SYSTEM, |entry| {
            for (piece, bytes) in (0..).zip(command.chunks(VALUE_BYTES_MAX)) {
                let draft = Draft::new(bytes, deadline_ms);
                let report = Report::whole(&[], ExpirySource::Fixed);
                entry.muted(|entry| entry.write(&key_of(number, piece), draft, report));
            }
        });
        Outcome::NotDone
    }

    pub(super) fn run_parts(&mut self, number: u32, last: &[Op<'_>]) -> Outcome {
        let Some(earlier) = self.store.parts_before(number) else { return Outcome::Invalid };
        self.store.drop_parts();
        self.making_room(false, |entry| {
            earlier.ops().for_each(|op| entry.run_unlimited(&op));
            last.iter().for_each(|op| entry.run_unlimited(op));
            Outcome::Done
        })
    }

    fn run_unlimited(&mut self, op: &Op<'_>) {
        (self.limits, self.ranged_keys, self.scanned_keys, self.scanned_bytes) = (Limits::default(), 0, 0, 0);
        self.run(op);
    }
}
