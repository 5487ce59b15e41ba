//! A program as it could have been written against release 18e0686, with what that release has
//! beyond `api.rs`. The test is that it still compiles: signatures are the same, structs that it
//! builds have no new fields, enums that it matches have no new variants, and traits that it
//! implements have no new required methods. If it does not compile, change the crates, and not this
//! program.

#![allow(dead_code, reason = "it is compiled, and never run")]
#![allow(deprecated, reason = "old names may be deprecated")]

use std::io::{self, Read, Write};
use std::ops::Range;
use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kv_node::cli::client::ClientError;
use kv_node::resp::Protocol;
use kv_node::{About, Backend, CallRefused, FollowerMode, Node, NodeOptions};
use kv_repl::transport::Transport;
use kv_repl::types::{Entry, EntryId, Incarnation, Index, Member};
use kv_repl::{
    BoxError, Consistency, Groups, InitialState, LogDamage, LogError, LogScrubber, MachineFactory, Mark,
    RecoverOptions, Recovered, RecoveryPlan, Replay, Replica, ReplicaConfig, ReplicatedStore, RestoreError, Role,
    ScrubbedPart, StateMachine, Store, SuspectEntries, blocking,
};
use kv_store::diff::{DifferenceKind, KeyRange, PairSummary};
use kv_store::{
    Backup, BackupSummary, CheckpointMeta, Compare, Condition, Deadline, DeadlineCondition, DurableOptions,
    DurableStore, Failure, Op, Outcome, PutManyCondition, RangeDigest, ReadView, Relation, Target, Transaction,
    Version,
};
use tokio_util::sync::CancellationToken;

/// Implements every provided method, too.
struct Total(u64);

impl StateMachine for Total {
    type Command = Vec<u8>;
    type Outcome = u64;
    type View = u64;

    const LEVEL_MAX: u16 = 2;

    fn set_level(&mut self, _level: u16) {}

    fn create(_secret: [u8; 32]) -> Total {
        Total(0)
    }

    fn apply(&mut self, _index: Index, _stamp_ms: u64, command: &Bytes) -> u64 {
        self.0 += command.len() as u64;
        self.0
    }

    fn prefetch_for<'a>(&self, _commands: impl Iterator<Item = &'a [u8]>) {}

    fn advance_clock(&mut self, _stamp_ms: u64) {}

    fn next_deadline_ms(&self) -> Option<u64> {
        None
    }

    fn view(&self) -> u64 {
        self.0
    }

    fn digest(&self) -> [u8; 32] {
        [self.0 as u8; 32]
    }

    fn save(view: &u64, out: &mut dyn Write) -> io::Result<()> {
        out.write_all(&view.to_le_bytes())
    }

    fn save_owned(view: u64, out: &mut dyn Write) -> io::Result<()> {
        Self::save(&view, out)
    }

    fn saved_bytes(_view: &u64) -> Option<u64> {
        Some(8)
    }

    fn load(input: &mut dyn Read) -> Result<Total, BoxError> {
        let mut bytes = [0; 8];
        input.read_exact(&mut bytes)?;
        Ok(Total(u64::from_le_bytes(bytes)))
    }
}

struct OnDisk;

impl MachineFactory<Total> for OnDisk {
    fn create(&self, _home: &Path, secret: [u8; 32]) -> Result<Total, BoxError> {
        Ok(Total::create(secret))
    }

    fn load(&self, _home: &Path, input: &mut dyn Read) -> Result<Total, BoxError> {
        Total::load(input)
    }

    fn commit(&self, _machine: &mut Total, _position: &Bytes) -> Result<(), BoxError> {
        Ok(())
    }

    fn reopen(&self, _home: &Path) -> Result<Option<(Total, Bytes)>, BoxError> {
        Ok(None)
    }
}

struct Scrubber(Vec<Range<Index>>);

impl LogScrubber for Scrubber {
    fn step(&mut self, bytes_max: usize) -> Result<ScrubbedPart, LogError> {
        Ok(ScrubbedPart { bytes: bytes_max as u64, flaws: Vec::new(), is_state_suspect: false, is_finished: true })
    }

    fn suspects(&self, _bytes_max: usize) -> SuspectEntries {
        SuspectEntries { readable: Vec::new(), unreadable: self.0.clone() }
    }
}

async fn groups(transport: impl Transport) -> Result<u64, BoxError> {
    let mut config = ReplicaConfig::new(1, "/data", [(1, "here:1")]);
    (config.scrub_bytes_per_second, config.checkpoint_bytes_per_second) = (1 << 20, 1 << 20);
    (config.compare_interval, config.raises_level, config.founding_mark) = (Duration::from_secs(1), false, None);
    let groups = Groups::open(&config, transport).await?;
    let group: Replica<Total> = groups.start_with(1, config.clone(), OnDisk).await?;
    let _: Replica<Store> = groups.join(2, config).await?;
    group.wait_ready(Duration::from_secs(1)).await?;
    let outcomes: Vec<Result<u64, _>> = group.write_all([vec![1], vec![2]]).await;
    let mark: Index = group.mark().await?;
    let Mark { index, hash, blob_hash, view } = group.marked(mark).ok_or("released")?;
    let _: (Index, [u8; 32], [u8; 32]) = (index, hash, blob_hash);
    let _: (Index, Index) = (group.compare_states().await?, group.checkpoint().await?);
    let total = group.read(Consistency::Lease, |total| total.0).await?;
    groups.remove(2).await?;
    groups.shutdown().await;
    Ok(view + total + outcomes.len() as u64)
}

fn replay_and_restore(replica: &Replica<Total>, dir: &Path) -> Result<(), BoxError> {
    let (total, last, state): (u64, EntryId, Bytes) = replica.copy_for_replay(Total::view);
    replica.keep_entries_after(Some(last.index));
    let mut replay = Replay::begin(Total(total), last, &state)?;
    let entries: Vec<Entry> = replica.applied_entries(replica.first_kept_entry(), 1 << 20)?;
    entries.iter().try_for_each(|entry| replay.apply(entry))?;
    let (last, clock_ms, total) = (replay.last(), replay.clock_ms(), replay.machine().0);
    Replica::restore(dir, 1, |_secret| Ok(InitialState { machine: replay.into_machine(), last, clock_ms }))?;
    let load = |_secret: [u8; 32]| Ok(InitialState { machine: Total(total), last, clock_ms });
    Ok(Replica::restore_marked(dir, 1, Some([0; 8]), load)?)
}

async fn recover(dir: &Path, transport: impl Transport) -> Result<(RecoveryPlan, Recovered), BoxError> {
    let plan = Replica::<Total>::recovery_plan(dir)?;
    Ok((plan, Replica::<Total>::recover(RecoverOptions::new(dir), transport).await?))
}

async fn store(config: ReplicaConfig, transport: impl Transport) -> Result<Index, BoxError> {
    let store = ReplicatedStore::open(config, transport).await?;
    let version: Version = store.put_with_ttl(b"lock", b"me", Duration::from_secs(1)).await?;
    let _: Option<Version> = store.compare_and_set(b"lock", version, b"you").await?;
    let view: ReadView = store.view().await?;
    let unchanged = Transaction::new().if_unchanged(b"a", Some(b"b"), view.range_digest(b"a", Some(b"b")));
    let _: bool = store.transact(&unchanged.increment(b"n", 1).put_until(b"k", b"v", Some(1))).await?.is_done();
    let _: (Backup, Option<(Backup, Bytes)>) = (store.backup(), store.backup_for_replay());
    let _: Result<BackupSummary, RestoreError> = ReplicatedStore::restore("/new".as_ref(), 1, &mut io::empty());
    Ok(store.watch_prefix(b"a").next().await.ok_or("stopped")??.index)
}

fn without_async(config: ReplicaConfig, transport: impl Transport) -> Result<Option<Bytes>, BoxError> {
    let store = blocking::ReplicatedStore::open(config, transport)?;
    store.put(b"key", b"value")?;
    Ok(store.get(b"key")?)
}

fn every_op(dir: &Path, key: &[u8], version: Version) -> Result<Vec<Outcome>, BoxError> {
    let (store, _) = DurableStore::open(dir, DurableOptions::default())?;
    let RangeDigest { count: _, bytes: _, sum } = store.view().audit();
    let (value, from, to, condition) = (key, key, Some(key), DeadlineCondition::IfLater);
    let conditions = vec![Compare { key, target: Target::Range { to, sum }, relation: Relation::Equal }];
    Ok(store.apply_many(&[
        Op::Put {
            key,
            value,
            condition: Condition::IfVersion(version),
            deadline: Deadline::In(1),
            want_previous: true,
        },
        Op::Delete { keys: vec![key] },
        Op::Take { key },
        Op::DeleteRange { from, to },
        Op::Increment { key, by: -1 },
        Op::Append { key, value },
        Op::SetRange { key, offset: 1, value },
        Op::PutMany { pairs: vec![(key, value)], condition: PutManyCondition::IfNonePresent },
        Op::SetDeadline { key, deadline: Some(1), condition, want_value: true },
        Op::ExpireIn { key, after_ms: 1, condition, want_value: true },
        Op::Copy { from, to: key, if_absent: true, remove_source: true },
        Op::Get { key },
        Op::GetRange { key, first: 0, last: -1 },
        Op::Scan { from, to, limit: 1 },
        Op::SetMemoryLimit { bytes: None },
        Op::SetSetting { name: key, value: None, is_rule: true },
        Op::UnderRules { rules: Index::new(1), op: Box::new(Op::Clear) },
        Op::Transaction { conditions, then: vec![Op::Clock], otherwise: Vec::new(), failure: Failure::GoOn },
    ])?)
}

fn server(replica: Replica<Store>, listener: tokio::net::TcpListener) -> Pin<Box<dyn Future<Output = ()> + Send>> {
    let about = About { client_address: "a:1".to_owned(), peer_address: "a:2".to_owned(), dir: "/data".into() };
    let mut options = NodeOptions::default();
    (options.script_time_max, options.follower_mode) = (Duration::from_secs(1), FollowerMode::Redirect);
    let backend: Arc<dyn Backend> = Arc::new(replica);
    let _: (Option<(Store, Index)>, Option<Backup>, u64) = (backend.fork(), backend.backup(), backend.clock_ms());
    let node = Node::with_options(backend, about, options);
    Box::pin(kv_node::server::run(listener, node, CancellationToken::new()))
}

fn structs_with_all_fields(pair: PairSummary, meta: CheckpointMeta, member: Member) -> (KeyRange, LogDamage) {
    let PairSummary { key, version: _, contribution: _ } = pair;
    let CheckpointMeta { last, blob } = meta;
    let Member { id: _, incarnation } = member;
    let _: Incarnation = incarnation;
    (KeyRange { from: key, to: Some(blob) }, LogDamage { ranges: vec![(last.index, None)], is_state_in_doubt: false })
}

fn enums_with_all_variants(all: (Role, DifferenceKind, FollowerMode, CallRefused, Protocol, ClientError)) {
    let (Role::Follower | Role::PreCandidate | Role::Candidate | Role::Leader) = all.0;
    let (DifferenceKind::OnlyInA | DifferenceKind::OnlyInB | DifferenceKind::Differs) = all.1;
    let (FollowerMode::Forward | FollowerMode::Redirect) = all.2;
    let (CallRefused::NotSent | CallRefused::Unknown) = all.3;
    let (Protocol::Resp2 | Protocol::Resp3) = all.4;
    let (ClientError::Connection { .. } | ClientError::Refused { .. } | ClientError::Nonsense { .. }) = all.5;
}
