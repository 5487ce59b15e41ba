//! A program as it could have been written against release afaa303f, with what that release has
//! beyond `api_6d95db43.rs`. The test is that it still compiles. If it does not, change the crates,
//! and not this program.

#![allow(dead_code, reason = "it is compiled, and never run")]
#![allow(deprecated, reason = "old names may be deprecated")]

use std::borrow::Cow;
use std::cmp::Ordering;
use std::io::Read;
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use kv_node::NodeOptions;
use kv_repl::backups::{self, BackupError, BackupInfo, Backups, InitialState, RestoreError, SavedState};
use kv_repl::calls::{CallError, Calls};
use kv_repl::health::{Halt, Health, Obstacle, Skip, SkipError};
use kv_repl::machine::StateCorruption;
use kv_repl::marks::{Mark, Marks};
use kv_repl::members::{LevelError, Members, MembershipError, TransferError};
use kv_repl::recovery::{self, RecoverError, RecoverOptions, Recovered, RecoveryPlan};
use kv_repl::transport::shared::{LenientPort, SharedPort};
use kv_repl::transport::tcp::Tcp;
use kv_repl::types::Levels;
use kv_repl::{BoxError, NodeId, Replica, ReplicatedStore, WriteError, blocking, json};
use kv_store::collections::{Codec, Document, Part, Step, StepError};
use kv_store::integrity::{HASH_FUNCTION_SETTING, HashFunction};
use kv_store::memory::{LEASE_PREFIX, RESERVED_PREFIX};
use kv_store::values::json::{JsonKind, JsonRef, Number};
use kv_store::values::stream::{Deduplication, IdShift, IdempotencyKey, NewId, References, StreamId, StreamOp};
use kv_store::values::string::{BoundedIncrement, Comparison, ConditionalOp, Decimal};
use kv_store::{DurableStore, Expiry, Index, Op, ReadView, Space, Store, StoreId, Transaction, TransactionOutcome};

const SECOND: Duration = Duration::from_secs(1);

async fn members_and_health(replica: &Replica<Store>, id: NodeId, corruption: &StateCorruption) {
    let members: Members<'_, Store> = replica.members();
    let _: [Result<(), MembershipError>; 3] =
        [members.add(4, "host:1").await, members.add_learner(id, "host:1").await, members.remove(id).await];
    let _: Result<(), TransferError> = members.transfer_leadership(id).await;
    let _: Result<NodeId, TransferError> = members.transfer_to_successor().await;
    let _: Result<Levels, LevelError> = members.raise_level().await;

    let health: Health<'_, Store> = replica.health();
    let _: (Option<Halt>, Option<Obstacle>) = (health.halt(), health.obstacle());
    let _: [Result<Skip, SkipError>; 2] = [health.plan_skip(Index::ZERO).await, health.skip_entry(Index::ZERO).await];
    let _: [bool; 4] =
        [health.is_diverged(), health.is_short_of_disk(), health.is_cluster_short_of_disk(), health.starts_again()];
    health.report_corruption(corruption);
}

async fn backups_calls_and_marks(replica: &Replica<Store>, to: NodeId, file: &Path) -> Result<(), WriteError> {
    let backups: Backups<'_, Store> = replica.backups();
    let _: [Result<BackupInfo, BackupError>; 2] = [backups.write_to(file).await, backups.write_local_to(file).await];

    let calls: Calls<'_, Store> = replica.calls();
    calls.serve(|_: NodeId, request| Box::pin(async move { request }));
    let _: [Result<Bytes, CallError>; 2] =
        [calls.send(to, Bytes::new()).await, calls.send_within(to, Bytes::new(), SECOND).await];

    let marks: Marks<'_, Store> = replica.marks();
    let [index, _] = [marks.add().await?, marks.compare().await?];
    let _: Option<Mark<Store>> = marks.get(index);
    let _: Vec<(Index, [u8; 32])> = marks.hashes();
    marks.confirm().await?;
    marks.release(index).await
}

fn blocking_handles(replica: &blocking::Replica<Store>, id: NodeId, file: &Path) -> Result<(), BoxError> {
    let members: blocking::Members<'_, Store> = replica.members();
    members.add(4, "host:1")?;
    members.add_learner(id, "host:1")?;
    members.remove(id)?;
    members.transfer_leadership(members.transfer_to_successor()?)?;
    let _: Levels = members.raise_level()?;

    let calls: blocking::Calls<'_, Store> = replica.calls();
    calls.serve(|_: NodeId, request| request);
    let _: [Bytes; 2] = [calls.send(id, Bytes::new())?, calls.send_within(id, Bytes::new(), SECOND)?];

    let marks: blocking::Marks<'_, Store> = replica.marks();
    let [index, _] = [marks.add()?, marks.compare()?];
    let _: [Skip; 2] = [replica.health().plan_skip(index)?, replica.health().skip_entry(index)?];
    let _: [BackupInfo; 2] = [replica.backups().write_to(file)?, replica.backups().write_local_to(file)?];
    marks.confirm()?;
    Ok(marks.release(index)?)
}

fn restores(dir: &Path, initial: InitialState<Store>, saved: SavedState<Store>) -> Result<BackupInfo, RestoreError> {
    backups::restore(dir, 1, |_: [u8; 32]| Ok(initial))?;
    backups::restore_saved(dir, 1, Some([0; 8]), |_: [u8; 32]| Ok(saved))?;
    backups::restore_from::<Store>(dir, 1, Path::new("backup"))
}

async fn recovers(dir: &Path, options: RecoverOptions, port: &SharedPort<Tcp>) -> Result<Recovered, RecoverError> {
    let _: RecoveryPlan = recovery::plan::<Store>(dir)?;
    let transport: LenientPort<Tcp> = port.lenient_group(1, || true);
    recovery::recover::<Store>(options, transport).await
}

fn recovers_without_a_runtime(options: RecoverOptions, transport: Tcp) -> Result<Recovered, RecoverError> {
    blocking::recover::<Store>(options, transport)
}

fn documents(store: &DurableStore, replicated: &blocking::ReplicatedStore) -> Result<Option<Bytes>, BoxError> {
    let user: Document<DurableStore> = store.document("user");
    user.set("{}")?;
    user.merge("{}")?;
    user.root().merge("{}")?;

    let visits: Part<DurableStore, u64> = user.member("days").item(-1).member("visits").with(Codec::text());
    visits.set(&1)?;
    let _: [bool; 4] = [user.set_new("{}")?, visits.set_new(&1)?, visits.remove()?, visits.is_empty()?];
    let _: (u64, Option<u64>, u64) = (visits.increment(&1)?, visits.get()?, visits.len()?);

    let step: Step<u64> = visits.plan().increment(&1)?;
    let _: (Option<StoreId>, Result<u64, StepError>) = (step.store(), step.refusal());
    let transaction = Transaction::new().step(&step);
    let _: (bool, Option<TransactionOutcome>) =
        (transaction.is_bound_to_store(), transaction.refusal_by(store.view().store_id()));
    Ok(replicated.document("user").get()?)
}

async fn arrays(store: &ReplicatedStore) -> Result<(u64, Option<String>), BoxError> {
    let tags = store.document("user").member("tags").with(json::codec::<Vec<String>>());
    Ok((tags.push("new".to_owned()).await?, tags.pop().await?))
}

fn stored_document(view: &ReadView) -> Option<Ordering> {
    let root = JsonRef::of(view.get(b"user")?).ok()?;
    let _: (Vec<u8>, u64, bool) = (root.to_text(), root.len(), root.is_empty());
    let _: (bool, Cow<'_, [u8]>) = (root.member(b"name")?.boolean()?, root.item(-1)?.string()?);
    let _: (JsonRef<'_>, (&[u8], JsonRef<'_>)) = (root.items_from(1).next()?, root.children().next()?);
    let number: Number = match root.kind() {
        JsonKind::Number => root.number()?,
        JsonKind::Null | JsonKind::Boolean | JsonKind::String | JsonKind::Array | JsonKind::Object => return None,
    };
    Some(Number::of_integer(number.integer()?)?.compare(Number::of_double(number.to_double())?))
}

fn state(store: &Store, deduplication: Deduplication, backup: &mut dyn Read) -> Result<ReadView, BoxError> {
    let _: [HashFunction; 3] = [HashFunction::Sha256, store.hash_function(), HashFunction::of_sum(store.audit().sum)];
    let _: Option<HashFunction> = HashFunction::of_name(b"sha256");
    let _: [bool; 2] = [LEASE_PREFIX, RESERVED_PREFIX].map(|key| store.is_pinned(Space::ZERO, key, Some(1)));
    let _: Option<IdShift> = deduplication.shifted(-1, StreamId::ZERO, 1).shift;
    Ok(kv_store::backup::read_settings(backup)?)
}

fn server(options: &mut NodeOptions) {
    options.reports_as_primary = true;
}

fn ops(key: &[u8], by: Decimal) -> Vec<Op<'_>> {
    let fields = vec![(key, key)];
    let _: ([u8; 16], String, Option<i64>) =
        (IdempotencyKey::automatic_message(&fields), Comparison::digest_of(key), by.to_integer());

    let deadline = Expiry::In(1);
    let comparison = Comparison { operand: key, is_by_digest: true, wants_equal: false };
    let increment = BoundedIncrement {
        by,
        is_integer: true,
        least: Some(by),
        greatest: None,
        saturates: true,
        deadline,
        if_no_expiry: true,
    };
    let once = IdempotencyKey { producer: key, message: key };
    let shift = Some(IdShift { last: StreamId::ZERO, by_ms: -1 });
    let function = HashFunction::Highway.name().as_bytes();
    vec![
        ConditionalOp::Put { comparison, value: key, deadline, want_previous: true }.on(key),
        ConditionalOp::Delete(Comparison::equal(key)).on(key),
        ConditionalOp::Increment(Box::new(increment)).on(key),
        StreamOp::AddAnew { id: NewId::Auto, fields, if_present: true, trim: None, references: References::Keep, once }
            .on(key),
        StreamOp::RestoreDeduplication { added_count: 1, repeated_count: 1, shift }.on(key),
        Op::SetSetting { name: HASH_FUNCTION_SETTING, value: Some(function), is_rule: false },
    ]
}
