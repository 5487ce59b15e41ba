//! The state that a restore begins with: its feature level, and the origin by which restored nodes
//! recognize each other.

use sha2::{Digest, Sha256};

use crate::driver::floor;
use crate::driver::peers::handshake::origin_of;
use crate::driver::traits::{BoxError, StateMachine, digest};
use crate::levels::Levels;
use crate::types::EntryId;

/// The state with which a new cluster begins: see [`backups::restore`](crate::backups::restore).
#[derive(Clone, Debug)]
pub struct InitialState<S> {
    /// The state machine, as [`StateMachine::create`] and [`StateMachine::load`] return it. It may
    /// have been saved at any feature level.
    pub machine: S,
    /// The last entry that the state contains. The entries of the new cluster have later terms, and
    /// indexes that no earlier one has used.
    pub last: EntryId,
    /// The replicated clock, in milliseconds since 1970. It does not go back.
    pub clock_ms: u64,
}

/// An [`InitialState`], with what else the program knows of it: see
/// [`backups::restore_saved`](crate::backups::restore_saved) for an example.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct SavedState<S> {
    /// The state.
    pub state: InitialState<S>,
    /// The [feature level](StateMachine::set_level) at which the new cluster begins. It must be one
    /// at which [`StateMachine::save`] writes all of the state, such as the one it was saved at.
    /// A store of kv-store begins at least at the level of the previous release.
    ///
    /// By default, the restore finds the lowest such level, by saving and loading the state. That
    /// takes memory for some more copies of it, if the state machine has several levels.
    pub level: Option<u16>,
    /// A hash of the state that does not depend on the secret. Nodes form a cluster only if they
    /// were restored with the same fingerprint, last entry and clock.
    ///
    /// By default, this is [`StateMachine::digest`]. A state machine whose digest depends on the
    /// secret has no default: only its last entry and its clock are compared then.
    pub fingerprint: Option<[u8; 32]>,
}

impl<S> From<InitialState<S>> for SavedState<S> {
    fn from(state: InitialState<S>) -> Self {
        SavedState { state, level: None, fingerprint: None }
    }
}

/// A state that is ready to be written. Its state machine is at its level.
pub(super) struct Prepared<S> {
    pub(super) state: InitialState<S>,
    pub(super) levels: Levels,
    pub(super) origin: [u8; 32],
}

impl<S: StateMachine> SavedState<S> {
    /// The state in a backup of kv-store.
    #[cfg(feature = "store")]
    pub(crate) fn of_summary(machine: S, backup: &kv_store::backup::BackupSummary) -> Self {
        let mut hash = Sha256::new();
        hash.update(backup.hash);
        hash.update(backup.cluster);
        let state = InitialState { machine, last: backup.last, clock_ms: backup.clock_ms };
        // A backup has nothing that needs a higher level.
        SavedState { state, level: Some(1), fingerprint: Some(hash.finalize().into()) }
    }

    pub(super) fn prepare(self, mark: Option<[u8; 8]>) -> Result<Prepared<S>, BoxError> {
        let SavedState { state: InitialState { mut machine, last, clock_ms }, level, fingerprint } = self;
        let (mut machine, level) = match level.or((S::LEVEL_MAX == 1).then_some(1)) {
            Some(level) if (1..=S::LEVEL_MAX).contains(&level) => {
                raise(&mut machine, level);
                (machine, level)
            }
            Some(level) => {
                return Err(format!("this version of the state machine does not support level {level}").into());
            }
            None => at_lowest_level(machine)?,
        };
        let has_plain_digest = || S::create([0; 32]).digest() == S::create([0xff; 32]).digest();
        let plain_digest = || has_plain_digest().then(|| machine.digest());
        let fingerprint = digest::observe(|| fingerprint.or_else(plain_digest)).result?;

        let mut hash = Sha256::new();
        hash.update(b"kv-repl origin 1");
        for number in [last.term.get(), last.index.get(), clock_ms] {
            hash.update(number.to_le_bytes());
        }
        hash.update(mark.unwrap_or_default());
        hash.update(fingerprint.unwrap_or_default());

        // Below the floor, the state would not count its memory as its source has.
        let levels = floor::levels::<S>().at_least(Levels { machine: level, ..Levels::FIRST });
        if levels.machine > level {
            machine.set_level(levels.machine);
        }
        Ok(Prepared {
            state: InitialState { machine, last, clock_ms },
            levels,
            origin: origin_of(hash.finalize().into()),
        })
    }
}

/// The state machine at the lowest level at which saving it loses nothing. Nodes of earlier
/// versions can join the new cluster as long as its level allows.
fn at_lowest_level<S: StateMachine>(mut machine: S) -> Result<(S, u16), BoxError> {
    let view_at = |level| {
        raise(&mut machine, level);
        machine.view()
    };
    let views: Vec<S::View> = (1..=S::LEVEL_MAX).map(view_at).collect();
    let whole = digest::observe(|| machine.digest()).result?;
    drop(machine);
    for (view, level) in views.into_iter().zip(1..) {
        // The second copy is what a node gets from a checkpoint of the first.
        let candidate = reload::<S>(view, level)?;
        let copy = reload::<S>(candidate.view(), S::LEVEL_MAX)?;
        if digest::observe(|| copy.digest()).result? == whole {
            return Ok((candidate, level));
        }
    }
    Err("the state machine loaded a different state than it saved: digest mismatch".into())
}

fn reload<S: StateMachine>(view: S::View, level: u16) -> Result<S, BoxError> {
    let mut bytes = Vec::new();
    S::save_owned(view, &mut bytes)?;
    let mut machine = S::load(&mut &bytes[..])?;
    raise(&mut machine, level);
    Ok(machine)
}

/// A state machine is at level 1 without a call.
fn raise<S: StateMachine>(machine: &mut S, level: u16) {
    if level > Levels::FIRST.machine {
        machine.set_level(level);
    }
}
