//! The replicated state: the embedder's state machine, and the replication state beside it
//! (members, sessions, clock).
//!
//! Only applied entries change it. It is stored in checkpoints and covered by the state hash.

use std::io;
use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use sha2::{Digest, Sha256};

use super::bootstrap::BootstrapRecord;
use super::epochs::{self, LastEpochs};
use super::members::DesiredMembers;
use super::sessions::{Admission, Sessions};
use super::slew::Slew;
use super::step::{Step, Steps};
use crate::driver::machines::{Home, Machines, Made};
use crate::driver::ownership::Ownership;
use crate::driver::traits::{BoxError, StateMachine};
use crate::levels::{EPOCHS_SINCE, Levels, SLEW_SINCE};
use crate::message::Proposal;
use crate::planted::{self, Mistake, rule};
use crate::raft::Agreed;
use crate::types::{Configuration, Entry, EntryId, Index, Kind, NodeId, Term, kind};

/// The version of the replication state while the cluster is at the first feature level.
const BLOB_VERSION: u8 = 3;
const BLOB_VERSION_WITH_EPOCHS: u8 = 4;
const BLOB_VERSION_WITH_SLEW: u8 = 5;

/// The replicated state of one node.
pub(crate) struct Replicated<S> {
    pub(crate) machine: S,
    /// Its directory. After `machine`, so that it is dropped later.
    home: Home,
    machines: Arc<Machines<S>>,
    pub(crate) applied: EntryId,
    pub(crate) bootstrap: Option<BootstrapRecord>,
    configuration: Configuration,
    desired: DesiredMembers,
    stamp_ms: u64,
    sessions: Sessions,
    epochs: LastEpochs,
    slew: Slew,
}

/// The encoded replication state: the part of a checkpoint that kv-repl writes before the state
/// machine's.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ReplicationState {
    /// The last entry that the state contains.
    pub(crate) last: EntryId,
    /// Members, sessions, clock, bootstrap record, epochs and slew.
    pub(crate) blob: Bytes,
}

/// The version of an encoded [`ReplicationState`].
const POSITION_VERSION: u8 = 1;

impl ReplicationState {
    /// The position of a temporary copy. It names no cluster, so a start discards such data.
    pub(crate) const NOWHERE: ReplicationState = ReplicationState { last: EntryId::ZERO, blob: Bytes::new() };

    /// The position that a state machine with a disk of its own stores with its data.
    pub(crate) fn encode(&self) -> Bytes {
        let mut out = BytesMut::with_capacity(17 + self.blob.len());
        out.put_u8(POSITION_VERSION);
        out.put_u64_le(self.last.term.get());
        out.put_u64_le(self.last.index.get());
        out.put_slice(&self.blob);
        out.freeze()
    }

    /// # Errors
    ///
    /// [`io::ErrorKind::Unsupported`] if a newer version has written the position.
    pub(crate) fn decode(mut position: Bytes) -> io::Result<ReplicationState> {
        match position.try_get_u8() {
            Ok(POSITION_VERSION) if position.len() >= 16 => {
                let last = EntryId::new(Term::new(position.get_u64_le()), Index::new(position.get_u64_le()));
                Ok(ReplicationState { last, blob: position })
            }
            Ok(newer) if newer > POSITION_VERSION => Err(newer_version(format!("position of version {newer}"))),
            _ => Err(io::Error::new(io::ErrorKind::InvalidData, "malformed position")),
        }
    }

    /// The bootstrap record of the cluster, if there is one.
    pub(crate) fn bootstrap(&self) -> Option<BootstrapRecord> {
        // After the version and the clock.
        let mut rest = self.blob.get(1 + 8..)?;
        BootstrapRecord::decode(take_bytes(&mut rest)?)
    }
}

/// The error for data that a newer version has written.
pub(crate) fn newer_version(what: impl Into<BoxError>) -> io::Error {
    io::Error::new(io::ErrorKind::Unsupported, what)
}

/// The effect of an applied entry on this node's process, besides the new state.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Effect<O> {
    /// No effect.
    Nothing,
    /// A session was requested. This is the node's present session, which may belong to a later
    /// process.
    Session { session: u64, node: NodeId, nonce: u64 },
    /// A command was executed.
    Outcome { session: u64, sequence: u64, outcome: O },
    /// A mark: note the state hash. A client waits for it, unless the leader made the mark by
    /// itself. It may release the state that is kept for an earlier mark.
    Mark { waiting: Option<(u64, u64)>, releases: Option<Index> },
    /// The state hash that a majority noted at a mark.
    Agreed(Agreed),
    /// The desired members, the configuration or the epoch of a disk have changed.
    Membership,
    /// A command was skipped, and will never be executed: its client gave it up, or its term is
    /// over.
    Skipped { session: u64, sequence: u64 },
    /// A command was not executed, because an earlier one is missing.
    Gap { session: u64 },
}

/// The payload of an entry that opens a session.
pub(crate) fn session_payload(node: NodeId, nonce: u64) -> Bytes {
    let mut out = BytesMut::with_capacity(16);
    out.put_u64_le(node.get());
    out.put_u64_le(nonce);
    out.freeze()
}

/// The bytes of session and sequence number before each command.
pub(crate) const COMMAND_HEADER_BYTES: usize = 16;

/// A command or a mark with its place in a session. The payload of its entry has both. It stays in
/// two parts until the entry is encoded, so that the command is copied only once.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SessionCommand {
    pub(crate) kind: Kind,
    pub(crate) header: [u8; COMMAND_HEADER_BYTES],
    pub(crate) command: Bytes,
}

impl SessionCommand {
    pub(crate) fn new(kind: Kind, session: u64, sequence: u64, command: Bytes) -> SessionCommand {
        let mut header = [0; COMMAND_HEADER_BYTES];
        header[..8].copy_from_slice(&session.to_le_bytes());
        header[8..].copy_from_slice(&sequence.to_le_bytes());
        SessionCommand { kind, header, command }
    }

    pub(crate) fn payload(&self) -> [&[u8]; 2] {
        [&self.header, &self.command]
    }

    pub(crate) fn payload_bytes(&self) -> usize {
        COMMAND_HEADER_BYTES + self.command.len()
    }

    /// The proposals with these commands, for a leader on another node. They share one piece of
    /// memory.
    pub(crate) fn proposals(commands: &[SessionCommand]) -> Vec<Proposal> {
        let mut buffer = BytesMut::with_capacity(commands.iter().map(Self::payload_bytes).sum());
        let proposal = |command: &SessionCommand| {
            command.payload().iter().for_each(|part| buffer.put_slice(part));
            Proposal { kind: command.kind, payload: buffer.split().freeze() }
        };
        commands.iter().map(proposal).collect()
    }
}

impl<S: StateMachine> Replicated<S> {
    /// The state before the bootstrap record. Its state machine is never used.
    pub(crate) fn empty() -> Self {
        Self::begin(&Machines::plain()).expect("these cannot fail")
    }

    /// The state before the bootstrap record, with a state machine from a factory.
    pub(crate) fn begin(machines: &Arc<Machines<S>>) -> Result<Self, BoxError> {
        let Made { machine, home } = machines.create([0; 32])?;
        Ok(Replicated {
            machine,
            home,
            machines: machines.clone(),
            applied: EntryId::ZERO,
            bootstrap: None,
            configuration: Configuration::default(),
            desired: DesiredMembers::default(),
            stamp_ms: 0,
            sessions: Sessions::default(),
            epochs: LastEpochs::default(),
            slew: Slew::default(),
        })
    }

    /// The state of a new cluster whose state machine is not empty. The cluster begins at these
    /// feature levels.
    pub(crate) fn founded(
        machine: S,
        applied: EntryId,
        stamp_ms: u64,
        record: BootstrapRecord,
        levels: Levels,
    ) -> Self {
        let configuration = record.configuration.with_levels(levels);
        Replicated { machine, applied, bootstrap: Some(record), configuration, stamp_ms, ..Self::empty() }
    }

    /// Applies one entry. Entries come in order, each once.
    ///
    /// # Panics
    ///
    /// If the entry is not the one after the last applied, or if a factory cannot make the state
    /// machine of a new cluster.
    pub(crate) fn apply(&mut self, entry: &Entry) -> Effect<S::Outcome> {
        assert_eq!(entry.index(), self.applied.index.next(), "entries are applied in order");
        self.applied = entry.id();
        if let Some(step) = Step::of(entry) {
            self.stamp_ms = step.to_ms;
            self.slew.shift(step.by_ms());
            self.machine.apply(entry.index(), step.to_ms, &entry.payload().slice_ref(step.command));
            return Effect::Nothing;
        }
        self.stamp_ms = self.stamp_ms.max(entry.stamp_ms());
        let stamp_ms = planted::stamp_ms(self.stamp_ms);
        if !kind::is_command(entry.kind()) {
            self.machine.advance_clock(stamp_ms);
        }
        let mut payload = entry.payload();
        match entry.kind() {
            kind::COMMAND => self.admit(&mut payload, |state, session, sequence, command| {
                let outcome = state.machine.apply(entry.index(), stamp_ms, command);
                Effect::Outcome { session, sequence, outcome }
            }),
            kind::OWNED => self.apply_owned(entry, stamp_ms, payload),
            kind::MARK if payload.is_empty() => Effect::Mark { waiting: None, releases: None },
            kind::MARK => self.admit(&mut payload, |_, session, sequence, command| {
                let releases = command[..].try_into().ok().map(u64::from_le_bytes).map(Index::new);
                Effect::Mark { waiting: Some((session, sequence)), releases }
            }),
            kind::AGREED => Agreed::decode(&payload).map_or(Effect::Nothing, Effect::Agreed),
            kind::SKIP => self.admit(&mut payload, |_, session, sequence, _| Effect::Skipped { session, sequence }),
            kind::SESSION => self.apply_session(entry.index(), payload),
            // The record is the first entry of every log. Anywhere else it would erase the state.
            kind::FOUNDING if entry.index() == BootstrapRecord::ENTRY_ID.index => {
                if let Some(record) = BootstrapRecord::decode(&payload) {
                    let made = self.machines.create(record.secret);
                    self.replace_machine(
                        made.unwrap_or_else(|error| panic!("no state machine could be made: {error}")),
                    );
                    self.configuration = record.configuration.clone();
                    self.bootstrap = Some(record);
                }
                Effect::Nothing
            }
            kind::SEAT => {
                self.desired.apply(&payload);
                Effect::Membership
            }
            kind::CONFIGURATION => {
                // The core accepts only valid configurations into the log.
                self.configure(Configuration::decode(&payload).expect("a valid configuration"));
                Effect::Membership
            }
            kind::EPOCH if self.knows_epochs() => {
                let told = epochs::decode(&payload).filter(|(member, _)| self.configuration.is_member(*member));
                told.into_iter().for_each(|(member, epoch)| self.epochs.note(member, epoch));
                Effect::Membership
            }
            kind::CLOCK if self.knows_slew() => {
                self.slew.see(entry);
                Effect::Nothing
            }
            _ => Effect::Nothing,
        }
    }

    fn apply_owned(&mut self, entry: &Entry, stamp_ms: u64, mut payload: Bytes) -> Effect<S::Outcome> {
        self.admit(&mut payload, |state, session, sequence, owned| {
            // In a later term, the owner may have learned that it was not executed, and may have
            // sent it again. Its number is used up, so that it blocks no later command.
            let is_in_term = |ownership: Ownership| rule(Mistake::OwnedInLaterTerm, ownership.term == entry.term());
            if !Ownership::decode(owned).is_some_and(is_in_term) {
                return Effect::Skipped { session, sequence };
            }
            let outcome = state.machine.apply(entry.index(), stamp_ms, &owned.slice(Ownership::BYTES..));
            Effect::Outcome { session, sequence, outcome }
        })
    }

    /// Shows the state machine the commands of the entries that are applied next.
    pub(crate) fn prefetch_for<'a>(&self, entries: impl Iterator<Item = &'a Entry>) {
        self.machine.prefetch_for(entries.filter_map(command_in));
    }

    fn replace_machine(&mut self, made: Made<S>) {
        self.machine = made.machine;
        let mut former = std::mem::replace(&mut self.home, made.home);
        self.home.take_place_of(&mut former);
    }

    /// Makes the state durable, as far as the state machine does that by itself. Before this,
    /// nothing may read the state machine: see [`MachineFactory`](crate::machine::MachineFactory).
    pub(crate) fn commit(&mut self) -> Result<(), String> {
        if !self.machines.have_homes() {
            return Ok(());
        }
        let position = self.replication_state().encode();
        let committed = self.machines.commit(&mut self.machine, &position);
        committed.map_err(|error| format!("the state machine could not store its data: {error}"))
    }

    /// This is the present state of the node from now on: its data on the disk are kept.
    pub(crate) fn keep(&mut self) {
        self.home.keep();
    }

    /// Drops the state, and removes its data from the disk. When this returns, they cannot come
    /// back after a crash.
    pub(crate) fn remove(self) -> io::Result<()> {
        let Replicated { machine, home, .. } = self;
        drop(machine);
        home.remove()
    }

    pub(crate) fn machines(&self) -> &Arc<Machines<S>> {
        &self.machines
    }

    fn configure(&mut self, configuration: Configuration) {
        let level = configuration.levels().machine;
        if level != self.configuration.levels().machine {
            self.machine.set_level(level);
        }
        self.epochs.keep_members(&configuration);
        self.configuration = configuration;
    }

    /// Whether epochs are part of the state at the cluster's feature level.
    fn knows_epochs(&self) -> bool {
        self.configuration.levels().replication >= EPOCHS_SINCE
    }

    fn knows_slew(&self) -> bool {
        self.configuration.levels().replication >= SLEW_SINCE
    }

    /// Runs `fresh` if this is the next command of its session.
    fn admit(
        &mut self,
        payload: &mut Bytes,
        fresh: impl FnOnce(&mut Self, u64, u64, &Bytes) -> Effect<S::Outcome>,
    ) -> Effect<S::Outcome> {
        let Some((session, sequence)) = take_command_header(payload) else { return Effect::Nothing };
        match self.sessions.admit(session, sequence) {
            Admission::Fresh => fresh(self, session, sequence, payload),
            Admission::Gap => Effect::Gap { session },
            Admission::Duplicate | Admission::Unknown => Effect::Nothing,
        }
    }

    fn apply_session(&mut self, index: Index, mut payload: Bytes) -> Effect<S::Outcome> {
        if payload.len() != 16 {
            return Effect::Nothing;
        }
        let node = NodeId::new(payload.get_u64_le());
        let nonce = payload.get_u64_le();
        let (session, nonce) = self.sessions.open(index.get(), node, nonce);
        Effect::Session { session, node, nonce }
    }

    /// The session of a node: its number, the nonce of its process, and the sequence number of its
    /// last executed command.
    pub(crate) fn session(&self, node: NodeId) -> Option<(u64, u64, u64)> {
        self.sessions.find(node)
    }

    /// The configuration as of the last applied entry.
    pub(crate) fn configuration(&self) -> &Configuration {
        &self.configuration
    }

    /// The requested members.
    pub(crate) fn desired_members(&self) -> &DesiredMembers {
        &self.desired
    }

    /// The newest epoch of each member's disk.
    pub(crate) fn epochs(&self) -> &LastEpochs {
        &self.epochs
    }

    /// The replicated clock: the greatest time stamp of the applied entries, from the last step on.
    pub(crate) fn stamp_ms(&self) -> u64 {
        self.stamp_ms
    }

    /// How the clock may catch up.
    pub(crate) fn slew(&self) -> Slew {
        self.slew
    }

    /// Adds what this state says of the steps of the clock.
    pub(crate) fn add_to(&self, steps: &mut Steps) {
        steps.see_state(self.applied.index, self.stamp_ms, self.machine.last_clock_step());
    }

    /// Encodes the replication state. The bytes are the same on every node.
    pub(crate) fn blob(&self) -> Bytes {
        self.blob_with(self.bootstrap.as_ref())
    }

    /// The same with zeros in place of the secret that all nodes share.
    pub(crate) fn blob_without_secret(&self) -> Bytes {
        let open = self.bootstrap.clone().map(|record| BootstrapRecord { secret: [0; 32], ..record });
        self.blob_with(open.as_ref())
    }

    fn blob_with(&self, bootstrap: Option<&BootstrapRecord>) -> Bytes {
        let mut out = BytesMut::new();
        out.put_u8(match (self.knows_epochs(), self.knows_slew()) {
            (_, true) => BLOB_VERSION_WITH_SLEW,
            (true, false) => BLOB_VERSION_WITH_EPOCHS,
            (false, false) => BLOB_VERSION,
        });
        out.put_u64_le(self.stamp_ms);
        let record = bootstrap.map(BootstrapRecord::encode).unwrap_or_default();
        put_bytes(&record, &mut out);
        let configuration = bootstrap.map(|_| self.configuration.encode()).unwrap_or_default();
        put_bytes(&configuration, &mut out);
        self.desired.encode(&mut out);
        self.sessions.encode(&mut out);
        if self.knows_epochs() {
            self.epochs.encode(&mut out);
        }
        if self.knows_slew() {
            self.slew.encode(&mut out);
        }
        out.freeze()
    }

    /// The hash of the applied index, the state machine and the replication state.
    pub(crate) fn state_hash(&self) -> [u8; 32] {
        state_hash(self.applied.index, &self.machine.digest(), &blob_hash(&self.blob()))
    }

    /// The replication state for a checkpoint of the present state.
    pub(crate) fn replication_state(&self) -> ReplicationState {
        ReplicationState { last: self.applied, blob: self.blob() }
    }

    /// The state from the parts of a checkpoint.
    ///
    /// # Errors
    ///
    /// As for `checkpoint::file::read`.
    pub(crate) fn restore(made: Made<S>, meta: &ReplicationState, machines: &Arc<Machines<S>>) -> io::Result<Self> {
        let newer = meta.blob.first().filter(|version| **version > BLOB_VERSION_WITH_SLEW);
        if let Some(version) = newer {
            // The checksums are valid, so this is no corruption.
            return Err(newer_version(format!("replication state of version {version}")));
        }
        let mut state =
            Self::restore_known(made, meta, machines).ok_or_else(|| io::Error::other("malformed replication state"))?;
        let level = state.configuration.levels().machine;
        if level > S::LEVEL_MAX {
            return Err(newer_version(format!("state machine at feature level {level}")));
        }
        if level > Levels::FIRST.machine {
            state.machine.set_level(level);
        }
        Ok(state)
    }

    fn restore_known(made: Made<S>, meta: &ReplicationState, machines: &Arc<Machines<S>>) -> Option<Self> {
        let mut blob = &meta.blob[..];
        let (has_epochs, has_slew) = match blob.try_get_u8().ok()? {
            BLOB_VERSION => (false, false),
            BLOB_VERSION_WITH_EPOCHS => (true, false),
            BLOB_VERSION_WITH_SLEW => (true, true),
            _ => return None,
        };
        let stamp_ms = blob.try_get_u64_le().ok()?;
        let record = take_bytes(&mut blob)?;
        let configuration = take_bytes(&mut blob)?;
        let bootstrap = if record.is_empty() { None } else { Some(BootstrapRecord::decode(record)?) };
        let configuration = match bootstrap {
            None => Configuration::default(),
            Some(_) => Configuration::decode(configuration)?,
        };
        let desired = DesiredMembers::decode(&mut blob)?;
        let sessions = Sessions::decode(&mut blob)?;
        let sessions = if planted::is(Mistake::SessionsNotRestored) { Sessions::default() } else { sessions };
        let epochs = if has_epochs { LastEpochs::decode(&mut blob)? } else { LastEpochs::default() };
        let slew = if has_slew { Slew::decode(&mut blob)? } else { Slew::default() };
        blob.is_empty().then_some(Replicated {
            machine: made.machine,
            home: made.home,
            machines: machines.clone(),
            applied: meta.last,
            bootstrap,
            configuration,
            desired,
            stamp_ms,
            sessions,
            epochs,
            slew,
        })
    }
}

/// The hash of the bytes from [`Replicated::blob`].
pub(crate) fn blob_hash(blob: &[u8]) -> [u8; 32] {
    Sha256::digest(blob).into()
}

/// Computes the state hash from its parts, to verify a [`Mark`](crate::marks::Mark).
///
/// ```
#[doc = include_str!("../../doc/ledger.md")]
#[doc = include_str!("../../doc/node.md")]
/// let index = node.marks().add().await?;
/// let mark = node.marks().get(index).expect("the mark is applied");
/// let digest = mark.view.digest(); // of the state machine alone
/// assert_eq!(state_hash(index, &digest, &mark.blob_hash), mark.hash);
#[doc = include_str!("../../doc/end.md")]
/// ```
pub fn state_hash(applied: Index, machine_digest: &[u8; 32], blob_hash: &[u8; 32]) -> [u8; 32] {
    let mut hash = Sha256::new();
    hash.update(b"kv-repl state hash 1");
    hash.update(applied.get().to_le_bytes());
    hash.update(machine_digest);
    hash.update(blob_hash);
    hash.finalize().into()
}

fn put_bytes(bytes: &[u8], out: &mut BytesMut) {
    out.put_u32_le(bytes.len() as u32);
    out.put_slice(bytes);
}

fn take_bytes<'a>(from: &mut &'a [u8]) -> Option<&'a [u8]> {
    let count = from.try_get_u32_le().ok()? as usize;
    let (bytes, rest) = from.split_at_checked(count)?;
    *from = rest;
    Some(bytes)
}

fn take_command_header(payload: &mut Bytes) -> Option<(u64, u64)> {
    if payload.len() < COMMAND_HEADER_BYTES {
        return None;
    }
    Some((payload.get_u64_le(), payload.get_u64_le()))
}

/// The command that an entry has for the state machine.
pub(crate) fn command_in(entry: &Entry) -> Option<&[u8]> {
    match entry.kind() {
        kind::COMMAND => behind_header(entry),
        kind::OWNED => behind_header(entry)?.get(Ownership::BYTES..),
        _ => Step::of(entry).map(|step| step.command),
    }
}

/// The ownership of an entry's command, if it has one.
pub(crate) fn ownership_in(entry: &Entry) -> Option<Ownership> {
    if entry.kind() == kind::OWNED { Ownership::decode(behind_header(entry)?) } else { None }
}

fn behind_header(entry: &Entry) -> Option<&[u8]> {
    entry.frame().get(kv_wal::record::HEADER_BYTES + COMMAND_HEADER_BYTES..)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::driver::test_util::{Counter, entry};
    use crate::planted::assert_found;
    use crate::types::{Configuration, Incarnation, Kind, Member};

    #[test]
    fn a_second_founding_record_changes_nothing() {
        let voters = vec![Member::new(NodeId::new(1), Incarnation::new(7))];
        let record = BootstrapRecord { configuration: Configuration::new(voters), secret: [9; 32] };
        let mut state = Replicated::<Counter>::empty();
        state.apply(&record.entry());
        let session = state.apply(&entry(2, kind::SESSION, &session_payload(NodeId::new(1), 5)));
        assert_eq!(session, Effect::Session { session: 2, node: NodeId::new(1), nonce: 5 });
        let command = SessionCommand::new(kind::COMMAND, 2, 1, "count".into()).payload().concat();
        assert_eq!(
            state.apply(&entry(3, kind::COMMAND, &command)),
            Effect::Outcome { session: 2, sequence: 1, outcome: 1 }
        );
        let other = BootstrapRecord { secret: [8; 32], ..record.clone() };
        assert_eq!(state.apply(&entry(4, kind::FOUNDING, &other.encode())), Effect::Nothing);
        assert_eq!((state.machine.count(), state.bootstrap), (1, Some(record)), "nothing was wiped");
    }

    /// The state hash covers this form, so an old log must give the one that its release wrote.
    #[test]
    fn each_level_has_the_form_of_its_release() {
        let founders = Configuration::new(vec![Member::new(NodeId::new(1), Incarnation::new(7))]);
        let version_at = |replication| {
            let mut state = Replicated::<Counter>::empty();
            state.configure(founders.with_levels(Levels { replication, machine: 1 }));
            state.blob()[0]
        };
        assert_eq!([1, 2, 3, 4, 5, 6, 7, 8].map(version_at), [3, 4, 4, 4, 5, 5, 5, 5]);
    }

    /// The command was delayed until its node had restarted. It must not overwrite later writes.
    #[test]
    fn a_command_of_an_ended_session_is_not_executed() {
        assert_found(Mistake::UnknownSessionExecuted, "the late command was executed", || {
            let mut state = Replicated::<Counter>::empty();
            let command = |session| SessionCommand::new(kind::COMMAND, session, 1, "count".into()).payload().concat();
            state.apply(&entry(1, kind::SESSION, &session_payload(NodeId::new(1), 5)));
            state.apply(&entry(2, kind::SESSION, &session_payload(NodeId::new(1), 6)));
            state.apply(&entry(3, kind::COMMAND, &command(2)));
            assert_eq!(state.machine.count(), 1);
            state.apply(&entry(4, kind::COMMAND, &command(1)));
            assert_eq!(state.machine.count(), 1, "the late command was executed");
        });
    }

    #[test]
    fn the_state_machine_is_shown_only_its_commands() {
        let payload = SessionCommand::new(kind::COMMAND, 2, 1, "count".into()).payload().concat();
        assert_eq!(command_in(&entry(3, kind::COMMAND, &payload)), Some(&b"count"[..]));
        assert_eq!(command_in(&entry(3, kind::MARK, &payload)), None);
        assert_eq!(command_in(&entry(3, kind::COMMAND, b"short")), None);
    }

    #[test]
    fn only_entries_of_clients_are_forwarded() {
        let forwarded: Vec<u8> = (0..=u8::MAX).filter(|number| kind::is_forwarded(Kind(*number))).collect();
        assert_eq!(
            forwarded,
            [kind::COMMAND, kind::SESSION, kind::MARK, kind::SKIP, kind::EPOCH, kind::OWNED].map(|kind| kind.0)
        );
    }
}
