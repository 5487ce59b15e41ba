//! The traits that an embedder implements: the state machine and, if it brings its own, the log.
//! The transport is in [`crate::transport`].

pub(crate) mod digest;

use std::error::Error;
use std::ops::Range;
use std::{fmt, io};

use bytes::Bytes;

use crate::driver::audit::Audit;
use crate::types::{Entry, EntryId, Index, Term};

/// The data that is replicated, and its commands. This is the one trait that every embedder
/// implements.
///
/// kv-repl itself stores, hashes and checkpoints the data of replication: sessions, members and the
/// replicated clock.
///
/// # Contract
///
/// `apply` must be deterministic: the same commands in the same order give the same state, outcomes
/// and digest on every machine. It must not read a clock, a random source or an unordered map. For
/// an unknown command it returns an outcome that says so: the command may come from a node of a
/// newer release. A panic stops the node, and then every other node that applies the same command:
/// see [the lifecycle](crate::guides::lifecycle).
///
/// `apply` may be slow, but must not wait for anything that waits for this node. Commands that take
/// microseconds are applied on the runtime's thread, slower ones on a separate thread. `save` and
/// `load` run on threads of their own and may take any time.
///
/// # Example
///
/// A complete ledger of accounts:
///
/// ```
/// use std::collections::BTreeMap;
/// use std::io::{Read, Write};
///
/// use kv_repl::{BoxError, Bytes, StateMachine, types::Index};
///
/// /// The command `alice 5` adds 5 to the account of Alice.
/// #[derive(Clone, Default)]
/// struct Ledger(BTreeMap<String, i64>);
///
/// impl StateMachine for Ledger {
///     type Command = String;
///     type Outcome = Option<i64>;
///     type View = Ledger;
///
///     fn create(_secret: [u8; 32]) -> Self {
///         Ledger::default()
///     }
///     fn apply(&mut self, _index: Index, _stamp_ms: u64, command: &Bytes) -> Option<i64> {
///         let (name, amount) = std::str::from_utf8(command).ok()?.split_once(' ')?;
///         let account = self.0.entry(name.to_owned()).or_default();
///         *account = account.checked_add(amount.parse().ok()?)?;
///         Some(*account)
///     }
///     fn view(&self) -> Ledger {
///         self.clone()
///     }
///     fn save(view: &Ledger, out: &mut dyn Write) -> std::io::Result<()> {
///         view.0.iter().try_for_each(|(name, amount)| writeln!(out, "{name} {amount}"))
///     }
///     fn load(input: &mut dyn Read) -> Result<Self, BoxError> {
///         let mut ledger = Ledger::default();
///         for line in std::io::read_to_string(input)?.lines() {
///             ledger.apply(Index::ZERO, 0, &Bytes::copy_from_slice(line.as_bytes())).ok_or("not an account")?;
///         }
///         Ok(ledger)
///     }
/// }
/// ```
pub trait StateMachine: Sized + Send + Sync + 'static {
    /// A command that clients send. It is replicated and applied as bytes.
    type Command: Into<Bytes>;
    /// The answer to a command.
    type Outcome: Send + 'static;
    /// A frozen image of the state. It is cheap to take and to clone, and later commands do not
    /// change it.
    type View: Clone + Send + Sync + 'static;

    /// The highest feature level that this version of the state machine supports. Raise it in a
    /// version that adds commands or saves its state in another form. The cluster's level rises
    /// when every member supports a higher one. Until then, the new commands must not be used: see
    /// [`StateMachine::set_level`].
    const LEVEL_MAX: u16 = 1;

    /// Sets the feature level of the cluster, from the next command on. The level never falls. All
    /// replicas get this call at the same position in the log, and also after
    /// [`StateMachine::load`]; before the first call the level is 1.
    ///
    /// The commands, outcomes and saved bytes must depend on this level, and never on the version
    /// of the program: nodes of two versions run side by side during an upgrade. By default, this
    /// does nothing.
    fn set_level(&mut self, _level: u16) {}

    /// Creates the empty state of a new cluster. The secret is the same on every node, and clients
    /// do not know it.
    fn create(secret: [u8; 32]) -> Self;

    /// Executes a command. `index` is the position of its entry in the log, `stamp_ms` the
    /// replicated clock in milliseconds.
    fn apply(&mut self, index: Index, stamp_ms: u64, command: &Bytes) -> Self::Outcome;

    /// Shows the commands that are probably applied next, so that a large state can load what they
    /// need all at once. This is only a hint: some may be duplicates that are never applied, and
    /// replicas get different calls. So it must change no outcome. By default, this does nothing.
    fn prefetch_for<'a>(&self, _commands: impl Iterator<Item = &'a [u8]>) {}

    /// Whether applying this encoded command may take more than a few milliseconds. Such a command
    /// is never applied on the event loop, where it would delay heartbeats and could cost the
    /// leadership. Other commands are judged by the time that the last ones took. By default, no
    /// command is slow.
    fn is_slow(_command: &[u8]) -> bool {
        false
    }

    /// About how much memory an outcome keeps, for
    /// [`outcome_bytes_max`](crate::ReplicaConfig::outcome_bytes_max). By default, none.
    fn outcome_bytes(_outcome: &Self::Outcome) -> u64 {
        0
    }

    /// A copy of an outcome, and the most memory that it can keep alive. Without it, the outcome of
    /// an owned command is not kept.
    fn copy_outcome(_outcome: &Self::Outcome) -> Option<(Self::Outcome, u64)> {
        None
    }

    /// Appends the bytes of an outcome, if they are a cheaper way to keep it than a
    /// [copy](Self::copy_outcome). Returns whether it has. By default, none is encoded.
    fn encode_outcome(_outcome: &Self::Outcome, _out: &mut Vec<u8>) -> bool {
        false
    }

    /// Decodes the bytes of [`encode_outcome`](Self::encode_outcome), which this process has made.
    fn decode_outcome(_bytes: &[u8]) -> Option<Self::Outcome> {
        None
    }

    /// Whether a command with this outcome was refused. Then its receipt does not count.
    fn is_failure(_outcome: &Self::Outcome) -> bool {
        false
    }

    /// Advances the replicated clock to `stamp_ms`, for an entry without a command. A state machine
    /// in which data expires removes it here. By default, this does nothing.
    fn advance_clock(&mut self, _stamp_ms: u64) {}

    /// The time at which data expires next, or expired if it has not been removed yet. If no
    /// command arrives until then, the leader appends an entry that only advances the clock. By
    /// default, nothing expires.
    fn next_deadline_ms(&self) -> Option<u64> {
        None
    }

    /// Returns the encoded command with each TTL replaced by `extend` of it, in milliseconds;
    /// `None` if it has none. A TTL is a time that counts from the `stamp_ms` of the command.
    ///
    /// The replicated clock can be behind, and then catches up: for example, if all nodes restart
    /// and one clock is wrong. Meanwhile the leader calls this before it appends a command, so that
    /// no TTL ends early. By default, commands have no TTL.
    fn extend_ttls(_command: &[u8], _extend: &mut dyn FnMut(u64) -> u64) -> Option<Bytes> {
        None
    }

    /// The same for a state machine that needs the `stamp_ms` which the command will get. By
    /// default, this calls [`extend_ttls`](Self::extend_ttls).
    fn extend_ttls_at(command: &[u8], _stamp_ms: u64, extend: &mut dyn FnMut(u64) -> u64) -> Option<Bytes> {
        Self::extend_ttls(command, extend)
    }

    /// The encoded command with which the replicated clock steps from `from_ms` to the `stamp_ms`
    /// of that command; `None` if this feature level has none. It must move the deadlines in the
    /// state by as much, so that each has as much time left as before. Those that were set before
    /// the entry `first` should stay, because the clock was right then.
    ///
    /// The leader appends it when the clocks of a majority were set by more than ten seconds,
    /// forward or back. By default, there is no such command: stamps never go back, and approach
    /// those clocks at half or double speed.
    fn clock_step(_level: u16, _from_ms: u64, _first: Index) -> Option<Bytes> {
        None
    }

    /// The `from_ms` and the `stamp_ms` of the last [step](Self::clock_step). If it went back, and
    /// the nodes restart with clocks that undo it, that does not count as time that has passed.
    fn last_clock_step(&self) -> Option<(u64, u64)> {
        None
    }

    /// The current state, as an image that later commands do not change.
    fn view(&self) -> Self::View;

    /// A hash of the whole state. Equal states must have equal digests, and different states
    /// different ones. The replicas compare their digests while commands are written, every ten
    /// seconds by default.
    ///
    /// By default, this is the SHA-256 of the bytes that [`StateMachine::save`] writes. A node
    /// computes that at its start, and for each comparison from a view, while commands go on. If
    /// that takes long, comparisons become rarer, so that they take about a fifth of a core at
    /// most. If `save` fails, the node logs the error and misses that comparison.
    ///
    /// If default digests differ, a node first saves and loads its state 8 to 64 times, to see
    /// whether [`save` is the cause](crate::status::ReplicaStatus::is_save_nondeterministic). It
    /// needs room for one more copy of the state. A node that was outvoted sends no snapshot
    /// meanwhile. After two seconds, it also stops serving and leading as soon as two copies in a
    /// row are equal, until the check ends.
    ///
    /// A digest of your own must be quick: it also runs on the runtime, and for each
    /// [`status`](crate::Replica::status).
    ///
    /// # Panics
    ///
    /// If your program calls the default itself, and `save` fails.
    fn digest(&self) -> [u8; 32] {
        digest::of_saved_bytes(self)
    }

    /// Prepares to verify about `bytes_max` of the state in memory, for example against checksums.
    /// The default, `None`, means that there is no audit. Implement this if
    /// [`StateMachine::digest`] does not read the state: a flipped bit does not change such a hash.
    ///
    /// `from` is empty, or the `next` of the last slice; commands were applied since. The state is
    /// locked during this call, so take a view here, and do the work in the returned [`Audit`]. If
    /// that fails, the node stops and [should be opened
    /// again](crate::health::Health::starts_again).
    fn audit(&self, from: &[u8], bytes_max: u64) -> Option<Audit> {
        let _ = (from, bytes_max);
        None
    }

    /// Writes `view` in the form that [`StateMachine::load`] reads. Equal states must give equal
    /// bytes, so sort the entries of a `HashMap`, or use a `BTreeMap`.
    ///
    /// Each write of at least 1 KiB ends a block of the file, and a replica does not receive blocks
    /// that its own last checkpoint has. For a large state in which little changes, write small
    /// ranges of it with one call each, and let their boundaries depend on the data, not on its
    /// position.
    ///
    /// # Errors
    ///
    /// Any error of writing to `out`. An error made from a
    /// [`StateCorruption`](crate::machine::StateCorruption) stops the node, as a failed audit does.
    fn save(view: &Self::View, out: &mut dyn io::Write) -> io::Result<()>;

    /// Writes the same bytes as [`StateMachine::save`], which it calls by default. Checkpoints are
    /// written with it. A view that shares memory with the state can release what it has written,
    /// so that commands need not copy that any more.
    ///
    /// # Errors
    ///
    /// Any error of writing to `out`.
    fn save_owned(view: Self::View, out: &mut dyn io::Write) -> io::Result<()> {
        Self::save(&view, out)
    }

    /// About how many bytes [`StateMachine::save`] writes for `view`. A node does not begin a
    /// checkpoint for which its disk has no room. By default this is unknown, and only a full disk
    /// ends a checkpoint.
    ///
    /// While the state changes, a node also asks every few seconds, to judge its free disk space.
    /// After the first `None`, it goes by the size of its newest checkpoint.
    fn saved_bytes(view: &Self::View) -> Option<u64> {
        let _ = view;
        None
    }

    /// The limit on the size of the data, if the state has one.
    fn memory_limit(_view: &Self::View) -> Option<u64> {
        None
    }

    /// Reads a state that [`StateMachine::save`] has written. kv-repl verifies the bytes with
    /// checksums of its own.
    ///
    /// # Errors
    ///
    /// The state cannot be read. If a newer version has written it, return an [`io::Error`] of the
    /// kind [`Unsupported`](io::ErrorKind::Unsupported): the node then refuses to start, and leaves
    /// the file unchanged.
    fn load(input: &mut dyn io::Read) -> Result<Self, BoxError>;
}

/// An error of an embedder's log or state machine.
pub type BoxError = Box<dyn Error + Send + Sync>;

/// Stores the entries and the hard state. Only one thread at a time calls it.
///
/// After an error, the log must be reopened before it is used again. The exception is
/// [`LogError::disk_full`]: the log has written nothing then, and the call is repeated after a
/// while.
///
#[doc = include_str!("../doc/memory_log.md")]
pub trait Log: Send + 'static {
    /// Reads written entries from other threads.
    type Reader: LogReader;

    /// Appends consecutive entries and, if `state` is given, replaces the state blob. The first
    /// index is at most one above the last entry. If the log already has an entry at that index,
    /// the new entries replace all entries from there on, or none of them. Nothing is durable
    /// before [`Log::sync`] returns.
    ///
    /// # Errors
    ///
    /// The log could not be written.
    fn append(&mut self, entries: &[Entry], state: Option<&[u8]>) -> Result<(), LogError>;

    /// Removes all entries. The next entry is the one after `base`. This follows a checkpoint that
    /// was received.
    ///
    /// # Errors
    ///
    /// As for [`Log::append`].
    fn reset(&mut self, base: EntryId) -> Result<(), LogError>;

    /// Removes the entries up to and including `upto`, which a checkpoint covers.
    ///
    /// # Errors
    ///
    /// As for [`Log::append`].
    fn truncate_prefix(&mut self, upto: EntryId) -> Result<(), LogError>;

    /// Returns when everything written so far is durable.
    ///
    /// # Errors
    ///
    /// Some data may not be durable. This error is final even if the disk is full.
    fn sync(&mut self) -> Result<(), LogError>;

    /// Whether the methods may block, for example on a disk. Then a thread of its own calls them.
    /// If they never block, the event loop calls them itself, which saves each write two thread
    /// switches; a full log is then a final error.
    fn waits(&self) -> bool {
        true
    }

    /// The newest state blob.
    fn state(&self) -> Option<Bytes>;

    /// Durable data that can no longer be read. The default is for a log that cannot detect
    /// corruption. A corrupt log accepts only state blobs and [`Log::repair`], no new entries.
    fn damage(&self) -> LogCorruption {
        LogCorruption::default()
    }

    /// Replaces lost entries with correct ones from another node, and returns when they are
    /// durable.
    ///
    /// # Errors
    ///
    /// As for [`Log::append`], or the log does not support repairs.
    fn repair(&mut self, entries: &[Entry]) -> Result<(), LogError> {
        let _ = entries;
        Err(LogError::new("this log cannot be repaired"))
    }

    /// Verifies what is stored while the node runs, on a thread of its own. The default verifies
    /// nothing.
    fn scrubber(&self) -> Option<Box<dyn LogScrubber>> {
        None
    }

    /// Stores copies of entries again whose stored bytes are corrupt, and returns when they are
    /// durable. Leaves out those that are intact, and those that were replaced or removed
    /// meanwhile. Returns how many it has stored. A log with a [`LogScrubber`] needs this.
    ///
    /// # Errors
    ///
    /// As for [`Log::append`], or the log does not support repairs.
    fn repair_suspects(&mut self, copies: &[Entry]) -> Result<u64, LogError> {
        let _ = copies;
        Err(LogError::new("this log cannot be repaired"))
    }

    /// A reader for the written entries.
    fn reader(&self) -> Self::Reader;
}

/// Finds corruption in a log before the data is needed. [`Log::scrubber`] makes it.
///
/// ```
/// use kv_repl::storage::Log;
///
/// let dir = tempfile::tempdir()?;
/// let (log, _) = kv_wal::Log::open(dir.path(), kv_wal::Options::default().with_segment_bytes(1 << 20))?;
/// let mut scrubber = Log::scrubber(&log).expect("a log on files has one");
/// while !scrubber.step(1 << 20)?.is_finished {}
/// assert!(scrubber.suspects(1 << 20).is_none());
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub trait LogScrubber: Send + 'static {
    /// Verifies the next part of the log: about `bytes_max` bytes, read from the disk itself. After
    /// the last part, it starts again with the first one.
    ///
    /// # Errors
    ///
    /// The part could not be verified. The next call tries again. Corruption is not an error.
    fn step(&mut self, bytes_max: usize) -> Result<ScrubbedPart, LogError>;

    /// The entries that the next start would lose because of the corruption that was found, and
    /// that have not been repaired since: the first ones of them, with about `bytes_max` bytes.
    fn suspects(&self, bytes_max: usize) -> SuspectEntries;
}

/// What a [`LogScrubber`] has found in one step.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ScrubbedPart {
    /// Bytes verified.
    pub bytes: u64,
    /// The corrupt places, for the log of the node.
    pub flaws: Vec<String>,
    /// Whether the next start could miss the newest state blob.
    pub is_state_suspect: bool,
    /// Whether this was the last part.
    pub is_finished: bool,
}

/// Entries whose stored bytes are corrupt.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SuspectEntries {
    /// Copies of those that can still be read, for example because only their surroundings are
    /// corrupt, or because the system still has them in memory.
    pub readable: Vec<Entry>,
    /// The others, in ascending ranges.
    pub unreadable: Vec<Range<Index>>,
}

impl SuspectEntries {
    /// Whether there are none.
    pub fn is_none(&self) -> bool {
        self.readable.is_empty() && self.unreadable.is_empty()
    }
}

/// The data that a log has lost.
///
/// ```
/// use kv_repl::storage::LogCorruption;
/// use kv_repl::types::Index;
///
/// let ranges = vec![(Index::new(4), Some(Index::new(6))), (Index::new(9), None)];
/// let damage = LogCorruption { ranges, is_state_in_doubt: false }; // entries 4 to 6, and from 9 on
/// assert!(!damage.is_none());
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LogCorruption {
    /// Lost ranges of entries in ascending order, each as its first and last entry. The end of the
    /// last range may be unknown.
    pub ranges: Vec<(Index, Option<Index>)>,
    /// Whether a newer state blob than the one of [`Log::state`] may be lost.
    pub is_state_in_doubt: bool,
}

impl LogCorruption {
    /// Whether nothing is lost.
    pub fn is_none(&self) -> bool {
        self.ranges.is_empty() && !self.is_state_in_doubt
    }
}

/// Reads entries from any thread while the log is written.
///
/// ```
#[doc = include_str!("../doc/log.md")]
/// log.append(&[entry(1, 1), entry(1, 2)], None)?;
/// log.sync()?;
/// let reader = log.reader();
/// let all = reader.base().index.next()..reader.last().index.next();
/// assert_eq!(reader.read(all, 1 << 20)?.len(), 2);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub trait LogReader: Clone + Send + Sync + 'static {
    /// The entries of `range`: as many as fit in `bytes_max`, but at least one.
    ///
    /// # Errors
    ///
    /// The log does not have the range, or an entry is corrupt.
    fn read(&self, range: Range<Index>, bytes_max: usize) -> Result<Vec<Entry>, LogError>;

    /// The entry before the first one in the log.
    fn base(&self) -> EntryId;

    /// The last entry, or the base if the log is empty.
    fn last(&self) -> EntryId;

    /// The first entry of each term in the log.
    fn term_runs(&self) -> Vec<EntryId>;

    /// How many bytes of storage the entries after `index` take, including everything that the log
    /// stores around them. This decides when a
    /// [checkpoint](crate::ReplicaConfig::checkpoint_log_bytes) is due. The call comes between
    /// commands, so it should take only microseconds. If it returns `None`, the default, only the
    /// bytes of the entries are counted.
    fn bytes_after(&self, index: Index) -> Option<u64> {
        let _ = index;
        None
    }
}

/// A [`LogReader`] whose type does not matter.
pub(crate) trait StoredEntries: Send + Sync {
    fn entries(&self, range: Range<Index>, bytes_max: usize) -> Result<Vec<Entry>, LogError>;

    /// The first entry that the log has, or will have.
    fn first_kept(&self) -> Index;

    fn bytes_kept_after(&self, index: Index) -> Option<u64>;
}

impl<R: LogReader> StoredEntries for R {
    fn entries(&self, range: Range<Index>, bytes_max: usize) -> Result<Vec<Entry>, LogError> {
        self.read(range, bytes_max)
    }

    fn bytes_kept_after(&self, index: Index) -> Option<u64> {
        self.bytes_after(index)
    }

    fn first_kept(&self) -> Index {
        self.base().index.next()
    }
}

/// An error of a log.
///
/// ```
/// use kv_repl::storage::LogError;
///
/// fn write(disk: impl FnOnce() -> std::io::Result<()>) -> Result<(), LogError> {
///     disk().map_err(|error| match error.kind() {
///         std::io::ErrorKind::StorageFull => LogError::disk_full(error),
///         _ => LogError::new(error),
///     })
/// }
/// assert!(write(|| Err(std::io::ErrorKind::StorageFull.into())).unwrap_err().is_disk_full());
/// ```
#[derive(Debug)]
pub struct LogError {
    source: BoxError,
    is_disk_full: bool,
}

impl LogError {
    /// Wraps an error of the log.
    pub fn new(source: impl Into<BoxError>) -> Self {
        LogError { source: source.into(), is_disk_full: false }
    }

    /// There is no room. The log has written nothing, and the same call can succeed later.
    pub fn disk_full(source: impl Into<BoxError>) -> Self {
        LogError { source: source.into(), is_disk_full: true }
    }

    /// Whether [`LogError::disk_full`] made this error.
    pub fn is_disk_full(&self) -> bool {
        self.is_disk_full
    }
}

impl fmt::Display for LogError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.source)
    }
}

impl Error for LogError {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        self.source.source()
    }
}

/// The term of the entry at this index, if the log has one.
pub(crate) fn term_at<R: LogReader>(reader: &R, id: EntryId) -> Option<Term> {
    if id.index == reader.base().index {
        return Some(reader.base().term);
    }
    let within = id.index > reader.base().index && id.index <= reader.last().index;
    let runs = reader.term_runs();
    let run = runs.iter().rev().find(|run| run.index <= id.index);
    run.filter(|_| within).map(|run| run.term)
}

#[cfg(test)]
mod tests {
    use sha2::{Digest, Sha256};

    use super::*;
    use crate::driver::test_util::Counter;

    /// A counter without a digest of its own.
    struct Plain(Counter);

    impl StateMachine for Plain {
        type Command = Bytes;
        type Outcome = u64;
        type View = u64;

        fn create(secret: [u8; 32]) -> Plain {
            Plain(Counter::create(secret))
        }

        fn apply(&mut self, index: Index, stamp_ms: u64, command: &Bytes) -> u64 {
            self.0.apply(index, stamp_ms, command)
        }

        fn view(&self) -> u64 {
            self.0.view()
        }

        fn save(view: &u64, out: &mut dyn io::Write) -> io::Result<()> {
            Counter::save(view, out)
        }

        fn load(input: &mut dyn io::Read) -> Result<Plain, BoxError> {
            Counter::load(input).map(Plain)
        }
    }

    #[test]
    fn the_default_digest_is_the_hash_of_the_saved_bytes() {
        let [mut one, mut other] = [(); 2].map(|()| Plain::create([7; 32]));
        one.apply(Index::new(2), 0, &Bytes::new());
        assert_ne!(one.digest(), other.digest());
        other.apply(Index::new(2), 0, &Bytes::new());
        assert_eq!(one.digest(), other.digest());
        assert_eq!(one.digest()[..], Sha256::digest(1u64.to_le_bytes())[..]);
    }

    #[test]
    fn a_log_in_doubt_about_its_state_is_damaged() {
        assert!(LogCorruption::default().is_none());
        assert!(!LogCorruption { ranges: Vec::new(), is_state_in_doubt: true }.is_none());
    }
}
