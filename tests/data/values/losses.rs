//! Which facts belong to each loss that a type can declare.

use std::collections::{BTreeMap, BTreeSet};

use kv_store::journal::{Edit, StreamEdit};
use kv_store::unstable::description::{Fact, Piece, StreamPiece};

use super::description::{ROOT, is_nobody};
use super::facts::step;

/// Redis keeps the order of a hash whose names and values are at most so long.
const ORDERED_BYTES_MAX: usize = 64;
const NOBODY: &str = "consumer ";

/// What decides which facts of an original a loss covers. Names are steps of places.
#[derive(Default)]
pub(super) struct Original {
    has_long_field: bool,
    /// The idempotency keys of deleted entries.
    keys_of_deleted: BTreeSet<String>,
    /// The groups that have released an entry.
    releasing: BTreeSet<String>,
    /// The pending entries of each group.
    pending: BTreeMap<String, BTreeMap<String, Pending>>,
}

struct Pending {
    consumer: String,
    delivered_ms: u64,
    count: u64,
    is_deleted: bool,
}

/// The steps of a place that losses depend on.
struct Place<'a> {
    origin: &'a str,
    group: &'a str,
    consumer: Option<&'a str>,
    pending: Option<&'a str>,
    idempotency: Option<&'a str>,
    last: &'a str,
}

impl Place<'_> {
    fn of(place: &str) -> Place<'_> {
        let steps: Vec<&str> = place.split('\t').collect();
        let find = |start: &str| steps.iter().copied().find(|step| step.starts_with(start));
        Place {
            origin: steps[0],
            group: find("group ").unwrap_or_default(),
            consumer: find("consumer "),
            pending: find("pending "),
            idempotency: find("idempotency "),
            last: steps[steps.len() - 1],
        }
    }

    fn is_any(&self, names: &[&str]) -> bool {
        names.contains(&self.last)
    }
}

impl Original {
    pub(super) fn of(pieces: &[Piece]) -> Original {
        let mut original = Original::default();
        // A description has the entries first.
        let mut entries = BTreeSet::new();
        for piece in pieces {
            match piece {
                Piece::Edit(Edit::Fields(fields)) => {
                    original.has_long_field |=
                        fields.iter().any(|(name, value)| name.len().max(value.len()) > ORDERED_BYTES_MAX);
                }
                Piece::Edit(Edit::Stream(edit)) => match **edit {
                    StreamEdit::Added(id, _) => _ = entries.insert(id),
                    StreamEdit::Remembered(id, ..) if !entries.contains(&id) => {
                        original.keys_of_deleted.insert(format!("idempotency {id}"));
                    }
                    _ => {}
                },
                Piece::Stream(StreamPiece::Consumer { group, name, seen_ms, active_ms, pending }) => {
                    if is_nobody(name, *seen_ms, *active_ms) {
                        original.releasing.insert(step("group", group));
                    }
                    let of_group = original.pending.entry(step("group", group)).or_default();
                    for &(id, delivered_ms, count) in pending {
                        let consumer = step("consumer", name);
                        let is_deleted = !entries.contains(&id);
                        of_group.insert(format!("pending {id}"), Pending { consumer, delivered_ms, count, is_deleted });
                    }
                }
                _ => {}
            }
        }
        original
    }

    /// Whether the fact at this place is a part of `fact`, or is counted from it.
    pub(super) fn is_part_of(&self, place: &str, fact: Fact) -> bool {
        let place = Place::of(place);
        let has_released = self.releasing.contains(place.group);
        let is_of_nobody = has_released && place.consumer == Some(NOBODY);
        let is_active_time = place.is_any(&["active-time", "inactive"]) && !is_of_nobody;
        let is_counter = place.is_any(&["iids-added", "iids-duplicates"]);
        let is_tracked_count = place.is_any(&["pids-tracked", "iids-tracked"]);
        match fact {
            Fact::OrderOfLongFields => place.last == "order" && self.has_long_field,
            Fact::SeenTimes => place.is_any(&["seen-time", "idle"]) && !is_of_nobody,
            Fact::ActiveTimes => is_active_time,
            Fact::HugeDeliveryCounts => {
                place.last == "deliveries" && self.has_pending(&place, |one| i64::try_from(one.count).is_err())
            }
            Fact::OwnerOfReleased if place.origin == ROOT => is_of_nobody && place.pending.is_none(),
            Fact::OwnerOfReleased => is_of_nobody || has_released && place.is_any(&["consumers", "summary"]),
            Fact::PendingOfDeleted => self.has_pending(&place, |one| one.is_deleted),
            Fact::ReleasedOfDeleted => self.has_pending(&place, |one| one.is_deleted && one.delivered_ms == 0),
            Fact::IdempotencyKeys => {
                place.idempotency.is_some() || place.last.starts_with("idmp-") || is_counter || is_tracked_count
            }
            Fact::IdempotencyKeysOfDeleted => match place.idempotency {
                Some(key) => self.keys_of_deleted.contains(key),
                None => is_tracked_count && !self.keys_of_deleted.is_empty(),
            },
            Fact::IdempotencyCounters => is_counter,
        }
    }

    /// Whether a place is that of such a pending entry, or of a count that includes one.
    fn has_pending(&self, place: &Place<'_>, is_such: impl Fn(&Pending) -> bool) -> bool {
        let Some(of_group) = self.pending.get(place.group) else { return false };
        if let Some(entry) = place.pending {
            return of_group.get(entry).is_some_and(is_such);
        }
        let is_counted = |one: &&Pending| place.consumer.is_none_or(|consumer| consumer == one.consumer);
        place.is_any(&["pel-count", "pending", "summary"]) && of_group.values().filter(is_counted).any(is_such)
    }
}
