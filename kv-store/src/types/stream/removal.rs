//! Removes entries of a stream, with or without regard to the groups that refer to them.

use super::StreamRef;
use super::op::{Trim, TrimBy};
use crate::base::stream_id::StreamId;
use crate::keyspace::editor::Editor;
use crate::keyspace::journal::mutation::{GroupEdit, StreamEdit, owned};
use crate::storage::stream_records::{self, Head};

/// What happens to an entry that a group has not acknowledged yet. See
/// [`StreamOp::Discard`](crate::values::stream::StreamOp::Discard).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum References {
    /// It is removed, and stays pending (Redis: KEEPREF).
    #[default]
    Keep,
    /// It is removed, and no longer pending (Redis: DELREF).
    Remove,
    /// It stays (Redis: ACKED).
    Respect,
}

impl References {
    pub(super) const ALL: [References; 3] = [References::Keep, References::Remove, References::Respect];
}

impl StreamRef<'_> {
    fn is_referenced(self, id: StreamId) -> bool {
        self.groups().any(|group| id > group.last_delivered || self.pending_entry(group.name, id).is_some())
    }
}

impl Editor {
    /// Returns how many were present.
    pub(super) fn remove_entries(&mut self, ids: &[StreamId]) -> u64 {
        let removed: Vec<_> =
            ids.iter().copied().filter(|id| self.remove_record(&stream_records::entry_key(*id))).collect();
        if let Some(greatest) = removed.iter().max() {
            let head = self.stream().head();
            self.set_head(Head { greatest_removed: head.greatest_removed.max(*greatest), ..head });
            self.note_stream(|| StreamEdit::Removed(removed.clone()));
        }
        removed.len() as u64
    }

    /// Returns the code of [`StreamOp::Discard`](crate::values::stream::StreamOp::Discard).
    pub(super) fn discard(&mut self, id: StreamId, group: Option<&[u8]>, references: References) -> i64 {
        if group.is_some_and(|group| !self.end_pending(group, id)) {
            return -1;
        }
        match references {
            References::Respect if self.stream().is_referenced(id) => return 2,
            References::Remove => self.remove_references(id, id, |_, _| true),
            References::Respect | References::Keep => {}
        }
        let was_present = self.remove_entries(&[id]) > 0;
        if was_present {
            self.notices = &["xdel"];
        }
        if was_present || group.is_some() { 1 } else { -1 }
    }

    /// Returns how many entries it has removed.
    pub(super) fn trim(&mut self, trim: Trim, references: References) -> u64 {
        let stream = self.stream();
        let kept = match trim.by {
            TrimBy::Length(len) => len,
            TrimBy::Id(first) => first.previous().map_or(u64::MAX, |before| stream.count_after(before)),
        };
        let count = stream.len().saturating_sub(kept).min(trim.limit);
        match references {
            _ if count == 0 => return 0,
            References::Respect => return self.trim_unreferenced(trim, count),
            References::Remove => {
                let last = stream.nth(count - 1).expect("it has so many").id;
                self.remove_references(StreamId::ZERO, last, |stream, id| stream.get(id).is_some());
            }
            References::Keep => {}
        }
        self.remove_oldest(count)
    }

    fn remove_oldest(&mut self, count: u64) -> u64 {
        if count > 0 {
            let len = self.stream().len();
            self.remove_ranks(0..count);
            self.note_stream(|| StreamEdit::Trimmed(len - count));
        }
        count
    }

    /// Removes up to `count` entries. The limit of the trim also counts those that it passes over.
    fn trim_unreferenced(&mut self, trim: Trim, count: u64) -> u64 {
        let stream = self.stream();
        let as_len = |count| usize::try_from(count).unwrap_or(usize::MAX);
        let delivered = stream.groups().map(|group| group.last_delivered).min().unwrap_or(StreamId::MAX);
        let looks_count = if let TrimBy::Id(_) = trim.by { count } else { trim.limit };
        let ids = stream.range(StreamId::ZERO..=delivered).map(|entry| entry.id).take(as_len(looks_count));
        let free: Vec<_> = ids.enumerate().filter(|(_, id)| !stream.is_referenced(*id)).take(as_len(count)).collect();
        let oldest_count = free.iter().enumerate().take_while(|(at, (rank, _))| at == rank).count();
        let others: Vec<_> = free[oldest_count..].iter().map(|(_, id)| *id).collect();
        self.remove_oldest(oldest_count as u64) + self.remove_entries(&others)
    }

    /// Returns whether the entry was pending.
    fn end_pending(&mut self, group: &[u8], id: StreamId) -> bool {
        let was_pending = self.remove_record(&id.key_after(stream_records::pending_prefix(group)));
        if was_pending {
            self.note_stream(|| StreamEdit::Group(owned(group), GroupEdit::Acknowledged(vec![id])));
        }
        was_pending
    }

    fn remove_references(&mut self, first: StreamId, last: StreamId, is_meant: fn(StreamRef<'_>, StreamId) -> bool) {
        let groups: Vec<_> = self.stream().groups().map(|group| group.name.to_vec()).collect();
        for group in groups {
            let stream = self.stream();
            let ids = stream.pending(&group, first..=last).map(|pending| pending.id).filter(|id| is_meant(stream, *id));
            ids.collect::<Vec<_>>().into_iter().for_each(|id| _ = self.end_pending(&group, id));
        }
    }
}
