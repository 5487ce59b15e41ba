//! The backend for tests of commands, sessions and server: a real replica that is a cluster of its
//! own, with a log in memory and a clock that the test advances.
//!
//! Every request goes through the replica's event loop, on another thread. A test can add a fault
//! that is hard to cause in one node, such as a refusal or a full disk.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, LazyLock, mpsc};
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use kv_repl::marks::Mark;
use kv_repl::members::MembershipError;
use kv_repl::status::{PeerStatus, ReplicaStatus, Stats};
use kv_repl::testing::{ManualClock, MemoryLog, limit_machine_level, use_clock};
use kv_repl::transport::memory::MemoryNetwork;
use kv_repl::types::{Configuration, Incarnation, Member};
use kv_repl::{NodeId, ReadError, Replica, ReplicaConfig, Role, WriteError};
use kv_store::backup::Backup;
use kv_store::unstable::LEVEL_FLOOR;
use kv_store::{Index, Op, Outcome, ReadView, Store};
use parking_lot::Mutex;
use tempfile::TempDir;
use tokio::runtime::Runtime;
use tokio::sync::Semaphore;

use crate::replication::backend::{Backend, Membership};

/// How long a test waits for an event before it fails.
pub(crate) const PATIENCE: Duration = Duration::from_secs(60);

/// Runs all replicas, so that one can outlive the runtime of a connection.
static RUNTIME: LazyLock<Runtime> = LazyLock::new(|| Runtime::new().expect("a runtime"));

/// Waits for a future, also within another runtime.
pub(crate) fn wait<T: Send + 'static>(future: impl Future<Output = T> + Send + 'static) -> T {
    let (sender, result) = mpsc::channel();
    RUNTIME.spawn(async move { sender.send(future.await) });
    result.recv().expect("the future does not panic")
}

pub struct TestBackend {
    replica: Replica<Store>,
    clock: ManualClock,
    /// How many ops each submit had, and 0 for each barrier.
    calls: Mutex<Vec<usize>>,
    /// The errors that every write and read gets, if set.
    refusal: Option<(WriteError, ReadError)>,
    /// The same for only the call with this number, from 0.
    refuses_once: Mutex<Option<(usize, WriteError, ReadError)>>,
    /// Writes are confirmed while this has a permit.
    confirmations: Semaphore,
    is_short_of_disk: AtomicBool,
    /// Whether no majority has room on its disk.
    pub has_full_cluster: bool,
    hides_replica: bool,
    /// Changes the status that the replica reports.
    pub edit_status: fn(&mut ReplicaStatus),
    pub edit_stats: fn(&mut Stats),
    /// Replaces the replica's marks.
    pub fixed_mark: Option<Mark<Store>>,
    /// The mark of its cluster; `None` while it belongs to none.
    pub founding_mark: Mutex<Option<[u8; 8]>>,
    /// The last entries that imagined followers have on disk.
    pub followers: Mutex<Vec<Index>>,
    pub dir: TempDir,
}

impl TestBackend {
    /// Node 1. Its clock is at 1,000 seconds.
    #[cfg_attr(feature = "unstable", expect(clippy::new_without_default, reason = "it starts a node"))]
    pub fn new() -> TestBackend {
        TestBackend::start(1, Store::LEVEL_MAX)
    }

    /// A node with this id, whose store has this feature level.
    pub fn start(id: u64, level: u16) -> TestBackend {
        assert!(level >= LEVEL_FLOOR, "a node does not serve at level {level}");
        let (dir, clock) = (tempfile::tempdir().expect("a directory"), ManualClock::at(1_000_000));
        let mut config = ReplicaConfig::new(id, dir.path(), [(id, "here")]);
        (config.write_timeout, config.read_timeout, config.log_segment_bytes) = (PATIENCE, PATIENCE, 64 << 10);
        // No entry comes unasked.
        (config.compare_interval, config.scrub_bytes_per_second, config.audit_bytes_per_second) = (PATIENCE * 60, 0, 0);
        (config.uses_fast_hash, config.defragments) = (false, false);
        // It elects itself after one timeout. Being the whole quorum, it never steps down.
        let [beat, min, max] = [4, 5, 6].map(Duration::from_millis);
        (config.raft.heartbeat_interval, config.raft.election_timeout_min, config.raft.election_timeout_max) =
            (beat, min, max);
        use_clock(&mut config, &clock);
        limit_machine_level(&mut config, level);
        let replica = wait(async {
            let transport = MemoryNetwork::new().transport("here");
            let replica = Replica::<Store>::start(config, MemoryLog::default(), transport).await.expect("it starts");
            replica.wait_ready(PATIENCE).await.expect("it elects itself");
            // The first write opens a session, in an entry of its own.
            replica
                .submit(vec![Op::Get { key: b"" }.encode().expect("an op").into()])
                .await
                .remove(0)
                .expect("it leads");
            replica
        });
        TestBackend {
            replica,
            clock,
            calls: Mutex::default(),
            refusal: None,
            refuses_once: Mutex::default(),
            confirmations: Semaphore::new(1),
            is_short_of_disk: false.into(),
            has_full_cluster: false,
            hides_replica: false,
            edit_status: |_| {},
            edit_stats: |_| {},
            fixed_mark: None,
            founding_mark: Mutex::new(Some([0; 8])),
            followers: Mutex::default(),
            dir,
        }
    }

    /// Node 1 at this release's level, or at the previous one's.
    pub fn at_level(level: u16) -> TestBackend {
        TestBackend::start(1, level)
    }

    /// Like the backend of an embedder that offers no [`Backend::replica`].
    pub fn without_replica() -> TestBackend {
        let mut backend = TestBackend::new();
        backend.hides_replica = true;
        backend
    }

    /// A node that belongs to no cluster, and refuses all writes and reads with these errors.
    pub fn refusing(write: WriteError, read: ReadError) -> TestBackend {
        let mut backend = TestBackend::new();
        backend.refusal = Some((write, read));
        backend.edit_status = |status| (status.cluster, status.configuration) = (None, Arc::default());
        backend
    }

    /// A node that reports a leader with the client address `10.0.0.2:7002`.
    pub fn follower() -> TestBackend {
        let mut backend = TestBackend::new();
        backend.edit_status = |status| {
            let leader = Member::new(NodeId::new(2), Incarnation::new(1));
            let mut peer = PeerStatus::initial(leader.id, "10.0.0.2:7102");
            (peer.client_address, peer.connected) = (Some("10.0.0.2:7002".to_owned()), true);
            (status.role, status.leader, status.peers) = (Role::Follower, Some(leader.id), vec![peer]);
            status.configuration = Configuration::new(vec![status.me, leader]).into();
        };
        backend
    }

    /// A node that confirms no write before [`confirm`](TestBackend::confirm) is called.
    pub fn unconfirmed() -> TestBackend {
        let backend = TestBackend::new();
        backend.confirmations.forget_permits(1);
        backend
    }

    /// Refuses the call with this number, from 0.
    pub fn refuse_once(&self, call: usize, write: WriteError, read: ReadError) {
        *self.refuses_once.lock() = Some((call, write, read));
    }

    pub fn confirm(&self) {
        self.confirmations.add_permits(1);
    }

    /// From now on the disk has room only for commands that remove data.
    pub fn fill_disk(&self) {
        self.is_short_of_disk.store(true, Relaxed);
    }

    /// Lets so many milliseconds pass.
    pub fn advance(&self, by_ms: u64) {
        self.clock.advance(by_ms);
    }

    pub fn calls(&self) -> Vec<usize> {
        self.calls.lock().clone()
    }

    /// Returns the errors of this call, if it is refused.
    fn note_call(&self, ops_count: usize) -> Option<(WriteError, ReadError)> {
        let calls = &mut *self.calls.lock();
        let once = self.refuses_once.lock().filter(|(number, ..)| *number == calls.len());
        calls.push(ops_count);
        self.refusal.or(once.map(|(_, write, read)| (write, read)))
    }

    pub fn applied(&self) -> Index {
        self.replica.summary().applied
    }
}

impl Drop for TestBackend {
    fn drop(&mut self) {
        let replica = self.replica.clone();
        wait(async move { replica.shutdown().await });
    }
}

impl Backend for TestBackend {
    fn submit(&self, ops: Vec<Bytes>) -> BoxFuture<'_, Vec<Result<Outcome, WriteError>>> {
        let results = self.submit_with_indexes(ops);
        Box::pin(async { results.await.into_iter().map(|result| Ok(result?.0)).collect() })
    }

    fn submit_with_indexes(&self, ops: Vec<Bytes>) -> BoxFuture<'_, Vec<Result<(Outcome, Index), WriteError>>> {
        let refusal = self.note_call(ops.len());
        Box::pin(async move {
            if let Some((error, _)) = refusal {
                return vec![Err(error); ops.len()];
            }
            let outcomes = self.replica.submit_with_indexes(ops).await;
            let _permit = self.confirmations.acquire().await;
            outcomes
        })
    }

    fn barrier(&self) -> BoxFuture<'_, Result<Index, ReadError>> {
        self.note_call(0)
            .map_or_else(|| Backend::barrier(&self.replica), |(_, error)| async move { Err(error) }.boxed())
    }

    fn status(&self) -> ReplicaStatus {
        let mut status = self.replica.status();
        (self.edit_status)(&mut status);
        status
    }

    fn stats(&self) -> Stats {
        let mut stats = self.replica.stats();
        (self.edit_stats)(&mut stats);
        stats
    }

    fn marked(&self, index: Index) -> Option<Mark<Store>> {
        self.fixed_mark.clone().or_else(|| self.replica.marks().get(index))
    }

    fn durable(&self) -> BoxFuture<'_, Vec<(NodeId, Index)>> {
        let followers: Vec<_> = (2..).map(NodeId::new).zip(self.followers.lock().clone()).collect();
        Box::pin(async { [Backend::durable(&self.replica).await, followers].concat() })
    }

    fn replica(&self) -> Option<&Replica<Store>> {
        (!self.hides_replica).then_some(&self.replica)
    }

    fn is_short_of_disk(&self) -> bool {
        self.is_short_of_disk.load(Relaxed)
    }

    fn is_cluster_short_of_disk(&self) -> bool {
        self.has_full_cluster
    }

    fn founding_mark(&self) -> Option<[u8; 8]> {
        *self.founding_mark.lock()
    }

    /// A new member would never connect, so only a change of this node reaches the replica.
    fn change_member(&self, id: NodeId, to: Membership) -> BoxFuture<'_, Result<(), MembershipError>> {
        if id == self.replica.status().me.id { self.replica.change_member(id, to) } else { Box::pin(async { Ok(()) }) }
    }

    fn level(&self) -> u16 {
        self.replica.level()
    }

    fn read(&self, look: &mut dyn FnMut(&ReadView)) {
        Backend::read(&self.replica, look);
    }

    fn mark(&self) -> BoxFuture<'_, Result<Index, WriteError>> {
        Backend::mark(&self.replica)
    }

    fn checkpoint(&self) -> BoxFuture<'_, Result<Index, String>> {
        Backend::checkpoint(&self.replica)
    }

    fn fork(&self) -> Option<(Store, Index)> {
        self.replica.fork()
    }

    fn backup(&self) -> Option<Backup> {
        self.replica.backup().filter(|_| self.refusal.is_none())
    }

    fn clock_ms(&self) -> u64 {
        self.replica.clock_ms()
    }

    fn next_deadline_ms(&self) -> Option<u64> {
        self.replica.next_deadline_ms()
    }

    fn expiring_count(&self) -> u64 {
        self.replica.expiring_count()
    }

    fn expired_count(&self) -> u64 {
        self.replica.expired_count()
    }
}
