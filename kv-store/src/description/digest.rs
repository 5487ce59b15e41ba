//! The digest of a description. Two stores can compare it although their state hashes have
//! different secrets, and cover versions, which are positions in different logs.
//!
//! It is the sum of one term for each element and for each other fact. So it depends neither on the
//! order of a set nor on where one piece ends and the next begins. It finds faults, not forgeries.

use std::convert::Infallible;

use xxhash_rust::xxh3::xxh3_128_with_seed;

use super::value::{Value, describe};
use crate::base::ranks::End;
use crate::keyspace::journal::mutation::{Edit, ExpirySource, GroupEdit, ListEdit, StreamEdit};
use crate::storage::stream_records::Deduplication;
use crate::storage::value::StoredValueRef;
use crate::types::piece::{Extent, Piece, StreamPiece};

/// The way from the clock of one store to that of another one.
#[derive(Clone, Copy, Debug)]
pub struct Shift {
    /// The time of the first clock.
    pub now_ms: u64,
    /// How far the other clock is ahead.
    pub by_ms: i64,
}

impl Shift {
    /// Stays on a clock that shows this time.
    pub fn none(now_ms: u64) -> Shift {
        Shift { now_ms, by_ms: 0 }
    }

    /// A time on the other clock.
    pub fn time(self, at_ms: u64) -> u64 {
        at_ms.saturating_add_signed(self.by_ms)
    }

    /// Moves the times of a piece to the other clock. A TTL becomes its expiry time.
    ///
    /// # Panics
    ///
    /// For an edit that brings a whole value. Shift the pieces of that value instead.
    pub fn apply(self, piece: &mut Piece) {
        match piece {
            Piece::String { deadline_ms, .. } => *deadline_ms = deadline_ms.map(|at_ms| self.time(at_ms)),
            Piece::Stream(piece) if self.by_ms != 0 => piece.shift(self.by_ms, self.now_ms),
            Piece::Stream(_) | Piece::Json(_) => {}
            Piece::Edit(edit) => match edit {
                Edit::Expiry(at_ms, source) | Edit::FieldExpiry(_, at_ms, source) => {
                    *at_ms = at_ms.map(|at_ms| self.time(at_ms));
                    *source = ExpirySource::Fixed;
                }
                Edit::Stream(edit) => edit.shift(self.by_ms),
                Edit::Replaced(..) | Edit::Copied { .. } => panic!("the times of a whole value cannot be shifted"),
                Edit::Removed | Edit::Expired | Edit::FieldsExpired(_) | Edit::Bytes(..) | Edit::Fields(_) => {}
                Edit::Members(_) | Edit::Scores(_) | Edit::NamesRemoved(..) | Edit::RanksRemoved(_) | Edit::List(_) => {
                }
            },
        }
    }
}

/// The digest that a copy of a value has on the other clock, when the first one shows `at_ms`. The
/// copy was made with `shift`, which may have been earlier.
pub fn digest(stored: StoredValueRef<'_>, extent: Extent, shift: Shift, at_ms: u64) -> u128 {
    let mut total = term(Fact::Length, &[stored.kind() as u64, Value::of(stored).length()], []);
    let mut terms = Terms::new(shift.time(at_ms));
    let Ok(()) = describe::<Infallible>(stored, extent, &mut |mut piece| {
        shift.apply(&mut piece);
        terms.add(&piece, &mut |term| total = total.wrapping_add(term));
        Ok(())
    });
    total
}

/// What a term stands for. Shards of different releases compare digests, so the numbers stay.
#[derive(Clone, Copy)]
enum Fact {
    Length = 0,
    Expiry = 1,
    String = 2,
    Field = 3,
    FieldExpiry = 4,
    Member = 5,
    Score = 6,
    Element = 7,
    EmptyStream = 8,
    Entry = 9,
    LastId = 10,
    Group = 11,
    Consumer = 12,
    Pending = 13,
    Deduplication = 14,
    Counters = 15,
    Remembered = 16,
    Json = 17,
}

fn term<'a>(fact: Fact, numbers: &[u64], texts: impl IntoIterator<Item = &'a [u8]>) -> u128 {
    let chain = |hash: u128, part: &[u8]| xxh3_128_with_seed(part, (hash ^ hash >> 64) as u64);
    let hash = numbers.iter().fold(fact as u128, |hash, number| chain(hash, &number.to_be_bytes()));
    texts.into_iter().fold(hash, chain)
}

/// A number that may be absent, as two.
fn optional(number: Option<u64>) -> [u64; 2] {
    [number.is_some().into(), number.unwrap_or(0)]
}

/// Turns the pieces of one description, in their order, into the terms of its digest.
#[derive(Debug)]
pub struct Terms {
    now_ms: u64,
    /// The number of list elements, or of pieces of a document, so far.
    rank: u64,
    deduplication: Deduplication,
}

impl Terms {
    /// Idempotency keys that have expired at `now_ms` do not count: a store drops them at any time.
    pub fn new(now_ms: u64) -> Terms {
        Terms { now_ms, rank: 0, deduplication: Deduplication::default() }
    }

    /// Calls `visit` with the terms of the next piece.
    ///
    /// # Panics
    ///
    /// For an edit that no description has, such as a removal.
    pub fn add(&mut self, piece: &Piece, visit: &mut dyn FnMut(u128)) {
        match piece {
            Piece::String { value, deadline_ms } => visit(term(Fact::String, &optional(*deadline_ms), [&value[..]])),
            Piece::Stream(piece) => self.add_of_stream(piece, visit),
            Piece::Json(piece) => {
                visit(term(Fact::Json, &[self.rank], [piece.as_bytes()]));
                self.rank += 1;
            }
            Piece::Edit(Edit::Stream(edit)) => self.add_stream_edit(edit, visit),
            Piece::Edit(Edit::Expiry(at_ms, _)) => visit(term(Fact::Expiry, &optional(*at_ms), [])),
            Piece::Edit(Edit::Fields(fields)) => {
                fields.iter().for_each(|(name, value)| visit(term(Fact::Field, &[], [&name[..], value])));
            }
            Piece::Edit(Edit::FieldExpiry(name, at_ms, _)) => {
                visit(term(Fact::FieldExpiry, &optional(*at_ms), [&name[..]]));
            }
            Piece::Edit(Edit::Members(members)) => {
                members.iter().for_each(|member| visit(term(Fact::Member, &[], [&member[..]])));
            }
            Piece::Edit(Edit::Scores(members)) => {
                for (member, score) in members {
                    visit(term(Fact::Score, &[score.get().to_bits()], [&member[..]]));
                }
            }
            Piece::Edit(Edit::List(ListEdit::Pushed(End::Back, values))) => {
                for value in values {
                    visit(term(Fact::Element, &[self.rank], [&value[..]]));
                    self.rank += 1;
                }
            }
            Piece::Edit(other) => not_described(other),
        }
    }

    fn add_stream_edit(&mut self, edit: &StreamEdit, visit: &mut dyn FnMut(u128)) {
        match *edit {
            StreamEdit::Added(id, ref fields) => {
                let texts = fields.iter().flat_map(|(name, value)| [&name[..], value]);
                visit(term(Fact::Entry, &[id.ms, id.sequence], texts));
            }
            StreamEdit::Last { last, added_count, greatest_removed } => {
                let removed = greatest_removed.unwrap_or_default();
                visit(term(Fact::LastId, &[last.ms, last.sequence, added_count, removed.ms, removed.sequence], []));
            }
            StreamEdit::Group(ref name, GroupEdit::Position { last_delivered: id, read_count, .. }) => {
                visit(term(Fact::Group, [[id.ms, id.sequence], optional(read_count)].as_flattened(), [&name[..]]));
            }
            StreamEdit::Deduplicated(seconds, count) => {
                self.deduplication = Deduplication { seconds, count, ..self.deduplication };
                visit(term(Fact::Deduplication, &[seconds, count], []));
            }
            StreamEdit::Remembered(id, ..) if self.deduplication.has_expired(id, self.now_ms) => {}
            StreamEdit::Remembered(id, ref producer, ref message) => {
                let numbers = [id.ms, id.sequence, self.deduplication.time_of(id)];
                visit(term(Fact::Remembered, &numbers, [&producer[..], message]));
            }
            StreamEdit::Trimmed(_) | StreamEdit::Removed(_) | StreamEdit::Group(..) => not_described(edit),
        }
    }

    fn add_of_stream(&mut self, piece: &StreamPiece, visit: &mut dyn FnMut(u128)) {
        match piece {
            StreamPiece::Empty => visit(term(Fact::EmptyStream, &[], [])),
            StreamPiece::Consumer { group, name, seen_ms, active_ms, pending } => {
                let [is_active, active_ms] = optional(*active_ms);
                visit(term(Fact::Consumer, &[*seen_ms, is_active, active_ms], [&group[..], name]));
                for &(id, delivered_ms, count) in pending {
                    visit(term(Fact::Pending, &[id.ms, id.sequence, delivered_ms, count], [&group[..], name]));
                }
            }
            StreamPiece::Counters { deduplication, .. } => {
                self.deduplication = *deduplication;
                visit(term(Fact::Counters, &[deduplication.added_count, deduplication.repeated_count], []));
            }
        }
    }
}

fn not_described(edit: &dyn std::fmt::Debug) -> ! {
    panic!("the digest has no term for {edit:?}")
}
