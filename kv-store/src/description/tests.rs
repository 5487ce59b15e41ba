//! Descriptions, applied to another store.

use std::collections::BTreeSet;
use std::convert::Infallible;

use bytes::Bytes;
use kv_wal::Index;

use super::*;
use crate::base::kind::Kind;
use crate::base::ranks::End;
use crate::base::score::Score;
use crate::base::stream_id::StreamId;
use crate::keyspace::journal::mutation::{Edit, ExpirySource, GroupEdit, ListEdit, StreamEdit};
use crate::op::condition::Failure;
use crate::storage::stream_records::{Deduplication, IdShift, IdempotencyKey};
use crate::types::json::{Binary, JsonChange, JsonPiece, PathRef};
use crate::types::piece::{ELEMENTS_BYTES_MAX, ELEMENTS_COUNT_MAX};
use crate::types::stream::{NewId, References, StreamOp, StreamRef};
use crate::{Op, Outcome, Store, StoredValueRef};

const KEY: &[u8] = b"key";
const NOW_MS: u64 = 900_000;

fn id(ms: u64) -> StreamId {
    StreamId { ms, sequence: 0 }
}

fn of_stream(edit: StreamEdit) -> Piece {
    Piece::Edit(Edit::Stream(Box::new(edit)))
}

fn empty_store(secret: u8) -> Store {
    let mut store = Store::new([secret; 32]);
    store.set_level(Store::LEVEL_MAX);
    store
}

fn run(store: &mut Store, at_ms: u64, op: &Op<'_>) -> Outcome {
    store.apply(Index::new(1), at_ms, &op.encode().unwrap())
}

fn apply(store: &mut Store, at_ms: u64, pieces: &[Piece]) {
    for piece in pieces {
        let mut visit = |op: Op<'_>| if run(store, at_ms, &op).is_failure() { Err(format!("{op:?}")) } else { Ok(()) };
        piece.for_each_op(KEY, Store::LEVEL_MAX, at_ms, &mut visit).unwrap();
    }
}

fn store_with(pieces: &[Piece]) -> Store {
    let mut store = empty_store(1);
    apply(&mut store, NOW_MS, pieces);
    store
}

fn pieces_of(store: &Store) -> Vec<Piece> {
    pieces_of_value(store.get(KEY).unwrap())
}

fn pieces_of_value(stored: StoredValueRef<'_>) -> Vec<Piece> {
    let mut pieces = Vec::new();
    let Ok(()) = describe::<Infallible>(stored, Extent::Whole, &mut |piece| {
        pieces.push(piece);
        Ok(())
    });
    pieces
}

/// A copy in a store with another secret, whose clock is ahead.
fn copy(source: &Store, by_ms: i64) -> Store {
    let shift = Shift { now_ms: source.clock_ms(), by_ms };
    let mut pieces = pieces_of(source);
    pieces.iter_mut().for_each(|piece| shift.apply(piece));
    let mut target = empty_store(2);
    apply(&mut target, shift.time(shift.now_ms), &pieces);
    target
}

fn digest_of(store: &Store, by_ms: i64) -> u128 {
    digest(store.get(KEY).unwrap(), Extent::Whole, Shift { now_ms: store.clock_ms(), by_ms }, store.clock_ms())
}

/// Gives each fact of a sample a number. One of them is changed.
struct Facts {
    count: u64,
    changed: Option<u64>,
}

impl Facts {
    fn number(&mut self, usual: u64) -> u64 {
        self.count += 1;
        usual + u64::from(self.changed == Some(self.count))
    }

    fn text(&mut self, usual: &str) -> Bytes {
        format!("{usual}{}", self.number(0)).into()
    }

    fn time(&mut self) -> Option<u64> {
        Some(self.number(2 * NOW_MS))
    }

    /// The description of a value that has each fact that its type knows.
    fn sample(&mut self, kind: Kind, count: usize) -> Vec<Piece> {
        let mut names = || (0..count).map(|at| self.text(&format!("{at:05}:"))).collect::<Vec<_>>();
        let mut pieces = match kind {
            Kind::String => return vec![Piece::String { value: self.text("value"), deadline_ms: self.time() }],
            Kind::Hash => {
                let fields: Vec<_> = names().into_iter().map(|name| (name, self.text("value"))).collect();
                let expiry = Edit::FieldExpiry(fields[0].0.clone(), self.time(), ExpirySource::Fixed);
                vec![Piece::Edit(Edit::Fields(fields)), Piece::Edit(expiry)]
            }
            Kind::List => vec![Piece::Edit(Edit::List(ListEdit::Pushed(End::Back, names())))],
            Kind::Set => vec![Piece::Edit(Edit::Members(names()))],
            Kind::SortedSet => {
                let scored = names().into_iter().map(|name| (name, Score::new(self.number(5) as f64).unwrap()));
                vec![Piece::Edit(Edit::Scores(scored.collect()))]
            }
            Kind::Stream => self.stream(count as u64),
            Kind::Json => self.document(count),
        };
        pieces.push(Piece::Edit(Edit::Expiry(self.time(), ExpirySource::Fixed)));
        pieces
    }

    fn document(&mut self, count: usize) -> Vec<Piece> {
        let member = |at| format!(r#""{at}:{}":[{},"{}"]"#, self.number(0), self.number(1), self.number(2));
        let text = format!("{{{}}}", (0..count).map(member).collect::<Vec<_>>().join(","));
        let value = Binary::parse(text.as_bytes()).unwrap();
        vec![Piece::Json(JsonPiece::new(PathRef::ROOT, JsonChange::set(value.as_ref())))]
    }

    fn stream(&mut self, count: u64) -> Vec<Piece> {
        let mut entry = |at| StreamEdit::Added(id(self.number(2 * at)), vec![(self.text("field"), self.text("value"))]);
        let mut pieces: Vec<Piece> = (1..=count).map(&mut entry).map(of_stream).collect();
        let last = id(self.number(NOW_MS));
        let added_count = self.number(count + 5);
        pieces.push(of_stream(StreamEdit::Last { last, added_count, greatest_removed: Some(id(self.number(1))) }));
        let deduplication = Deduplication {
            seconds: self.number(60),
            count: self.number(10),
            added_count: self.number(7),
            repeated_count: self.number(3),
            shift: Some(IdShift { last, by_ms: self.number(20) as i64 }),
        };
        let counters = Piece::Stream(StreamPiece::Counters { deduplication, last });
        let remembered =
            StreamEdit::Remembered(id(self.number(NOW_MS - 9)), self.text("producer"), self.text("message"));
        pieces.push(of_stream(StreamEdit::Deduplicated(deduplication.seconds, deduplication.count)));
        pieces.extend([counters.clone(), of_stream(remembered), counters]);
        let group = self.text("group");
        let read_count = Some(self.number(1));
        let position = GroupEdit::Position { last_delivered: id(self.number(2)), read_count, is_new: true };
        pieces.push(of_stream(StreamEdit::Group(group.clone(), position)));
        let released = vec![(id(self.number(1_000_000)), 0, self.number(1))];
        let nobody = StreamPiece::Consumer {
            group: group.clone(),
            name: Bytes::new(),
            seen_ms: 0,
            active_ms: None,
            pending: released,
        };
        let consumer = StreamPiece::Consumer {
            group,
            name: self.text("consumer"),
            seen_ms: self.number(NOW_MS),
            active_ms: Some(self.number(NOW_MS)),
            pending: (1..=count).map(|at| (id(self.number(2 * at)), self.number(NOW_MS), self.number(1))).collect(),
        };
        pieces.extend([nobody, consumer].map(Piece::Stream));
        pieces
    }
}

fn sample(kind: Kind, count: usize) -> Vec<Piece> {
    Facts { count: 0, changed: None }.sample(kind, count)
}

#[test]
fn all_kinds_are_listed_with_their_bytes_and_distinct_names() {
    assert!(Kind::ALL.into_iter().enumerate().all(|(at, kind)| kind as usize == at));
    assert_eq!(Kind::ALL.map(Kind::name).into_iter().collect::<BTreeSet<_>>().len(), Kind::ALL.len());
}

#[test]
fn a_value_is_described_by_the_pieces_that_have_built_it() {
    for kind in Kind::ALL {
        let pieces = sample(kind, 1);
        let store = store_with(&pieces);
        assert_eq!(store.get(KEY).unwrap().kind(), kind);
        assert_eq!(pieces_of(&store), pieces);
    }
}

#[test]
fn a_whole_outcome_keeps_the_elements_of_its_collections_and_counts_them() {
    for (kind, count) in Kind::ALL.into_iter().flat_map(|kind| [(kind, 3), (kind, 2 * ELEMENTS_COUNT_MAX + 1)]) {
        let mut store = store_with(&sample(kind, count));
        let then = vec![Op::Get { key: KEY }, Op::GetElements { key: b"absent" }, Op::GetElements { key: KEY }];
        let read = Op::Transaction { conditions: Vec::new(), then, otherwise: Vec::new(), failure: Failure::Undo };
        let outcome = run(&mut store, NOW_MS, &read);
        assert!(whole_outcome::size_bytes(&outcome) > store.get(KEY).unwrap().size_bytes(), "{kind:?}");

        let mut bytes = Vec::new();
        whole_outcome::encode(&outcome, &mut bytes);
        let bytes = Bytes::from(bytes);
        assert_eq!(whole_outcome::decode(&bytes.slice(..bytes.len() - 1)), None, "{kind:?}");
        let decoded = whole_outcome::decode(&bytes).unwrap();
        assert_eq!(decoded, outcome, "{kind:?}");

        let Outcome::Transaction { outcomes, .. } = decoded else { unreachable!() };
        let Outcome::Value(Some(stored)) = &outcomes[2] else { unreachable!() };
        assert_eq!(pieces_of_value(stored.as_ref()), pieces_of(&store), "{kind:?}");
    }
}

#[test]
fn a_copy_on_another_clock_has_the_digest_that_its_source_expects() {
    for (kind, count) in Kind::ALL.into_iter().flat_map(|kind| [(kind, 3), (kind, 2 * ELEMENTS_COUNT_MAX + 1)]) {
        let source = store_with(&sample(kind, count));
        assert_eq!(pieces_of(&copy(&source, 0)), pieces_of(&source), "{kind:?}");
        for by_ms in [0, 500, -500] {
            let target = copy(&source, by_ms);
            assert_eq!(digest_of(&target, 0), digest_of(&source, by_ms), "{kind:?} {by_ms}");
            assert_eq!(digest_of(&target, 0) == digest_of(&source, 0), by_ms == 0, "{kind:?} {by_ms}");
        }
    }
}

#[test]
fn changing_any_one_fact_or_dropping_any_one_piece_changes_the_digest() {
    for kind in Kind::ALL {
        let mut usual = Facts { count: 0, changed: None };
        let pieces = usual.sample(kind, 3);
        let expected = digest_of(&store_with(&pieces), 0);
        for changed in 1..=usual.count {
            let other = Facts { count: 0, changed: Some(changed) }.sample(kind, 3);
            assert_ne!(digest_of(&store_with(&other), 0), expected, "fact {changed} of {kind:?}");
        }
        let sum_without = |dropped: usize| {
            let mut total = 0u128;
            let mut terms = Terms::new(NOW_MS);
            for (_, piece) in pieces.iter().enumerate().filter(|(at, _)| *at != dropped) {
                terms.add(piece, &mut |term| total = total.wrapping_add(term));
            }
            total
        };
        let sums: Vec<u128> = (0..pieces.len()).map(sum_without).collect();
        assert!(!sums.contains(&sum_without(usize::MAX)), "{kind:?}");
    }
}

#[test]
fn only_the_order_of_a_list_changes_the_digest() {
    let digests = |edit: fn(Vec<Bytes>) -> Edit| {
        [["a", "b"], ["b", "a"]]
            .map(|names| digest_of(&store_with(&[Piece::Edit(edit(names.map(Bytes::from).into()))]), 0))
    };
    let [list, reversed] = digests(|values| Edit::List(ListEdit::Pushed(End::Back, values)));
    assert_ne!(list, reversed);
    let [set, reversed] = digests(Edit::Members);
    assert_eq!(set, reversed);
}

/// Shards of different releases compare these.
#[test]
fn digests_stay_as_they_are() {
    let sum = |store: Store| {
        let of = |extent| digest(store.get(KEY).unwrap(), extent, Shift::none(NOW_MS), NOW_MS);
        of(Extent::Whole).wrapping_add(of(Extent::Outline))
    };
    let kinds = [Kind::String, Kind::Hash, Kind::List, Kind::Set, Kind::SortedSet, Kind::Stream];
    let all = kinds.map(|kind| sum(store_with(&sample(kind, 3)))).into_iter().fold(0, u128::wrapping_add);
    assert_eq!(format!("{all:032x}"), "364212a23ec070c23a4359e6484f47f5");
}

#[test]
fn pieces_and_outlines_are_bounded() {
    for kind in Kind::ALL {
        let store = store_with(&sample(kind, 10 * ELEMENTS_COUNT_MAX));
        let size = |piece: &Piece| format!("{piece:?}").len();
        assert!(pieces_of(&store).iter().all(|piece| size(piece) < ELEMENTS_BYTES_MAX), "{kind:?}");
        let mut outline_bytes = 0;
        let Ok(()) = describe::<Infallible>(store.get(KEY).unwrap(), Extent::Outline, &mut |piece| {
            outline_bytes += size(&piece);
            Ok(())
        });
        assert!(outline_bytes < 1000, "{kind:?}");
    }
}

#[test]
fn every_op_of_a_description_may_be_imported() {
    for kind in Kind::ALL {
        for piece in sample(kind, 1) {
            let mut check = |op: Op<'_>| if builds_a_key(&op) { Ok(()) } else { Err(format!("{op:?}")) };
            assert_eq!(piece.for_each_op(KEY, Store::LEVEL_MAX, 0, &mut check), Ok(()));
        }
    }
}

#[test]
fn a_store_at_level_5_gets_no_op_that_it_does_not_know() {
    let mut store = Store::new([3; 32]);
    store.set_level(5);
    for piece in sample(Kind::Stream, 1) {
        let mut visit = |op: Op<'_>| if run(&mut store, NOW_MS, &op).is_failure() { Err(()) } else { Ok(()) };
        assert_eq!(piece.for_each_op(KEY, 5, NOW_MS, &mut visit), Ok(()), "{piece:?}");
    }
    assert_eq!(StreamRef::of(store.get(KEY)).unwrap().remembered().count(), 1);
}

#[test]
fn a_released_entry_stays_released_on_another_clock() {
    let target = copy(&store_with(&sample(Kind::Stream, 1)), 500);
    let stream = StreamRef::of(target.get(KEY)).unwrap();
    let pending = stream.pending(b"group0", StreamId::ZERO..=StreamId::MAX);
    let times: Vec<_> = pending.map(|one| (one.is_released(), one.delivered_ms)).collect();
    assert_eq!(times, [(false, NOW_MS + 500), (true, 0)]);
}

#[test]
fn the_edits_of_deliveries_and_consumers_shift_with_the_clocks_and_ids_stay() {
    let edits = |at_ms| {
        let pending =
            GroupEdit::Pending { id: id(1000), consumer: "ada".into(), delivered_ms: at_ms, deliveries_count: 2 };
        let consumer =
            GroupEdit::Consumer { name: "ada".into(), seen_ms: at_ms, active_ms: Some(at_ms), is_new: false };
        [pending, consumer].map(|edit| of_stream(StreamEdit::Group("group".into(), edit)))
    };
    let mut shifted = edits(2000);
    shifted.iter_mut().for_each(|piece| Shift { now_ms: 0, by_ms: 500 }.apply(piece));
    assert_eq!(shifted, edits(2500));
}

#[test]
fn a_renewal_that_arrives_after_its_field_has_expired_brings_the_field_back() {
    let expiry = |after_ms| Edit::FieldExpiry("worker".into(), Some(NOW_MS + after_ms), ExpirySource::Fixed);
    let fields = Edit::Fields(vec![("other".into(), "stays".into()), ("worker".into(), "alive".into())]);
    let copied = [fields, expiry(100)].map(Piece::Edit);
    let mut source = store_with(&copied);
    apply(&mut source, NOW_MS + 50, &[Piece::Edit(expiry(900))]);
    let digest_after = |late: &[Piece]| {
        let mut target = store_with(&copied);
        apply(&mut target, NOW_MS + 200, late);
        digest_of(&target, 0)
    };
    assert_ne!(digest_after(&[Piece::Edit(expiry(900))]), digest_of(&source, 0));
    assert_eq!(digest_after(&complete(vec![expiry(900)], source.get(KEY).unwrap())), digest_of(&source, 0));
}

#[test]
fn the_copy_of_a_stream_keeps_its_counters_and_remembers_its_keys_for_as_long() {
    let add = |store: &mut Store, at_ms, message: &[u8]| {
        let once = Some(IdempotencyKey { producer: b"p", message });
        let fields = vec![(&b"f"[..], &b"v"[..])];
        let references = References::Keep;
        let op = StreamOp::AddWith { id: NewId::Auto, fields, if_present: false, trim: None, references, once };
        run(store, at_ms, &op.on(KEY))
    };
    let mut source = empty_store(1);
    let first = add(&mut source, 900_000, b"first");
    add(&mut source, 900_001, b"second");
    add(&mut source, 900_002, b"second");
    for shifts_ms in [&[500_000][..], &[-500_000], &[500_000, -200_000], &[-500_000, 500_000], &[500_000, 0]] {
        let mut target = shifts_ms.iter().fold(source.fork(), |store, shift_ms| copy(&store, *shift_ms));
        let counters = StreamRef::of(target.get(KEY)).unwrap().deduplication().unwrap();
        assert_eq!((counters.added_count, counters.repeated_count), (2, 1));
        let end_ms = 1_000_000u64.saturating_add_signed(shifts_ms.iter().sum());
        assert_eq!(add(&mut target, end_ms, b"first"), first, "{shifts_ms:?}");
        assert_ne!(add(&mut target, end_ms + 1, b"first"), first, "{shifts_ms:?}");
    }
}

#[test]
fn a_second_move_is_compared_after_the_keys_of_the_first_one_have_expired() {
    let mut source = store_with(&sample(Kind::Stream, 1));
    let later = id(NOW_MS + 30_000);
    let remembered = StreamEdit::Remembered(later, "producer".into(), "later".into());
    apply(&mut source, later.ms, &[StreamEdit::Added(later, Vec::new()), remembered].map(of_stream));
    let target = copy(&source, 500);
    let shift = Shift { now_ms: source.clock_ms(), by_ms: 500 };
    let at_ms = NOW_MS + 70_000;
    assert_eq!(
        digest(source.get(KEY).unwrap(), Extent::Whole, shift, at_ms),
        digest(target.get(KEY).unwrap(), Extent::Whole, Shift::none(at_ms), shift.time(at_ms))
    );
}

#[test]
fn idempotency_keys_that_have_expired_do_not_count() {
    let pieces = sample(Kind::Stream, 1);
    let is_key = |piece: &Piece| matches!(piece, Piece::Edit(Edit::Stream(edit)) if matches!(**edit, StreamEdit::Remembered(..)));
    let without: Vec<Piece> = pieces.iter().filter(|piece| !is_key(piece)).cloned().collect();
    let are_equal_at = |now_ms| {
        let of =
            |pieces: &[Piece]| digest(store_with(pieces).get(KEY).unwrap(), Extent::Whole, Shift::none(now_ms), now_ms);
        of(&pieces) == of(&without)
    };
    assert_eq!([NOW_MS + 60_000, NOW_MS + 61_000].map(are_equal_at), [false, true]);
}
