//! A program as it could have been written against release 6d95db43, with what that release has
//! beyond `api_70b3a89b.rs`. The test is that it still compiles. If it does not, change the crates,
//! and not this program.

#![allow(dead_code, reason = "it is compiled, and never run")]
#![allow(deprecated, reason = "old names may be deprecated")]

use std::io::{self, Read, Write};
use std::net::SocketAddr;
use std::ops::{Range, RangeInclusive};
use std::time::Duration;

use bytes::Bytes;
use kv_node::testing::TestCluster;
use kv_node::{NodeOptions, embedded};
use kv_repl::concurrency::{Election, Lease, Mutex};
use kv_repl::json::{self, TypedStore, TypedTransaction};
use kv_repl::testing::{ManualClock, limit_machine_level, use_clock};
use kv_repl::{
    AppendId, BoxError, Derived, FeedCause, FeedItem, Halt, LogEnd, NodeId, Replica, ReplicaConfig, ReplicatedStore,
    Skip, StateMachine, WriteError, blocking,
};
use kv_store::collections::{
    AsElement, Attempt, Check, Codec, Collection, Delivery, ElementError, Entry, List, Queue, Reader, Runner, Step,
    StepError, Wait, kind,
};
use kv_store::{
    Backup, BitOperator, Combination, Deduplication, Deliveries, DurableStore, Edit, End, Expiry, ExpirySource,
    GroupEdit, GroupOp, HashOp, HyperLogLogError, HyperLogLogOp, IdempotencyKey, Index, Kind, ListEdit, MemoryFormula,
    Mutation, NewId, Op, Origin, Outcome, PutManyCondition, ReadView, References, Requirement, Score, Slots,
    SortedSetOp, Space, Store, StoredValue, StreamEdit, StreamId, StreamOp, StreamRef, Transaction, Trim,
};

const SECOND: Duration = Duration::from_secs(1);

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

    fn outcome_bytes(_outcome: &u64) -> u64 {
        8
    }

    fn extend_ttls_at(_command: &[u8], _stamp_ms: u64, _extend: &mut dyn FnMut(u64) -> u64) -> Option<Bytes> {
        None
    }
}

/// A store of the program's own, for the handles of collections.
struct Own(ReadView);

impl Runner for Own {
    type Output<R: Send + 'static> = Result<R, StepError>;

    fn run_step<R: Send + 'static>(&self, step: Result<Step<R>, StepError>) -> Result<R, StepError> {
        let step = step?;
        let _: (Bytes, u16) = step.command()?;
        step.result(Outcome::Done)
    }
}

impl Reader for Own {
    fn run_read<R: Send + 'static>(
        &self,
        read: impl FnOnce(&ReadView) -> Result<R, StepError> + Send + 'static,
    ) -> Result<R, StepError> {
        read(&self.0)
    }

    fn run_wait<R: Send + 'static>(&self, wait: Wait<R>) -> Result<Option<R>, StepError> {
        let Wait { key: _, timeout: _, takes: _, attempt } = wait;
        match attempt(&self.0, 0)? {
            Attempt::Ready(result) => Ok(Some(result)),
            Attempt::Run(step) => self.run_step(Ok(step)),
            Attempt::Prepare(step) => self.run_step(Ok(step)).map(|()| None),
            Attempt::Sleep(_) => Ok(None),
        }
    }
}

impl AsElement<u64> for Nothing {
    fn encode(&self, codec: Codec<u64>) -> Result<Vec<u8>, ElementError> {
        codec.encode(&0)
    }
}

fn own_store(view: ReadView) -> Result<u64, StepError> {
    let queue: Queue<Own> = Collection::new(Own(view), "jobs", kind::Queue { visibility_timeout: SECOND });
    let queue = queue.with(Codec::<u64>::new(|number| Ok(number.to_be_bytes().into()), |_| Ok(0)));
    let _: StreamId = queue.push(&Nothing)?;
    queue.len()
}

fn lists_hashes_and_sets(store: &DurableStore) -> Result<bool, BoxError> {
    let list: List<DurableStore, u64> = store.list("list").with(Codec::text());
    let _: [u64; 4] = [list.push_back(&1)?, list.push_front(&1)?, list.extend(&[1, 2])?, list.remove(&1)?];
    let _: [Option<u64>; 4] = [list.pop_front()?, list.pop_back()?, list.get(-1)?, list.move_front_to(&list)?];
    let _: [Option<u64>; 2] = [list.wait_pop_front(SECOND)?, list.wait_pop_back(SECOND)?];
    let _: (bool, (), Vec<u64>) = (list.set(0, &1)?, list.trim(0, -1)?, list.range(..)?);

    let hash = store.hash("hash").with(Codec::<String>::text());
    let _: [bool; 4] = [hash.insert("f", "v")?, hash.insert_new("f", "v")?, hash.remove("f")?, hash.contains("f")?];
    let _: ((), u64, i64) =
        (hash.insert_with_ttl("f", "v", SECOND)?, hash.extend([("f", "v")])?, hash.increment("n", 1)?);
    let _: (Option<String>, Vec<(Bytes, String)>) = (hash.get("f")?, hash.all()?);
    let _: [Check; 3] = [hash.if_value("f", "v")?, hash.if_present("f")?, hash.if_absent("f")?];

    let set = store.set("set");
    let _: [bool; 3] = [set.insert("m")?, set.remove("m")?, set.contains("m")?];
    let _: (Option<Bytes>, Vec<Bytes>, [Check; 2]) =
        (set.pop()?, set.all()?, [set.if_present("m")?, set.if_absent("m")?]);
    Ok(set.expire_in(SECOND)? && set.clear()? && set.is_empty()?)
}

fn sorted_sets_and_streams(store: &blocking::ReplicatedStore) -> Result<u64, BoxError> {
    let due = store.sorted_set("due").with(Codec::<u64>::text());
    let _: [bool; 3] = [due.insert(&1, 0.5)?, due.insert_new(&1, 0.5)?, due.remove(&1)?];
    let _: (f64, Option<f64>, Option<u64>) = (due.increment(&1, 0.5)?, due.score(&1)?, due.rank(&1)?);
    let _: [u64; 2] = [due.extend([(&1, 0.5)])?, due.remove_by_score(..0.5)?];
    let _: [Option<(u64, f64)>; 3] = [due.pop_first()?, due.pop_last()?, due.wait_pop_first(SECOND)?];
    let _: [Vec<(u64, f64)>; 2] = [due.range(..)?, due.range_by_score(0.5.., 10)?];

    let (check, step) = (due.if_score(&1, ..=0.5)?, due.plan().remove(&1)?);
    let _: Option<bool> = store.transact(&Transaction::new().only_if(&check).step(&step))?.result(0, &step)?;

    let events = store.stream("events").with(Codec::<u64>::text());
    let [id, _] = [events.add(&1)?, events.add_fields([("n", &1)])?];
    let _: (bool, u64, u64) = (events.remove(id)?, events.trim_to(1)?, events.trim_before(events.last_id()?)?);
    let entry: Entry<u64> = events.wait_after(id, SECOND)?.or(events.range(id.., 1)?.pop()).ok_or("none")?;
    let _: (StreamId, &[(Bytes, Bytes)], Option<u64>) = (entry.id, &entry.fields, entry.get("n")?);
    Ok(entry.value()?)
}

async fn worker(store: &ReplicatedStore, lease: &Lease) -> Result<bool, BoxError> {
    let jobs = store.queue("jobs", SECOND).with(json::codec::<Vec<u64>>());
    let id: StreamId = jobs.push(&vec![1]).await?;
    let job: Delivery<Vec<u64>> = jobs.take(Duration::MAX).await?.ok_or("none")?;
    let _: (bool, Vec<u64>, u64) = (job.id() == id, job.value()?, job.deliveries_count());
    let _: [bool; 3] = [jobs.renew(&job).await?, jobs.release(&job).await?, jobs.ack(&job).await?];

    let guard = Mutex::new(lease, b"lock").lock().await?;
    let leadership = Election::new(store, b"election").campaign(lease, b"me").await?;
    let (ages, ack) = (TypedStore::<String, u64>::new(store, "age"), jobs.plan().ack(&job)?);
    let _: Vec<(String, u64)> = ages.all_readable().await?.entries;
    let transaction = TypedTransaction::new().only_if(&guard.fence()).only_if(&leadership.fence()).step(&ack);
    Ok(ages.transact(transaction).await?.is_done())
}

async fn listeners(store: &ReplicatedStore) -> Result<u64, BoxError> {
    let (_, mut watch): (Option<StoredValue>, _) = store.watch_elements(b"key").await?;
    let update = watch.next().await.ok_or("stopped")??;
    let _: (Index, Vec<Edit>) = (update.index, update.edits);
    let _: Vec<(Index, FeedItem)> = store.feed().take_with_indexes();
    let _: Vec<(Index, FeedItem, FeedCause)> = store.feed().take_with_causes();
    let _: usize = store.tail_of_mutations(1 << 20).take()?.len();
    let news = store.channel("news").with(Codec::<u64>::text());
    let mut subscription = news.subscribe();
    news.publish(&1).await?;
    Ok(subscription.next().await.ok_or("stopped")??)
}

async fn replica(replica: &Replica<Nothing>) -> Result<Skip, BoxError> {
    let _: Vec<Result<(u64, Index), WriteError>> = replica.write_all_with_indexes([Vec::new()]).await;
    replica.confirm_state().await?;
    replica.serve_calls_with_prefix(b"own", |_: NodeId, request| Box::pin(async move { request }));
    let end: LogEnd = replica.log_end();
    let _: (bool, Option<u64>) = (replica.had_entry(end, Index::ZERO), replica.clock_lag_ms());
    let (earlier, outcomes): (AppendId, _) = replica.lock_log(SECOND).await?.begin_append(Vec::new());
    let _: Option<Index> = replica.lock_log_behind(earlier, SECOND).await.map(|lock| lock.index_after(&[]));
    let _: Vec<Derived<u64>> = outcomes.await;
    let halt: Halt = replica.halt().ok_or("it runs")?;
    let _: Skip = replica.plan_skip(halt.entry.index).await?;
    Ok(replica.skip_entry(halt.entry.index).await?)
}

async fn server(store: &ReplicatedStore) -> io::Result<(SocketAddr, Option<SocketAddr>)> {
    let options = embedded::Options::new("127.0.0.1:0").http("127.0.0.1:0").advertise("host:1");
    let mut options = options.password("secret").read_only().unprotected();
    let node: &mut NodeOptions = options.node_mut();
    (node.hides_cluster, node.disconnects_when_unavailable) = (true, true);
    let server: embedded::Server = embedded::serve(store, options).await?;
    let addresses = (server.address(), server.http_address());
    server.shutdown().await;
    Ok(addresses)
}

fn tests(config: &mut ReplicaConfig) -> (SocketAddr, String, ReplicatedStore) {
    (config.halts_at_fatal_entries, config.reopens_to_catch_up_from_bytes) = (true, Some(1));
    let clock = ManualClock::at(1);
    use_clock(config, &clock);
    limit_machine_level(config, 1);
    clock.advance(clock.now_ms());
    let [mut cluster, _] = [TestCluster::start(3), TestCluster::with_options(3, NodeOptions::default())];
    let node: usize = cluster.leader();
    cluster.advance(Duration::from_millis(cluster.now_ms()));
    cluster.kill(node);
    cluster.restart(node);
    cluster.partition(node);
    cluster.heal(node);
    (cluster.address(node), cluster.url(node), cluster.store(node))
}

fn state(store: &mut Store, backup: Backup) -> Result<Backup, BoxError> {
    store.record_mutations(true);
    let _: (Vec<Mutation>, Option<u64>) = (store.take_mutations(), store.compact(0, 1));
    let _: Vec<Vec<u8>> = Op::encode_parts(&[Op::Clock.encode()?], 1);
    let _: (MemoryFormula, u64) = (store.memory_formula(), store.memory_bytes_by(MemoryFormula::V2));
    let slots: Slots = "0-99".parse()?;
    let _: (Vec<RangeInclusive<u16>>, bool) = (slots.ranges(), slots.contains(kv_store::slot_of(b"key")));
    let view = store.view();
    let _: (bool, bool) = (view.owns(b"key"), view.is_clock_held());
    let stream = StreamRef::of(view.get(b"key"))?;
    let _: (Option<Deduplication>, Vec<(IdempotencyKey<'_>, StreamId)>) =
        (stream.deduplication(), stream.remembered().collect());
    let _: i64 = kv_store::estimate_cardinality(&[])?;
    Ok(backup.with_settings(&[b"name"]))
}

fn ops<'a>(key: &'a [u8], trim: Trim, combination: Combination<'a>) -> Vec<Op<'a>> {
    let (id, deadline, references) = (StreamId::ZERO, Expiry::In(1), References::Keep);
    let (once, fields) = (IdempotencyKey { producer: key, message: key }, || vec![(key, key)]);
    let (others, after) = (vec![key], vec![Some(id)]);
    let (condition, if_present) = (PutManyCondition::Always, true);
    vec![
        Op::GetElements { key },
        Op::Rebuild { key, origin: Origin::Restore, if_absent: true, ops: Vec::new() },
        Op::Part { number: 0, is_last: true, ops: Vec::new() },
        Op::CombineBits { key, operator: BitOperator::OnlyFirst, sources: vec![key] },
        HashOp::Take { fields: vec![key] }.on(key),
        HashOp::SetUntil { fields: fields(), deadline, condition, if_key_present: Some(true) }.on(key),
        HashOp::GetUntil { fields: vec![key], deadline }.on(key),
        HyperLogLogOp::add([key]).on(key),
        HyperLogLogOp::Add { hashes: vec![1] }.on(key),
        HyperLogLogOp::Merge { sources: vec![key] }.on(key),
        SortedSetOp::Tally(combination).on(key),
        Requirement::Member { kind: Kind::Set, name: key, is_present: true }.on(key),
        Requirement::Field { field: key, value: key }.on(key),
        Requirement::Score { member: key, least: Score::ZERO, greatest: Score::ONE }.on(key),
        Requirement::Deliveries { group: key, id, count: 1, created: Index::ZERO }.on(key),
        StreamOp::AddWith { id: NewId::Auto, fields: fields(), if_present, trim: None, references, once: Some(once) }
            .on(key),
        StreamOp::TrimWith(trim, references).on(key),
        StreamOp::Discard { ids: vec![id], group: Some(key), references }.on(key),
        StreamOp::Remember { once, id, if_present }.on(key),
        StreamOp::Deduplicate { seconds: Some(1), count: Some(1) }.on(key),
        GroupOp::ReadOrClaim { idle_ms: 1, consumer: key, count: 1, is_acknowledged: true, others, after }.on(key, key),
        GroupOp::Release { ids: vec![id], deliveries: Deliveries::Keep, force: true }.on(key, key),
    ]
}

fn enums_with_all_variants(all: (References, Deliveries, HyperLogLogError, FeedCause, StepError, Mutation)) {
    let (References::Keep | References::Remove | References::Respect) = all.0;
    let (Deliveries::Keep | Deliveries::Undo | Deliveries::Set(_)) = all.1;
    let (HyperLogLogError::OtherString | HyperLogLogError::Corrupt) = all.2;
    let (FeedCause::Op | FeedCause::Automatic) = all.3;
    let (StepError::Op(_) | StepError::Element(_) | StepError::Refused(_)) = all.4;
    match all.5 {
        Mutation::Key { space: _, key: _, edit } => edits_with_all_variants(edit),
        Mutation::Cleared(space) | Mutation::Swapped(space, _) => _ = Space::get(space),
        Mutation::ClearedAll | Mutation::Published { channel: _, text: _, is_sharded: _ } => {}
    }
}

fn edits_with_all_variants(edit: Edit) {
    match edit {
        Edit::Replaced(_, source) | Edit::Expiry(_, source) | Edit::FieldExpiry(_, _, source) => {
            let (ExpirySource::Kept | ExpirySource::Fixed | ExpirySource::Relative) = source;
        }
        Edit::Removed
        | Edit::Expired
        | Edit::FieldsExpired(_)
        | Edit::Copied { space: _, key: _, removes_source: _ } => {}
        Edit::Bytes(_, _) | Edit::Fields(_) | Edit::Members(_) | Edit::Scores(_) | Edit::NamesRemoved(_, _) => {}
        Edit::RanksRemoved(ranks) => _ = Range::<u64>::is_empty(&ranks),
        Edit::List(ListEdit::Pushed(end, _) | ListEdit::Popped(end, _) | ListEdit::EqualRemoved(end, _, _)) => {
            let _: End = end;
        }
        Edit::List(ListEdit::Replaced(_, _) | ListEdit::Inserted { side: _, pivot: _, value: _ }) => {}
        Edit::Stream(edit) => match *edit {
            StreamEdit::Added(_, _) | StreamEdit::Trimmed(_) | StreamEdit::Removed(_) => {}
            StreamEdit::Last { last: _, added_count: _, greatest_removed: _ } => {}
            StreamEdit::Remembered(_, _, _) | StreamEdit::Deduplicated(_, _) => {}
            StreamEdit::Group(_, edit) => match edit {
                GroupEdit::Position { last_delivered: _, read_count: _, is_new: _ } => {}
                GroupEdit::Consumer { name: _, seen_ms: _, active_ms: _, is_new: _ } => {}
                GroupEdit::Pending { id: _, consumer: _, delivered_ms: _, deliveries_count: _ } => {}
                GroupEdit::Destroyed | GroupEdit::ConsumerRemoved(_) | GroupEdit::Acknowledged(_) => {}
            },
        },
    }
}
