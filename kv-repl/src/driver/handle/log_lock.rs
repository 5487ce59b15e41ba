//! Commands that the leader's program computes from the state, such as the writes of a script.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use kv_wal::Index;
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::replica::Replica;
use crate::driver::events::{CoreSender, NodeEvent};
use crate::driver::lock::{AppendId, Derived, DerivedCommand, Grant, LockError, LockStep};
use crate::driver::receipts::Receipts;
use crate::driver::shared::{Answer, Shared};
use crate::driver::traits::StateMachine;
use crate::raft::Role;
use crate::types::{NodeId, Term};

/// So many bytes of commands get another write timeout.
const BYTES_PER_TIMEOUT: usize = 8 << 20;

/// The right to append the next entries of the log: see
/// [`lock_log`](crate::unstable::ReplicaExt::lock_log). Dropping it lets other writes go on.
pub struct LogLock<S: StateMachine> {
    replica: Replica<S>,
    request: LockRequest,
    grant: Grant,
}

impl<S: StateMachine> Replica<S> {
    /// Locks the end of the log, if this node is the leader: holds other writes back, and waits
    /// until the whole log is applied. The program can then read the state with
    /// [`Replica::local`], compute commands in any way, and [append](LogLock::append) them. They
    /// need no conditions, because they are applied to exactly that state, or never.
    ///
    /// Other writes wait for at most `hold_max` after the lock is granted. The lock is still good
    /// later, unless one of them was appended.
    ///
    /// ```
    /// # use kv_repl::unstable::ReplicaExt;
    #[doc = include_str!("../../doc/ledger.md")]
    #[doc = include_str!("../../doc/node.md")]
    /// # use kv_repl::unstable::{Derived, DerivedCommand};
    /// node.write("alice 5".to_owned()).await?;
    /// loop {
    ///     let lock = node.lock_log(std::time::Duration::from_millis(20)).await?;
    ///     let interest = node.local(|ledger, _| ledger.0["alice"] / 5);
    ///     match lock.append(vec![DerivedCommand::new(format!("alice {interest}"))]).await.remove(0) {
    ///         Derived::Dropped => continue,
    ///         Derived::Executed(_) | Derived::Unknown => break,
    ///     }
    /// }
    /// assert_eq!(node.local(|ledger, _| ledger.0["alice"]), 6);
    #[doc = include_str!("../../doc/end.md")]
    /// ```
    ///
    /// # Errors
    ///
    /// See [`LockError`].
    pub(crate) async fn lock_log(&self, hold_max: Duration) -> Result<LogLock<S>, LockError> {
        let locked = async {
            let mut core = self.inner.shared.core.subscribe();
            if core.wait_for(|core| core.role != Role::Leader || core.has_floor).await.ok()?.role != Role::Leader {
                return None;
            }
            self.pass_gate().await?;
            let (request, grant) = LockRequest::send(&self.inner.core, hold_max, None);
            Some(LogLock { replica: self.clone(), grant: grant.await.ok()?, request })
        };
        let now = tokio::time::Instant::now();
        match self.unless_hopeless(now, now + self.inner.write_timeout, std::pin::pin!(locked), || true).await {
            Some(lock) => lock.ok_or(LockError::NotLeader),
            None if self.inner.shared.core.borrow().is_disk_full => Err(LockError::DiskFull),
            None => Err(LockError::NoQuorum),
        }
    }

    /// Locks the end of the log directly behind commands that may not be committed yet, so that the
    /// next ones can be computed meanwhile. The program needs its own copy of the state after the
    /// earlier ones. TTLs in that copy may end [earlier](StateMachine::extend_ttls_at) than in the
    /// replicated state.
    ///
    /// The new commands are executed only if the earlier ones are. A result without a command
    /// counts only when those have been executed. Returns `None`, without waiting, if the earlier
    /// commands were dropped or are no longer the end of the log, or if the term has ended.
    ///
    /// ```
    /// # use kv_repl::unstable::ReplicaExt;
    #[doc = include_str!("../../doc/ledger.md")]
    #[doc = include_str!("../../doc/node.md")]
    /// # use kv_repl::unstable::{Derived, DerivedCommand};
    /// let hold_max = std::time::Duration::from_secs(5);
    /// loop {
    ///     let lock = node.lock_log(hold_max).await?;
    ///     let (first, outcomes) = lock.begin_append(vec![DerivedCommand::new("alice 5")]);
    ///     if let Some(lock) = node.lock_log_behind(first, hold_max).await {
    ///         let second = lock.append(vec![DerivedCommand::new("alice 1")]).await;
    ///         println!("{second:?}");
    ///     }
    ///     if !matches!(outcomes.await[..], [Derived::Dropped]) {
    ///         break;
    ///     }
    /// }
    /// assert!(matches!(node.local(|ledger, _| ledger.0["alice"]), 5 | 6));
    #[doc = include_str!("../../doc/end.md")]
    /// ```
    pub(crate) async fn lock_log_behind(&self, earlier: AppendId, hold_max: Duration) -> Option<LogLock<S>> {
        let (request, grant) = LockRequest::send(&self.inner.core, hold_max, Some(earlier));
        Some(LogLock { replica: self.clone(), grant: grant.await.ok()?, request })
    }

    /// Prepares a request to the leader's program that must be executed exactly once, also if the
    /// leader fails before it answers.
    ///
    /// Send [`Receipts::id`] with the [call](crate::calls::Calls::send) to [`Receipts::leader`].
    /// That program puts it into the [`DerivedCommand::receipt`] of each command for the request.
    /// If no answer comes, [`Receipts::next`] tells which commands were executed, and when no more
    /// can be.
    ///
    /// Returns `None` if this node knows no leader.
    pub(crate) fn expect_receipts(&self) -> Option<Receipts> {
        expect_receipts(&self.inner.shared, self.inner.me.id)
    }

    /// How long a write or call of this node waits: see
    /// [`ReplicaConfig::write_timeout`](crate::ReplicaConfig::write_timeout).
    pub(crate) fn write_timeout(&self) -> Duration {
        self.inner.write_timeout
    }
}

pub(crate) fn expect_receipts<S: StateMachine>(shared: &Shared<S>, me: NodeId) -> Option<Receipts> {
    let core = shared.core.borrow();
    shared.receipts.add(me, core.leader?, core.term)
}

impl<S: StateMachine> LogLock<S> {
    /// The term of this leader.
    pub fn term(&self) -> Term {
        self.grant.last.term
    }

    /// The time that the commands are stamped with.
    pub fn stamp_ms(&self) -> u64 {
        self.grant.stamp_ms
    }

    /// The index of the last entry once these commands are appended. That is the entry of the last
    /// command, because a receipt precedes its command.
    pub fn index_after(&self, commands: &[DerivedCommand]) -> Index {
        let receipts_count = commands.iter().filter(|command| command.receipt.is_some()).count();
        Index::new(self.grant.last.index.get() + (commands.len() + receipts_count) as u64)
    }

    /// When the lock was granted. Leave later requests for the next lock: their TTLs would count
    /// from a time before they arrived.
    pub fn granted_at(&self) -> Instant {
        self.grant.at
    }

    /// Appends the commands, and waits until they are applied. Those that are executed come first.
    /// It waits for the write timeout, and as long again for each 8 MiB of them.
    ///
    /// All are [dropped](Derived::Dropped) if another entry was appended since the lock was
    /// granted, if this node no longer leads or has a full disk, if a command or note is too long,
    /// or if a receipt is of another term.
    #[must_use = "the commands may have been dropped"]
    pub async fn append(self, commands: Vec<DerivedCommand>) -> Vec<Derived<S::Outcome>> {
        if commands.is_empty() { Vec::new() } else { self.begin_append(commands).1.await }
    }

    /// Like [`append`](LogLock::append), but the commands are on their way when it returns. Returns
    /// their name for [`lock_log_behind`](crate::unstable::ReplicaExt::lock_log_behind), and their
    /// outcomes.
    pub fn begin_append(
        self,
        commands: Vec<DerivedCommand>,
    ) -> (AppendId, impl Future<Output = Vec<Derived<S::Outcome>>> + Send + use<S>) {
        let count = commands.len();
        let inner = &self.replica.inner;
        let bytes: usize = commands.iter().map(|derived| derived.command.len()).sum();
        let patience = inner.write_timeout.saturating_mul(1 + (bytes / BYTES_PER_TIMEOUT) as u32);
        let id = self.request.id();
        let appended = (count > 0).then(|| self.request.append(&inner.shared, commands));
        let outcomes = async move {
            let Some(appended) = appended else { return Vec::new() };
            let Ok(answers) = appended.await else { return (0..count).map(|_| Derived::Dropped).collect() };
            match timeout(patience, answers).await {
                Ok(Ok(answers)) => answers.into_iter().map(derived_of).collect(),
                _ => (0..count).map(|_| Derived::Unknown).collect(),
            }
        };
        (id, outcomes)
    }
}

fn derived_of<O>(answer: Answer<O>) -> Derived<O> {
    match answer {
        Answer::Outcome(outcome, _) => Derived::Executed(outcome),
        Answer::Skipped => Derived::Dropped,
        Answer::Marked(_) | Answer::Lost => Derived::Unknown,
    }
}

/// The answers to appended commands.
pub(crate) type Answers<O> = oneshot::Receiver<Vec<Answer<O>>>;

/// A request for the lock. Dropping it ends the lock, or the wait for it.
pub(crate) struct LockRequest {
    number: u64,
    /// `None` when the lock has ended.
    core: Option<CoreSender>,
}

impl LockRequest {
    pub(crate) fn send(
        core: &CoreSender,
        hold_max: Duration,
        behind: Option<AppendId>,
    ) -> (LockRequest, oneshot::Receiver<Grant>) {
        static NUMBERS: AtomicU64 = AtomicU64::new(0);
        let number = NUMBERS.fetch_add(1, Ordering::Relaxed);
        let (reply, grant) = oneshot::channel();
        core.tell(NodeEvent::Lock(number, LockStep::Request { hold_max, behind, reply }));
        (LockRequest { number, core: Some(core.clone()) }, grant)
    }

    pub(crate) fn id(&self) -> AppendId {
        AppendId(self.number)
    }

    /// The result is an error if the commands were not appended.
    pub(crate) fn append<S: StateMachine>(
        mut self,
        shared: &Arc<Shared<S>>,
        commands: Vec<DerivedCommand>,
    ) -> oneshot::Receiver<Answers<S::Outcome>> {
        let shared = Arc::clone(shared);
        let (reply, appended) = oneshot::channel();
        let on_appended = Box::new(move |numbers| {
            let (answer, answers) = oneshot::channel();
            shared.expect(numbers, answer);
            // The program may have given up.
            let _ = reply.send(answers);
        });
        if let Some(core) = self.core.take() {
            core.tell(NodeEvent::Lock(self.number, LockStep::Append { commands, on_appended }));
        }
        appended
    }
}

impl Drop for LockRequest {
    fn drop(&mut self) {
        if let Some(core) = &self.core {
            core.tell(NodeEvent::Lock(self.number, LockStep::Release));
        }
    }
}
