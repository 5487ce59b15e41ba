//! Finds the pending entries that [`GroupOp::ReadOrClaim`] takes.
//!
//! The *candidates* are the first released entries and the first pending ones, by id. They are
//! taken by their time of delivery. Sorting them gives that order, and so does a walk through the
//! index by delivery, which usually ends at its first key. Both must give the same result, because
//! only some replicas may have the index.

#[cfg(doc)]
use super::GroupOp;
use super::{LOOKS_PER_CLAIM, StreamRef, VALID, end_of};
use crate::base::stream_id::StreamId;
use crate::storage::stream_records::{self, Consumer, Pending};

/// [`GroupOp::ReadOrClaim`] has so many candidates at least, because it has no cursor.
const LOOKS_MIN: u64 = 4096;
/// It has so many candidates at most, in all its streams together.
const LOOKS_MAX: u64 = 1 << 18;

struct Search<'a, 'g> {
    stream: StreamRef<'a>,
    group: &'g [u8],
    /// The id of the stream's first entry. What was trimmed may stay pending for ever.
    first: StreamId,
    /// How many released entries, and how many pending ones, are candidates.
    looks_count: usize,
    /// Most entries to find.
    count: usize,
    delivered_ms_max: u64,
}

impl<'a> StreamRef<'a> {
    /// The first `count` entries that [`GroupOp::ReadOrClaim`] takes once they are idle for long
    /// enough: released ones, and then those that were delivered longest ago. The op names
    /// `streams_count` streams.
    pub fn claimable(self, group: &[u8], count: u64, streams_count: usize) -> Vec<Pending<'a>> {
        self.claimable_until(group, count, streams_count, u64::MAX)
    }

    /// Like [`StreamRef::claimable`], without the entries that were delivered after this time.
    pub(super) fn claimable_until(
        self,
        group: &[u8],
        count: u64,
        streams_count: usize,
        delivered_ms_max: u64,
    ) -> Vec<Pending<'a>> {
        let as_len = |count: u64| usize::try_from(count).unwrap_or(usize::MAX);
        let looks_count =
            as_len(count.saturating_mul(LOOKS_PER_CLAIM).max(LOOKS_MIN)).min(as_len(LOOKS_MAX) / streams_count.max(1));
        let search =
            Search { stream: self, group, first: self.first_id(), looks_count, count: as_len(count), delivered_ms_max };
        search.walk().unwrap_or_else(|| search.sort())
    }
}

impl<'a> Search<'a, '_> {
    fn sort(&self) -> Vec<Pending<'a>> {
        let Search { stream, group, first, looks_count, .. } = *self;
        let released = stream.pending_of(group, Consumer::NOBODY.name, first..=StreamId::MAX).take(looks_count);
        let pending = stream.pending(group, first..=StreamId::MAX).take(looks_count);
        let mut all: Vec<_> = released.chain(pending.filter(|pending| !pending.consumer.is_empty())).collect();
        all.sort_by_key(|pending| pending.delivered_ms);

        let idle = all.into_iter().take_while(|pending| pending.delivered_ms <= self.delivered_ms_max);
        idle.filter(|pending| stream.get(pending.id).is_some()).take(self.count).collect()
    }

    /// `None` if there is no index, or if so many of its keys are of no use that sorting is faster.
    fn walk(&self) -> Option<Vec<Pending<'a>>> {
        /// Sorting so many candidates costs about as much as the lookups for one key.
        const CANDIDATES_PER_SKIP: usize = 8;

        let by_delivery = self.stream.0?.by_delivery()?;
        let prefix = stream_records::deliveries_prefix(self.group);
        let pending_count = self.count_pending_before(StreamId::MAX);
        let mut skips_left = pending_count.min(self.looks_count) / CANDIDATES_PER_SKIP;
        let mut found = Vec::new();
        for (key, _) in by_delivery.range(&prefix, Some(&end_of(&prefix))) {
            let id = stream_records::id_of_delivery(key).expect(VALID);
            let pending = self.stream.pending_entry(self.group, id).expect("the index has only pending entries");
            if found.len() == self.count || pending.delivered_ms > self.delivered_ms_max {
                break;
            }
            if self.stream.get(id).is_some() && self.is_candidate(pending) {
                found.push(pending);
            } else {
                skips_left = skips_left.checked_sub(1)?;
            }
        }
        Some(found)
    }

    /// Whether an entry that the stream still has is a candidate.
    fn is_candidate(&self, pending: Pending<'_>) -> bool {
        let earlier_count = if pending.consumer.is_empty() {
            let index = self.stream.0.and_then(|records| records.index()).expect("pending entries have both indexes");
            let key = |id: StreamId| id.key_after(stream_records::owned_prefix(self.group, Consumer::NOBODY.name));
            (index.rank(&key(pending.id)) - index.rank(&key(self.first))) as usize
        } else {
            self.count_pending_before(pending.id)
        };
        earlier_count < self.looks_count
    }

    /// The number of pending entries from the stream's first entry up to this id.
    fn count_pending_before(&self, id: StreamId) -> usize {
        let rank = |id: StreamId| self.stream.rank(&id.key_after(stream_records::pending_prefix(self.group)));
        (rank(id) - rank(self.first)) as usize
    }
}

#[cfg(test)]
mod tests {
    use kv_wal::Index;
    use proptest::prelude::*;

    use super::*;
    use crate::base::work;
    use crate::persist::checkpoint::{self, CheckpointMeta};
    use crate::types::stream::{Deliveries, GroupOp, NewId, StreamOp, Trim, TrimBy};
    use crate::{Op, Store};

    fn id(ms: u64) -> StreamId {
        StreamId { ms, sequence: 0 }
    }

    fn run(store: &mut Store, op: &Op<'_>) {
        let outcome = store.apply(Index::new(1), 100, &op.encode().unwrap());
        assert!(!outcome.is_failure(), "{op:?}: {outcome:?}");
    }

    /// The stream `k` has the groups `g` and `h`, and entries from 1 on.
    fn with_entries(count: u64) -> Store {
        let mut store = Store::new([7; 32]);
        store.set_level(Store::LEVEL_MAX);
        for group in [b"g", b"h"] {
            run(&mut store, &GroupOp::Create { after: None, read_count: None, creates_stream: true }.on(b"k", group));
        }
        for ms in 1..=count {
            let add = StreamOp::Add { id: NewId::At(ms), fields: vec![(b"f", b"v")], if_present: false, trim: None };
            run(&mut store, &add.on(b"k"));
        }
        store
    }

    #[test]
    fn a_take_reads_a_few_pending_entries_however_many_there_are() {
        let mut store = with_entries(300);
        let take = |count| {
            let (others, after) = (vec![], vec![None]);
            GroupOp::ReadOrClaim { idle_ms: 50, consumer: b"c", count, is_acknowledged: false, others, after }
                .on(b"k", b"g")
        };
        run(&mut store, &take(298));
        let read_count = work::read_pending(|| {
            run(&mut store, &take(1));
            run(&mut store, &GroupOp::Acknowledge { ids: vec![id(299)] }.on(b"k", b"g"));
            run(&mut store, &take(u64::MAX));
            assert_eq!(StreamRef::of(store.get(b"k")).unwrap().claimable(b"g", 1, 1)[0].id, id(1));
        });
        assert!(read_count <= 20, "{read_count}");
    }

    fn step(action: u8, ms: u64, variant: u64) -> Op<'static> {
        let group = if variant.is_multiple_of(7) { b"h" } else { b"g" };
        let consumer = [&b""[..], b"a", b"b"][variant as usize % 3];
        match action {
            0..10 => {
                let pending = (ms..ms + 12).map(|ms| (id(ms), ms * variant % 5, 1)).collect();
                GroupOp::Restore { consumer, seen_ms: 1, active_ms: None, pending }.on(b"k", group)
            }
            10..13 => GroupOp::Release { ids: vec![id(ms)], deliveries: Deliveries::Keep, force: true }.on(b"k", group),
            13..15 => GroupOp::Acknowledge { ids: vec![id(ms), id(ms + 1)] }.on(b"k", group),
            15 => GroupOp::RemoveConsumer { consumer }.on(b"k", group),
            16 => StreamOp::Trim(Trim { by: TrimBy::Id(id(ms / 8)), limit: u64::MAX }).on(b"k"),
            _ => StreamOp::Remove { ids: vec![id(ms)] }.on(b"k"),
        }
    }

    proptest! {
        #[test]
        fn the_walk_finds_what_sorting_finds(steps in proptest::collection::vec((0..18u8, 1..60u64, 0..99u64), 1..30)) {
            let mut store = with_entries(64);
            for (action, ms, variant) in steps {
                run(&mut store, &step(action, ms, variant));
                let stream = StreamRef::of(store.get(b"k")).unwrap();
                for (looks_count, count, delivered_ms_max) in [(9, 1, 9), (16, 3, 9), (24, 99, 1), (99, 99, 9)] {
                    let first = stream.first_id();
                    let search = Search { stream, group: b"g", first, looks_count, count, delivered_ms_max };
                    if let Some(found) = search.walk() {
                        assert_eq!(found, search.sort());
                    }
                }
            }

            let mut file = Vec::new();
            checkpoint::write(&store.view(), &CheckpointMeta::default(), &mut file).unwrap();
            checkpoint::read(&mut &file[..]).unwrap().0.audit_slice(b"", u64::MAX).unwrap();
            store.audit_slice(b"", u64::MAX).unwrap();
            run(&mut store, &GroupOp::Destroy.on(b"k", b"g"));
            store.audit_slice(b"", u64::MAX).unwrap();
        }
    }
}
