//! An archive of a cluster: copies of its state and all entries after them, in a directory or a
//! bucket. A new cluster can begin with any state that the archive covers.
//!
//! | file | contents |
//! |---|---|
//! | `place` | directories and buckets; `credentials` and `env_file` for the latter |
//! | `names`, `format` | names and bytes of objects |
//! | `catalog` | what can be restored, from the names |
//! | `turns` | which node writes |
//! | `writer`, `copy` | entries and copies of the state, on their way to the archive |
//! | `hashes` | state hashes, by which a restore checks itself |
//! | `quiet`, `slots` | records that nothing was written, and of the slots of a shard |
//! | `survey` | where the archive ends, and whether its newest state can be restored |
//! | `lineage`, `examine` | which history the cluster continues, and whether it was rolled back |
//! | `upkeep`, `retention` | checks the archive at intervals; removes what is too old |
//! | `shutdown` | the last entries of a node that stops |
//! | `target`, `reader` | from an archive to a state |
//! | `replay`, `ranges` | applies entries without the cluster's secret, and compares hashes |
//! | `writes` | what each replayed entry has changed |
//!
//! A restore applies the entries with the code that every replica runs. So what apply does at a
//! feature level can never change, even when no cluster has that level any more.
//!
//! - A copy has the replication state too, because sessions decide which commands count.
//! - A copy is taken when no expired key is stored. A backup omits such keys, but they count
//!   against the memory limit, so a replay could accept a write that the cluster refused.
//! - A copy counts only after a majority had the same state hash as the node that made it.
//!
//! | instead | why not |
//! |---|---|
//! | changed keys in place of entries | the applier would have to compute them for each entry, and `FLUSHALL` changes all keys |
//! | executed commands in place of entries | the next writer could not know which commands in its log were executed |
//! | a lock in the archive that names the writer | directories have no conditional replacement, and a lock must expire by some clock |
//! | checkpoints in place of backups | they contain the secret of the state hash |
//!
//! The archive has no secrets of the cluster: not the key of the state hash, nor the first entry,
//! which contains it. What clients have written is in it as they wrote it.
//!
//! Only the command line writes and reads archives, and so enables the feature `storage`. A server
//! that another program embeds does without it, and without `object_store`.
//!
//! This crate is internal to kv-node. Any release may change or remove any of its items.

#![forbid(unsafe_code)]
#![expect(missing_docs, reason = "it has no API of its own")]
#![cfg_attr(not(feature = "storage"), expect(dead_code, reason = "nothing starts an archive"))]

#[cfg(feature = "storage")]
mod catalog;
#[cfg(feature = "storage")]
mod copy;
#[cfg(feature = "s3")]
mod credentials;
#[cfg(feature = "storage")]
pub mod env_file;
#[cfg(feature = "storage")]
mod examine;
#[cfg(feature = "storage")]
mod format;
#[cfg(feature = "storage")]
mod hashes;
pub mod lineage;
#[cfg(feature = "storage")]
mod names;
#[cfg(feature = "storage")]
mod periods;
#[cfg(feature = "storage")]
mod place;
#[cfg(feature = "storage")]
mod quiet;
#[cfg(feature = "storage")]
mod ranges;
#[cfg(feature = "storage")]
mod reader;
#[cfg(feature = "storage")]
mod replay;
#[cfg(feature = "storage")]
mod retention;
#[cfg(feature = "storage")]
mod shutdown;
#[cfg(feature = "storage")]
mod slots;
#[cfg(feature = "storage")]
mod survey;
#[cfg(feature = "storage")]
mod target;
#[cfg(test)]
mod tests;
mod turns;
#[cfg(feature = "storage")]
mod upkeep;
pub mod witness;
#[cfg(feature = "storage")]
mod writer;
#[cfg(feature = "storage")]
mod writes;

use std::collections::{BTreeMap, VecDeque};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::{Duration, Instant};

use kv_repl::health::Obstacle;
use kv_repl::unstable::{ReplicaExt, set_copier_alive};
use kv_repl::{Replica, Role};
use kv_store::{Index, Store};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::{Notify, watch};
#[cfg(feature = "storage")]
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::sleep;
use tracing::{info, warn};

use turns::{Answer, Position, REPORT_PAUSE};

pub use turns::{Report, Turns};
#[cfg(feature = "storage")]
pub use {
    catalog::{History, Point, Span},
    names::HistoryId,
    place::{Address, Location, PlaceError},
    ranges::{Hints, Undecided},
    reader::{ReadError, Reader, Restored, Seen, Verified, shards::SlotsAt, summarize},
    replay::Findings,
    shutdown::Archiving,
    target::{Target, TargetError},
    writes::{Write, WriteKind},
};

/// A turn ends if the leader has not confirmed it for this long.
const TURN_TIME_MAX: Duration = Duration::from_secs(10);
/// The archive is behind if it lacks entries that are older than this many intervals.
const INTERVALS_BEHIND: u32 = 6;
/// Reports come every two seconds, so a shorter delay says nothing.
const BEHIND_MIN: Duration = Duration::from_secs(10);
/// How long a gap is reported: an operator should see it the next morning.
const GAP_TIME: Duration = Duration::from_secs(24 * 3600);
/// How many applied positions are remembered, to tell how old the missing entries are.
const SEEN_MAX: usize = 10_000;
/// The pause between reports and between uploads while the node shuts down.
const HURRIED_PAUSE: Duration = Duration::from_millis(50);

/// How a node keeps an archive.
#[derive(Clone, Debug)]
pub struct ArchiveOptions {
    #[cfg(feature = "storage")]
    pub address: Address,
    /// Entries wait at most this long until they are sent.
    pub interval: Duration,
    /// The time between two copies of the state.
    pub copy_interval: Duration,
    /// For how long each state can be restored; for ever if `None`.
    pub keep: Option<Duration>,
}

/// The archive of a node: its options, and how far it is.
#[derive(Debug)]
pub struct Archive {
    pub(crate) options: ArchiveOptions,
    progress: Mutex<Progress>,
    is_my_turn: watch::Sender<bool>,
    is_stopping: watch::Sender<bool>,
    noticed_rollback: Notify,
}

/// What can be wrong with an archive. Each problem begins and ends on its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Problem {
    /// This node cannot upload entries. The other problems concern the present writer only.
    Upload,
    /// Objects that the newest state needs were removed.
    Loss,
    Copy,
    Check,
    Retention,
    /// A copy of the cluster writes to the same archive.
    OtherHistory,
}

#[derive(Debug)]
struct Progress {
    archived: Position,
    /// Whether this node has checked that position in its present turn.
    is_verified: bool,
    /// When the leader last answered.
    answered: Instant,
    /// Whether the archive could be restored according to that answer.
    leader_has_copy: bool,
    /// When this node had applied which entry, for entries that the archive may lack.
    seen: VecDeque<(Index, Instant)>,
    is_behind: bool,
    /// The last entry in the archive at the last report, and since when it has been the last.
    advanced: (Index, Instant),
    /// The last states that this node could not archive, and when it found that.
    gap: Option<(RangeInclusive<Index>, Instant)>,
    problems: BTreeMap<Problem, String>,
    /// Why this node cannot write the archive until it is restarted.
    defect: Option<String>,
    /// Until when this node leaves the turn to others, because it could not upload.
    resting_until: Option<Instant>,
    /// Whether this node must not begin a history yet.
    is_suspended: bool,
    /// Whether the cluster was rolled back, and must not begin another history yet.
    is_held: bool,
    failures_total: u64,
}

/// How far the archive of a cluster is, as one of its nodes knows it.
///
/// ```
/// # use kv_node_archive as kv_server;
/// let status: kv_server::ArchiveStatus = serde_json::from_str(r#"{"last":900,"lag_s":0,"writes":true}"#)?;
/// assert!(status.writes && !status.behind);
/// # Ok::<(), serde_json::Error>(())
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ArchiveStatus {
    /// Whether it is this node's turn to write it.
    pub writes: bool,
    /// The last entry whose state can be restored; 0 if there is none.
    pub last: u64,
    /// For how many seconds the archive has lacked entries.
    pub lag_s: u64,
    /// Whether this is much longer than it should take.
    #[serde(default)]
    pub behind: bool,
    /// What is wrong at present: failed uploads, copies, checks or retention, missing objects, or a
    /// recent gap.
    pub problem: Option<String>,
}

impl Archive {
    pub fn new(options: ArchiveOptions) -> Archive {
        let progress = Progress {
            archived: Position::default(),
            is_verified: false,
            answered: Instant::now(),
            leader_has_copy: false,
            seen: VecDeque::new(),
            is_behind: false,
            advanced: (Index::ZERO, Instant::now()),
            gap: None,
            problems: BTreeMap::new(),
            defect: None,
            resting_until: None,
            is_suspended: false,
            is_held: false,
            failures_total: 0,
        };
        let is_my_turn = watch::Sender::new(false);
        let is_stopping = watch::Sender::new(false);
        Archive { options, progress: Mutex::new(progress), is_my_turn, is_stopping, noticed_rollback: Notify::new() }
    }

    /// Begins to write the archive whenever it is this node's turn.
    #[cfg(feature = "storage")]
    pub fn start(self: &Arc<Archive>, replica: &Replica<Store>, turns: Arc<Turns>) -> Archiving {
        // Until the leader says how far the archive is, it may lack everything.
        replica.keep_entries_after(Some(Index::ZERO));
        let mut tasks = JoinSet::new();
        tasks.spawn(report(self.clone(), replica.clone(), turns));
        tasks.spawn(writer::run(self.clone(), replica.clone()));
        Archiving { archive: self.clone(), replica: replica.clone(), tasks }
    }

    pub fn status(&self) -> ArchiveStatus {
        let progress = self.progress.lock();
        ArchiveStatus {
            writes: *self.is_my_turn.borrow(),
            last: if progress.archived.is_restorable { progress.archived.last.get() } else { 0 },
            lag_s: progress.lag().as_secs(),
            behind: progress.is_behind || progress.defect.is_some(),
            problem: progress.problem(),
        }
    }

    /// While it is suspended, this node uploads nothing, and misses nothing in the archive. That is
    /// for a new cluster that serves no client yet.
    pub fn set_suspended(&self, is_suspended: bool) {
        self.progress.lock().is_suspended = is_suspended;
    }

    /// Like a suspension, while the operator has to decide about a rollback.
    pub fn set_held(&self, is_held: bool) {
        let mut progress = self.progress.lock();
        progress.is_held = is_held;
        // The next history begins with nothing.
        progress.archived = Position::default();
    }

    fn is_suspended(&self) -> bool {
        self.progress.lock().is_idle()
    }

    /// How often this node has met a problem with the archive.
    pub fn failures_total(&self) -> u64 {
        self.progress.lock().failures_total
    }

    /// Opens the archive anew: credentials may have changed.
    #[cfg(feature = "storage")]
    async fn open(&self) -> Result<Location, writer::WriteError> {
        let address = self.options.address.clone();
        Ok(spawn_blocking(move || address.open(true)).await??)
    }

    /// Notes how far the archive is. Not necessarily further than before: it may have lost a copy.
    fn advance(&self, archived: Position) {
        let mut progress = self.progress.lock();
        (progress.archived, progress.is_verified) = (archived, true);
        if archived.is_restorable {
            progress.problems.remove(&Problem::Loss);
        }
    }

    fn fail(&self, problem: Problem, text: String) {
        let mut progress = self.progress.lock();
        progress.failures_total += 1;
        // A copy may end after the turn in which it began. The next writer has taken over by then.
        if problem == Problem::Upload || *self.is_my_turn.borrow() {
            progress.problems.insert(problem, text);
        }
    }

    fn clear(&self, problem: Problem) {
        self.progress.lock().problems.remove(&problem);
    }

    /// Leaves the turn to other nodes for this long.
    fn rest(&self, pause: Duration) {
        self.progress.lock().resting_until = Some(Instant::now() + pause);
    }

    /// Leaves the turn to other nodes for good.
    fn give_up(&self, defect: String) {
        self.progress.lock().defect = Some(defect);
        self.is_my_turn.send_replace(false);
    }

    fn can_try(&self) -> bool {
        let progress = self.progress.lock();
        let has_rested = progress.resting_until.is_none_or(|until| Instant::now() >= until);
        progress.defect.is_none() && !progress.is_idle() && has_rested
    }

    /// Whether the archive has no copy as far as the leader knows, and nothing keeps it from
    /// getting one.
    fn expects_copy(&self) -> bool {
        let progress = self.progress.lock();
        !progress.leader_has_copy && !progress.problems.contains_key(&Problem::Upload)
    }

    /// The archive is behind if it lacks entries that are older than this.
    fn lag_max(&self) -> Duration {
        (self.options.interval * INTERVALS_BEHIND).max(BEHIND_MIN)
    }

    /// Whether some node uploads entries, even if it cannot keep up with them.
    fn is_reachable(&self, now: Instant) -> bool {
        let progress = self.progress.lock();
        let has_advanced = now.duration_since(progress.advanced.1) < self.lag_max();
        (has_advanced || !progress.is_behind) && !progress.problems.contains_key(&Problem::Upload)
    }

    /// Sleeps this long, but only briefly once the node shuts down.
    async fn pause(&self, pause: Duration) {
        let mut is_stopping = self.is_stopping.subscribe();
        let hurried = async {
            // `self` has the sender, so this cannot fail.
            drop(is_stopping.wait_for(|is| *is).await);
            sleep(HURRIED_PAUSE).await;
        };
        tokio::select! {
            () = sleep(pause) => {}
            () = hurried => {}
        }
    }

    /// Notes what the leader has answered, if it has, and the last entry that this node has
    /// applied.
    fn hear(&self, answer: Option<Answer>, applied: Index, now: Instant) {
        let mut progress = self.progress.lock();
        let is_my_turn = match answer {
            Some(answer) => {
                (progress.answered, progress.leader_has_copy) = (now, answer.archived.is_restorable);
                // The node that writes knows better than the leader.
                if !progress.is_verified && (answer.is_verified || answer.archived > progress.archived) {
                    progress.archived = answer.archived;
                }
                answer.is_your_turn
            }
            None => *self.is_my_turn.borrow() && now.duration_since(progress.answered) < TURN_TIME_MAX,
        };
        self.is_my_turn.send_if_modified(|is| std::mem::replace(is, is_my_turn) != is_my_turn);
        if !is_my_turn {
            progress.is_verified = false;
            progress.problems.retain(|problem, _| *problem == Problem::Upload);
        }
        if !progress.is_idle() {
            progress.see(applied, now);
        }
        if progress.advanced.0 != progress.archived.last {
            progress.advanced = (progress.archived.last, now);
        }
        let behind = self.lag_max();
        let lag = progress.lag_at(now);
        let archived = progress.archived;
        match (progress.is_behind, lag > behind) {
            (false, true) => warn!(
                lag_s = lag.as_secs(),
                archived = archived.last.get(),
                applied = applied.get(),
                problem = progress.problem(),
                "the archive is behind: unarchived writes will be lost if all nodes are lost"
            ),
            (true, false) => info!(archived = archived.last.get(), "the archive is up to date again"),
            _ => {}
        }
        progress.is_behind = lag > behind;
    }
}

impl Progress {
    fn is_idle(&self) -> bool {
        self.is_suspended || self.is_held
    }

    fn problem(&self) -> Option<String> {
        let gap = self.gap.as_ref().filter(|(_, at)| at.elapsed() < GAP_TIME).map(|(lost, _)| {
            format!("it has a gap: the states from index {} to {} cannot be restored", lost.start(), lost.end())
        });
        let texts: Vec<&str> =
            self.defect.iter().chain(self.problems.values()).chain(&gap).map(String::as_str).collect();
        (!texts.is_empty()).then(|| texts.join("; "))
    }

    /// Notes that this node has applied this entry.
    fn see(&mut self, applied: Index, now: Instant) {
        let archived = if self.archived.is_restorable { self.archived.last } else { Index::ZERO };
        while self.seen.pop_front_if(|(index, _)| *index <= archived).is_some() {}
        // A restored node has higher indexes of its own until it joins its new cluster.
        while self.seen.pop_back_if(|(index, _)| *index > applied).is_some() {}
        let is_new = self.seen.back().is_none_or(|(last, _)| *last < applied);
        if is_new && applied > archived && self.seen.len() < SEEN_MAX {
            self.seen.push_back((applied, now));
        }
    }

    /// How long ago the first entry was seen that the archive lacks.
    fn lag_at(&self, now: Instant) -> Duration {
        self.seen.front().map_or(Duration::ZERO, |(_, at)| now.duration_since(*at))
    }

    fn lag(&self) -> Duration {
        self.lag_at(Instant::now())
    }
}

/// Whether the data of this node is fit for the archive.
fn is_able(replica: &Replica<Store>) -> bool {
    !matches!(
        replica.health().obstacle(),
        Some(
            Obstacle::Diverged
                | Obstacle::Halted
                | Obstacle::Stopped
                | Obstacle::Removed
                | Obstacle::OlderCopy
                | Obstacle::NoData
                | Obstacle::NotFounded
        )
    )
}

/// Asks the leader whose turn it is, and keeps in the log what the archive lacks.
async fn report(archive: Arc<Archive>, replica: Replica<Store>, turns: Arc<Turns>) {
    loop {
        let (archived, is_verified) = {
            let progress = archive.progress.lock();
            (progress.archived, progress.is_verified)
        };
        let summary = replica.summary();
        let is_leader = summary.role == Role::Leader;
        let status = replica.status();
        let report = Report {
            id: status.me.id.get(),
            can_write: is_able(&replica) && archive.can_try(),
            is_leader,
            applied: summary.applied,
            first_kept: replica.first_kept_entry(),
            archived,
            is_verified,
        };
        let answer = if is_leader {
            Some(turns.answer(report, status.configuration.all_voters().count() > 1, Instant::now()))
        } else {
            turns.forget();
            ask_leader(&replica, &report).await
        };
        archive.hear(answer, summary.applied, Instant::now());
        replica.keep_entries_after(Some(archive.progress.lock().archived.last));
        set_copier_alive(&replica, archive.is_reachable(Instant::now()));
        archive.pause(REPORT_PAUSE).await;
    }
}

/// Sends a report to the leader, if that is another node, and returns its answer.
async fn ask_leader(replica: &Replica<Store>, report: &Report) -> Option<Answer> {
    let summary = replica.summary();
    let leader = summary.leader.filter(|_| summary.role != Role::Leader)?;
    Answer::decode(&replica.calls().send(leader, report.encode()).await.ok()?)
}

impl Turns {
    /// Answers the report of another node. `None` if this is another request.
    pub fn answer_call(&self, request: &[u8], role: impl FnOnce() -> Role) -> Option<bytes::Bytes> {
        let report = Report::decode(request)?;
        let is_leader = role() == Role::Leader;
        let answer = if is_leader { self.answer(report, true, Instant::now()) } else { Answer::default() };
        Some(answer.encode())
    }
}
