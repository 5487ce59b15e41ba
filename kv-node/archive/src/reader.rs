//! Reads an archive: computes a state from a copy and the entries after it, and checks every
//! object. Nothing is used before its hash is right.
//!
//! A program for the command line calls this, so it blocks. Some objects are fetched ahead.

mod repeated;
pub(crate) mod shards;

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read};
use std::ops::RangeInclusive;

use bytes::{Buf, Bytes};
use futures::StreamExt;
use futures::stream::{self, BoxStream};
use kv_node_util::hex::parse_hash;
use kv_repl::types::EntryId;
use kv_repl::unstable::{Replay, ReplayError};
use kv_store::backup::{Backup, BackupError, BackupSummary};
use kv_store::unstable::{ReadViewExt, StoreExt};
use kv_store::{Index, ReadView, Store, backup};
use thiserror::Error;
use tokio::runtime::Runtime;

use super::format::{Copy, FormatError, Part, Piece};
use super::names::{CopyName, Object, PieceName};
use super::place::{Address, Location, PlaceError, reason};
use super::ranges::{Hints, Machine, Undecided};
use super::replay::{Compared, Findings, Replaying};
use super::target::{Target, TargetError};
use super::{History, HistoryId, Span, Write, survey};

/// How many objects are fetched at a time. Each has some megabytes.
const AHEAD: usize = 4;

/// An archive that is open for reading.
pub struct Reader {
    runtime: Runtime,
    place: Location,
}

/// Why a state cannot be read from an archive.
#[derive(Debug, Error)]
pub enum ReadError {
    #[error("{0}")]
    Location(#[from] PlaceError),
    #[error("operating system error: {0}")]
    System(#[from] io::Error),
    #[error("{0}")]
    Target(#[from] TargetError),
    /// The object cannot be read now, but it may be whole.
    #[error("cannot read {name}: {}", reason(.source))]
    Unavailable { name: String, source: object_store::Error },
    #[error("{name} is missing")]
    Missing { name: String },
    #[error("{name} cannot be used: {reason}")]
    Damaged { name: String, reason: String },
    #[error("entry {0} cannot be applied: {1}")]
    Replay(Index, ReplayError),
    #[error(
        "state hash mismatch after entry {0}: the replayed state does not match the hash that the cluster recorded"
    )]
    Differs(Index),
    #[error("cannot skip entry {0}: only undecided entries can be skipped")]
    NotUndecided(Index),
}

/// A state that was computed from an archive.
pub struct Restored {
    pub store: Store,
    pub summary: BackupSummary,
    pub findings: Findings,
}

/// What is wrong with a history.
#[derive(Debug, Default)]
pub struct Verified {
    pub problems: Vec<ReadError>,
    pub undecided: Vec<Undecided>,
    /// The last entry after which the state had the recorded hash.
    pub matches_at: Option<Index>,
}

impl Verified {
    pub fn is_well(&self) -> bool {
        self.problems.is_empty() && self.undecided.is_empty()
    }

    fn add(&mut self, findings: Findings) {
        // After an undecided entry, another hash only shows that the replay has guessed wrong.
        let is_unexplained = |index: &Index| findings.undecided.range(..=*index).next().is_none();
        self.problems.extend(findings.differs_at.iter().copied().filter(is_unexplained).map(ReadError::Differs));
        self.undecided.extend(findings.undecided.into_values());
        self.matches_at = self.matches_at.max(findings.matches_at);
    }
}

impl ReadError {
    /// Whether another object may help.
    fn is_damage(&self) -> bool {
        matches!(self, ReadError::Missing { .. } | ReadError::Damaged { .. })
    }
}

impl Reader {
    pub fn open(address: &Address) -> Result<Reader, ReadError> {
        Reader::of(address.open(false)?)
    }

    /// Opens the archive as a node does: it creates a missing directory, and gives up soon.
    pub fn open_for_node(address: &Address) -> Result<Reader, ReadError> {
        Reader::of(address.open(true)?)
    }

    /// Opens the archive for a look at its names: it gives up soon, and creates nothing.
    pub fn open_briefly(address: &Address) -> Result<Reader, ReadError> {
        Reader::of(address.open_for_test()?)
    }

    fn of(place: Location) -> Result<Reader, ReadError> {
        Ok(Reader {
            runtime: tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?,
            place,
        })
    }

    /// What the archive has, by cluster and history.
    pub fn histories(&self) -> Result<BTreeMap<HistoryId, History>, ReadError> {
        self.histories_of("")
    }

    /// What the archive has of the clusters whose ids begin with these lowercase hex digits. The
    /// objects of the others are not listed.
    pub fn histories_of(&self, prefix: &str) -> Result<BTreeMap<HistoryId, History>, ReadError> {
        let mut histories = BTreeMap::new();
        for cluster in self.clusters()?.iter().filter(|cluster| cluster.starts_with(prefix)) {
            let names = self.runtime.block_on(self.place.list(cluster)).map_err(PlaceError::from)?;
            histories.extend(History::of_names(names.iter().map(String::as_str)));
        }
        Ok(histories)
    }

    /// The newest complete copy of each history that has one, with the records of slots after it.
    /// No entries are listed, so the cost does not grow with the writes in the archive.
    pub fn last_copies(&self) -> Result<Vec<(HistoryId, History)>, ReadError> {
        let mut found = Vec::new();
        for cluster in self.clusters()?.iter().filter_map(|folder| parse_hash(folder.as_bytes())) {
            for number in self.runtime.block_on(survey::numbers_of(&self.place, cluster))? {
                let id = HistoryId { cluster, number };
                found.extend(self.runtime.block_on(survey::last_copy(&self.place, id))?.map(|history| (id, history)));
            }
        }
        Ok(found)
    }

    /// The folders of the clusters. Foreign folders beside them may be huge or unreadable.
    fn clusters(&self) -> Result<Vec<String>, PlaceError> {
        Ok(self.runtime.block_on(self.place.clusters())?)
    }

    /// Computes a state. The secret is that of the new cluster. `seen` gets each corrupt object
    /// that was not needed, because another one has the same.
    pub fn restore(
        &self,
        id: HistoryId,
        history: &History,
        target: Target,
        (secret, hints): ([u8; 32], &Hints),
        seen: &mut Seen,
    ) -> Result<Restored, ReadError> {
        self.check_unique(id, history, target)?;
        let replay = self.load_best(id, history, target, (secret, hints), seen)?;
        let mut state = Replaying::new(replay, &history.hashes, Compared::Last);
        self.follow(id, history, &mut state, target, seen)?;
        let mut store = state.store().fork();
        let last = state.last();
        let mut findings = state.findings();
        if let Some(index) = hints.skipped.iter().find(|index| !findings.undecided.contains_key(index)) {
            return Err(ReadError::NotUndecided(*index));
        }
        // Whatever was assumed before a hash that matches has led to the right state.
        findings.undecided.retain(|index, _| Some(*index) > findings.matches_at);
        self.settle(id, history, state, &mut findings);
        let summary = summarize(&store, last, id);
        if hints.secret.is_some() {
            let settings = store.settings_bytes();
            (store, _) = backup::read(&mut Made::of(&store, last, id), secret).expect("a new backup is whole");
            store.keep_hash_function();
            store.replace_settings(&settings);
        }
        Ok(Restored { store, summary, findings })
    }

    /// Calls `visit` with each write between these times that follows a full copy without a gap.
    pub fn writes(
        &self,
        id: HistoryId,
        history: &History,
        times_ms: RangeInclusive<u64>,
        visit: &mut dyn FnMut(&Write),
    ) -> Result<(), ReadError> {
        let spans = history.spans();
        spans.first().ok_or(TargetError::Nothing)?;
        let hints = Hints { lists_writes: true, ..Hints::default() };
        for period in history.periods().into_iter().filter(|period| period.overlaps(&times_ms)) {
            let before = Target::TimeIn(period, times_ms.start().saturating_sub(1));
            let until = Target::TimeIn(period, *times_ms.end());
            for Span { from, to } in spans.iter().filter(|span| until.allows(span.from) && !before.allows(span.to)) {
                let mut copies =
                    history.copies.iter().filter(|copy| (from.index..=to.index).contains(&copy.last.index));
                let first = copies.next().expect("a span begins with a copy");
                let copy = copies.rfind(|copy| before.allows(copy.point())).unwrap_or(first);
                let mut state = Replaying::new(self.load(id, *copy, [0; 32], &hints)?, &[], Compared::Last);
                state.visit = Some(Box::new(|write: &Write| {
                    if !before.allows(write.at) {
                        visit(write);
                    }
                }));
                self.follow(id, history, &mut state, until, &mut Seen::default())?;
            }
        }
        Ok(())
    }

    /// Looks for proof of undecided entries in those after the state, and in the next copy. What
    /// cannot be read proves nothing.
    fn settle(&self, id: HistoryId, history: &History, mut state: Replaying<'_>, findings: &mut Findings) {
        if findings.undecided.is_empty() {
            return;
        }
        let next = history.copies.iter().find(|copy| copy.last.index >= state.last().index);
        let until = next.map_or(Target::Newest, |copy| Target::Index(copy.last.index));
        let _ = self.follow(id, history, &mut state, until, &mut Seen::default());
        let later = state.findings();
        drop(state);
        findings.undecided.retain(|index, _| later.undecided.contains_key(index));
        if let Some(Ok(copy)) = next.map(|copy| self.load(id, *copy, [0; 32], &Hints::default())) {
            findings.settle_by(&copy.machine().store);
        }
    }

    /// Reads every object of a history. Where entries lead to a copy or a recorded hash, both must
    /// have the same state.
    pub fn verify(&self, id: HistoryId, history: &History, hints: &Hints) -> Result<Verified, ReadError> {
        let mut seen = Seen::default();
        let mut verified = Verified::default();
        let mut state = None::<Replaying<'_>>;
        for copy in &history.copies {
            let mut findings = Findings::default();
            if let Some(earlier) = &mut state {
                let followed = self.follow(id, history, earlier, Target::Index(copy.last.index), &mut seen);
                seen.note(followed)?;
                findings = earlier.findings();
                if earlier.last() == copy.last && findings.is_certain() {
                    let Some(summary) = seen.note(self.check(id, *copy))? else { continue };
                    if summarize(earlier.store(), copy.last, id).hash == summary.hash {
                        continue;
                    }
                    seen.problems.push(self.damaged(
                        id,
                        Object::Whole(*copy),
                        "replaying the preceding entries produces a different state",
                    ));
                }
            }
            // Later states are restored from this copy, so they are verified from it too.
            if let Some(loaded) = seen.note(self.load(id, *copy, [0; 32], hints))? {
                findings.settle_by(&loaded.machine().store);
                verified.add(findings);
                state = Some(Replaying::new(loaded, &history.hashes, Compared::All));
            }
        }
        if let Some(state) = &mut state {
            let followed = self.follow(id, history, state, Target::Newest, &mut seen);
            seen.note(followed)?;
            verified.add(state.findings());
        }
        let rest: Vec<PieceName> =
            history.pieces.iter().filter(|piece| !seen.pieces.contains(piece)).copied().collect();
        let mut rest = self.pieces(id, rest);
        while let Some((_, piece)) = self.runtime.block_on(rest.next()) {
            seen.note(piece)?;
        }
        for index in &history.slots {
            seen.note(self.read_slots(id, *index))?;
        }
        verified.problems.append(&mut seen.problems);
        Ok(verified)
    }

    /// Applies the entries after a state, up to the target or the first gap. Corrupt objects must
    /// not end it sooner.
    fn follow(
        &self,
        id: HistoryId,
        history: &History,
        state: &mut Replaying<'_>,
        target: Target,
        seen: &mut Seen,
    ) -> Result<(), ReadError> {
        let target = target.within(history);
        let mut usable = history.clone();
        let mut planned = None;
        let mut earlier = None;
        loop {
            let wanted = usable.pieces_after(state.last().index).take_while(|piece| target.includes(piece.first, 0));
            let wanted: Vec<PieceName> = wanted.copied().collect();
            let end = *planned.get_or_insert(wanted.last().map_or(state.last().index, |piece| piece.last.index));
            let mut pieces = self.pieces(id, wanted);
            let problem = loop {
                let Some((name, piece)) = self.runtime.block_on(pieces.next()) else {
                    if let Some(problem) = earlier.take_if(|_| state.last().index < end) {
                        return Err(problem);
                    }
                    seen.problems.extend(earlier);
                    return Ok(());
                };
                seen.pieces.insert(name);
                let piece = match piece.and_then(|piece| self.check_place(id, name, piece, state)) {
                    Err(problem) if problem.is_damage() => {
                        usable.forget(&name);
                        break problem;
                    }
                    piece => piece?,
                };
                let last = state.last().index;
                for entry in piece.entries.iter().filter(|entry| entry.index() > last) {
                    if !target.includes(entry.index(), entry.stamp_ms()) {
                        seen.problems.extend(earlier);
                        return Ok(());
                    }
                    state.apply(entry).map_err(|error| ReadError::Replay(entry.index(), error))?;
                }
            };
            // Another node may have written the same entries.
            if usable.piece_from(state.last().index.next()).is_none() {
                return Err(problem);
            }
            seen.problems.extend(earlier.replace(problem));
        }
    }

    /// Whether a piece goes on where the state ends.
    fn check_place(
        &self,
        id: HistoryId,
        name: PieceName,
        piece: Piece,
        state: &Replaying<'_>,
    ) -> Result<Piece, ReadError> {
        let last = state.last();
        let ids = std::iter::once(piece.before).chain(piece.entries.iter().map(kv_repl::types::Entry::id));
        if ids.filter(|id| id.index == last.index).eq([last]) {
            return Ok(piece);
        }
        Err(self.damaged(id, Object::Piece(name), "it is not contiguous with the preceding entries"))
    }

    /// Fetches and decodes pieces, in this order.
    fn pieces(&self, id: HistoryId, names: Vec<PieceName>) -> BoxStream<'_, (PieceName, Result<Piece, ReadError>)> {
        let fetch = move |name: PieceName| async move {
            let object = self.get(id, Object::Piece(name)).await;
            let piece = object.and_then(|object| {
                let piece = Piece::decode(object).map_err(|error| self.unusable(id, Object::Piece(name), error))?;
                let is_named = piece.before.index.next() == name.first && piece.cluster == id.cluster;
                let is_named = is_named && piece.entries.last().is_some_and(|last| last.id() == name.last);
                if is_named {
                    Ok(piece)
                } else {
                    Err(self.damaged(id, Object::Piece(name), "its contents do not match its name"))
                }
            });
            (name, piece)
        };
        stream::iter(names).map(fetch).buffered(AHEAD).boxed()
    }

    /// Loads the last intact copy from which the target can be computed.
    fn load_best(
        &self,
        id: HistoryId,
        history: &History,
        target: Target,
        (secret, hints): ([u8; 32], &Hints),
        seen: &mut Seen,
    ) -> Result<Replay<Machine>, ReadError> {
        let mut copies = target.copies(history)?.into_iter().peekable();
        loop {
            let copy = copies.next().expect("the last copy returns its error");
            match self.load(id, copy, secret, hints) {
                Err(error) if error.is_damage() && copies.peek().is_some() => seen.problems.push(error),
                replay => return replay,
            }
        }
    }

    /// Loads a copy of the state, to which later entries can be applied.
    /// It has the secret of the hints, or else this one.
    fn load(
        &self,
        id: HistoryId,
        name: CopyName,
        secret: [u8; 32],
        hints: &Hints,
    ) -> Result<Replay<Machine>, ReadError> {
        let mut state = Bytes::new();
        let mut settings = Bytes::new();
        let (mut store, _) = self.read_copy(id, name, |copy, backup| {
            (state, settings) = (copy.state.clone(), copy.settings.clone());
            backup::read(backup, hints.secret.unwrap_or(secret))
        })?;
        let damaged = |reason: &str| self.damaged(id, Object::Whole(name), reason);
        if hints.secret.is_none() {
            store.keep_hash_function();
        }
        if !store.replace_settings(&settings) {
            return Err(damaged("malformed settings"));
        }
        Replay::begin(Machine::new(store, name.last.index, hints.clone()), name.last, &state)
            .map_err(|error| damaged(&error.to_string()))
    }

    /// Reads a copy, and keeps nothing of it.
    fn check(&self, id: HistoryId, name: CopyName) -> Result<BackupSummary, ReadError> {
        self.read_copy(id, name, |_, backup| backup::verify(backup))
    }

    fn read_copy<T>(
        &self,
        id: HistoryId,
        name: CopyName,
        read: impl FnOnce(&Copy, &mut dyn Read) -> Result<T, BackupError>,
    ) -> Result<T, ReadError> {
        let whole = Object::Whole(name);
        let object = self.runtime.block_on(self.get(id, whole))?;
        let copy = Copy::decode(object).map_err(|error| self.unusable(id, whole, error))?;
        if (copy.cluster, copy.last) != (id.cluster, name.last) {
            return Err(self.damaged(id, whole, "its contents do not match its name"));
        }
        let fetch = |(number, part): (usize, Part)| async move {
            let object = Object::Part(name, number as u32);
            let bytes = self.get(id, object).await?;
            if Part::of(&bytes) == part { Ok(bytes) } else { Err(self.unusable(id, object, FormatError::Damaged)) }
        };
        let parts = stream::iter(copy.parts.clone().into_iter().enumerate()).map(fetch).buffered(AHEAD).boxed();
        let mut parts = Parts { runtime: &self.runtime, parts, current: Bytes::new(), problem: None };
        let read = read(&copy, &mut parts);
        match parts.problem {
            Some(problem) => Err(problem),
            None => read.map_err(|error| self.damaged(id, whole, &error.to_string())),
        }
    }

    async fn get(&self, id: HistoryId, object: Object) -> Result<Bytes, ReadError> {
        let name = format!("{id}/{object}");
        self.place.get(&name).await.map_err(|source| match source {
            object_store::Error::NotFound { .. } => ReadError::Missing { name: self.place.full_name(&name) },
            source => ReadError::Unavailable { name: self.place.full_name(&name), source },
        })
    }

    fn damaged(&self, id: HistoryId, object: Object, reason: &str) -> ReadError {
        ReadError::Damaged { name: self.place.full_name(&format!("{id}/{object}")), reason: reason.to_owned() }
    }

    fn unusable(&self, id: HistoryId, object: Object, error: FormatError) -> ReadError {
        self.damaged(id, object, &error.to_string())
    }
}

/// What was read, and what was wrong with it.
#[derive(Debug, Default)]
pub struct Seen {
    pieces: BTreeSet<PieceName>,
    pub problems: Vec<ReadError>,
}

impl Seen {
    /// Notes corruption. Any other error ends the reading.
    fn note<T>(&mut self, read: Result<T, ReadError>) -> Result<Option<T>, ReadError> {
        match read {
            Err(problem) if problem.is_damage() || matches!(problem, ReadError::Replay(..)) => {
                self.problems.push(problem);
                Ok(None)
            }
            read => read.map(Some),
        }
    }
}

/// The parts of a copy as one stream.
struct Parts<'a> {
    runtime: &'a Runtime,
    parts: BoxStream<'a, Result<Bytes, ReadError>>,
    current: Bytes,
    /// Why the stream has ended early.
    problem: Option<ReadError>,
}

impl Read for Parts<'_> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        while self.current.is_empty() {
            match self.runtime.block_on(self.parts.next()) {
                None => return Ok(0),
                Some(Ok(part)) => self.current = part,
                Some(Err(problem)) => {
                    self.problem = Some(problem);
                    return Err(io::Error::other("cannot read a part of the full copy"));
                }
            }
        }
        take(&mut self.current, out)
    }
}

fn take(from: &mut Bytes, out: &mut [u8]) -> io::Result<usize> {
    let count = from.len().min(out.len());
    from.copy_to_slice(&mut out[..count]);
    Ok(count)
}

/// What a backup of this state would contain.
pub fn summarize(state: &ReadView, last: EntryId, id: HistoryId) -> BackupSummary {
    backup::verify(&mut Made::of(state, last, id)).expect("a new backup is whole")
}

/// A backup as a stream, made while it is read.
struct Made {
    backup: Backup,
    current: Bytes,
}

impl Made {
    fn of(state: &ReadView, last: EntryId, id: HistoryId) -> Made {
        Made { backup: Backup::new(state.clone(), last, id.cluster), current: Bytes::new() }
    }
}

impl Read for Made {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        while self.current.is_empty() {
            let Some(next) = self.backup.next() else { return Ok(0) };
            self.current = next;
        }
        take(&mut self.current, out)
    }
}
