//! A program as it could have been written against release 70b3a89b, with what that release has
//! beyond `api_18e0686.rs`. The test is that it still compiles. If it does not, change the crates,
//! and not this program.

#![allow(dead_code, reason = "it is compiled, and never run")]
#![allow(deprecated, reason = "old names may be deprecated")]

use std::io::{self, Read, Write};
use std::ops::Bound;
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use kv_repl::concurrency::{Election, Lease, Mutex};
use kv_repl::json::{TypedStore, TypedTransaction};
use kv_repl::transport::Transport;
use kv_repl::{
    Audit, AuditedSlice, BoxError, Derived, Groups, NodeId, Replica, ReplicaConfig, ReplicatedStore, StateMachine,
};
use kv_store::{
    Aggregate, BitField, BitStep, Claim, Combination, Deadline, DeadlineCondition, Decimal, Effect, End, FieldChange,
    FieldOverflow, GroupOp, HashOp, HashRef, Index, Kind, ListOp, ListRef, NewDeadline, NewId, Op, ParkOp, ReadView,
    Score, ScoreCondition, Selection, SetOp, SetOperator, SetRef, SortedRange, SortedSetOp, SortedSetRef, Space, Store,
    StreamId, StreamOp, StreamRef, Trim, TrimBy,
};

/// Implements the required methods, and the provided ones that are new.
struct Nothing;

impl StateMachine for Nothing {
    type Command = Vec<u8>;
    type Outcome = u64;
    type View = ();

    fn create(_secret: [u8; 32]) -> Nothing {
        Nothing
    }

    fn apply(&mut self, _index: Index, _stamp_ms: u64, _command: &Bytes) -> u64 {
        0
    }

    fn view(&self) {}

    fn digest(&self) -> [u8; 32] {
        [0; 32]
    }

    fn save(_view: &(), _out: &mut dyn Write) -> io::Result<()> {
        Ok(())
    }

    fn load(_input: &mut dyn Read) -> Result<Nothing, BoxError> {
        Ok(Nothing)
    }

    fn is_slow(_command: &[u8]) -> bool {
        false
    }

    fn extend_ttls(_command: &[u8], _extend: &mut dyn FnMut(u64) -> u64) -> Option<Bytes> {
        None
    }

    fn audit(&self, _from: &[u8], bytes_max: u64) -> Option<Audit> {
        Some(Box::new(move || Ok(AuditedSlice::new(bytes_max, None))))
    }
}

async fn groups(config: ReplicaConfig, transport: impl Transport, file: &Path) -> Result<Vec<u64>, BoxError> {
    let groups = Groups::open(&config, transport).await?;
    let group: Replica<Nothing> = groups.create(1, config).await?;
    group.backup_to(file).await?;
    let _: Bytes = group.call_within(NodeId::new(2), Bytes::new(), Duration::from_secs(1)).await?;
    let lock = group.lock_log(Duration::from_secs(1)).await?;
    for outcome in lock.append(Vec::new()).await {
        let (Derived::Executed(_) | Derived::Dropped | Derived::Unknown) = outcome;
    }
    groups.destroy(1, [0; 32]).await?;
    Ok(groups.list().await?)
}

async fn locks(store: &ReplicatedStore) -> Result<u64, BoxError> {
    let lease = Lease::grant(store, Duration::from_secs(1)).await?;
    lease.put(b"key", b"value").await?;
    let guard = Mutex::new(&lease, b"lock").lock().await?;
    let _: bool = store.transact(&guard.transaction().increment(b"n", 1)).await?.is_done() && guard.is_held();
    let leadership = Election::new(store, b"election").campaign(&lease, b"me").await?;
    let token = guard.token() + leadership.token();
    guard.unlock().await?;
    leadership.resign().await?;
    lease.revoke().await?;
    Ok(token)
}

async fn typed(store: &ReplicatedStore) -> Result<Vec<(String, u64)>, BoxError> {
    let (ages, key) = (TypedStore::<String, u64>::new(store, "age"), String::new());
    let (age, version) = ages.get_versioned(&key).await?.ok_or("absent")?;
    let transaction = TypedTransaction::new().if_version(&ages, &key, version).put(&ages, &key, &age);
    let _: bool = ages.transact(transaction).await?.is_done();
    let (all, mut watch) = ages.all_and_watch().await?;
    watch.next().await.ok_or("stopped")??;
    Ok(all)
}

async fn listeners(store: &ReplicatedStore) -> Result<(Store, Index), BoxError> {
    let (feed, tail) = (store.feed(), store.tail(1 << 20));
    feed.ready().await;
    let (applied, state, index) = tail.take_with_state()?;
    let _: (usize, Vec<Op<'_>>) = (feed.take().len(), applied[0].ops());
    Ok((state, index))
}

fn readers(view: &ReadView) -> Result<u64, BoxError> {
    let pair = || view.get(b"key");
    let _: Option<(&[u8], Option<u64>)> = HashRef::of(pair())?.get_with_deadline(b"field");
    let (fields, cursor) = HashRef::of(pair())?.scan(0, 10);
    let _: ((&[u8], &[u8]), u32) = (fields[0], cursor);
    let _: Vec<&[u8]> = ListRef::of(pair())?.range(0..1).rev().chain(SetRef::of(pair())?.iter()).collect();
    let _: Vec<(&[u8], Score)> = SortedSetRef::of(pair())?.range(0..1).collect();
    Ok(StreamRef::of(pair())?.len())
}

fn ops_of_hashes_lists_and_sets(key: &[u8], by: Decimal) -> Vec<Op<'_>> {
    let (end, keys) = (End::Front, || vec![key]);
    vec![
        HashOp::Set { fields: vec![(key, key)], if_absent: true }.on(key),
        HashOp::Remove { fields: keys() }.on(key),
        HashOp::Increment { field: key, by: -1 }.on(key),
        HashOp::IncrementDecimal { field: key, by }.on(key),
        HashOp::Expire { fields: keys(), deadline: Deadline::In(1), condition: DeadlineCondition::IfLater }.on(key),
        ListOp::Push { end, values: keys(), if_present: true }.on(key),
        ListOp::Pop { end, count: 1, others: keys() }.on(key),
        ListOp::Move { from: end, target: key, to: end }.on(key),
        ListOp::Replace { index: -1, value: key }.on(key),
        ListOp::Insert { side: end, pivot: key, value: key }.on(key),
        ListOp::Remove { from: end, count: 1, value: key }.on(key),
        ListOp::Trim { first: 0, last: -1 }.on(key),
        SetOp::Add { members: keys() }.on(key),
        SetOp::Remove { members: keys() }.on(key),
        SetOp::Pop { count: 1, seed: 1 }.on(key),
        SetOp::Move { target: key, member: key }.on(key),
        SetOp::Combine { operator: SetOperator::Union, sources: keys() }.on(key),
        ParkOp::Pop { name: key, kind: Kind::List, end, count: 1, others: keys() }.on(key),
        ParkOp::Return { name: key }.on(key),
    ]
}

fn ops_of_sorted_sets(key: &[u8], by: Score) -> Vec<Op<'_>> {
    let condition = ScoreCondition { adds_none: true, lowers_none: true, raises_none: true };
    let range = SortedRange::Members(Bound::Included(key), Bound::Unbounded);
    let selection = Box::new(Selection { range, is_reversed: true, offset: 0, count: 1 });
    let combination = Combination { operator: SetOperator::Union, sources: vec![(key, by)], aggregate: Aggregate::Sum };
    vec![
        SortedSetOp::Add { members: vec![(key, by)], condition }.on(key),
        SortedSetOp::Increment { member: key, by, condition }.on(key),
        SortedSetOp::Remove { members: vec![key] }.on(key),
        SortedSetOp::RemoveRange(range).on(key),
        SortedSetOp::Pop { end: End::Back, count: 1, others: vec![key] }.on(key),
        SortedSetOp::Combine(combination).on(key),
        SortedSetOp::Select { source: key, selection }.on(key),
    ]
}

fn ops_of_streams(key: &[u8]) -> Vec<Op<'_>> {
    let (id, consumer) = (StreamId { ms: 1, sequence: 1 }, key);
    let (trim, claim) = (Trim { by: TrimBy::Id(id), limit: 1 }, Claim { consumer, idle_ms: 1, ids_only: true });
    let (delivered_ms, deliveries_count) = (Some(-1), Some(1));
    let of_groups = [
        GroupOp::Create { after: Some(id), read_count: Some(1), creates_stream: true },
        GroupOp::Seek { after: Some(id), read_count: Some(1) },
        GroupOp::Destroy,
        GroupOp::AddConsumer { consumer },
        GroupOp::RemoveConsumer { consumer },
        GroupOp::Read { consumer, count: 1, is_acknowledged: true, others: vec![key], after: vec![Some(id)] },
        GroupOp::Acknowledge { ids: vec![id] },
        GroupOp::Claim { claim, ids: vec![id], delivered_ms, deliveries_count, force: true, last_delivered: id },
        GroupOp::ClaimIdle { claim, from: id, count: 1 },
        GroupOp::Restore { consumer, seen_ms: 1, active_ms: Some(1), pending: vec![(id, 1, 1)] },
    ];
    let of_streams = [
        StreamOp::Add { id: NewId::Auto, fields: vec![(key, key)], if_present: true, trim: Some(trim) },
        StreamOp::Trim(trim),
        StreamOp::Remove { ids: vec![id] },
        StreamOp::SetLast { last: id, added_count: Some(1), greatest_removed: Some(id) },
    ];
    of_streams.into_iter().chain(of_groups.map(|op| StreamOp::Group { name: key, op })).map(|op| op.on(key)).collect()
}

fn enums_with_all_variants(all: (End, SetOperator, SortedRange, Aggregate, NewId, TrimBy, BitStep, Effect)) {
    let (End::Front | End::Back) = all.0;
    let (SetOperator::Union | SetOperator::Intersection | SetOperator::Difference) = all.1;
    let (SortedRange::Indexes(_, _) | SortedRange::Scores(_, _) | SortedRange::Members(_, _)) = all.2;
    let (Aggregate::Sum | Aggregate::Min | Aggregate::Max) = all.3;
    let (NewId::Auto | NewId::At(_) | NewId::Exact(_)) = all.4;
    let (TrimBy::Length(_) | TrimBy::Id(_)) = all.5;
    let BitStep { field: BitField { offset: _, bits: _, is_signed: _ }, change, overflow } = all.6;
    let (FieldChange::None | FieldChange::Set(_) | FieldChange::Add(_)) = change;
    let (FieldOverflow::Wrap | FieldOverflow::Saturate | FieldOverflow::Fail) = overflow;
    match all.7 {
        Effect::Key(_, _, NewDeadline::None | NewDeadline::Kept | NewDeadline::Fixed | NewDeadline::Relative) => {}
        Effect::Key(_, _, NewDeadline::Copied(space, _)) | Effect::Range(space, _, _) | Effect::Swap(space, _) => {
            let _: Space = space;
        }
        Effect::AllSpaces | Effect::Message => {}
    }
}
