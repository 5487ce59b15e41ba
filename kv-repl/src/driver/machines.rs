//! Makes the state machines of a node, and keeps the directories of those that store their data on
//! a disk of their own.
//!
//! Each state machine that a factory makes gets a new directory: one for the state of a new
//! cluster, one for each loaded checkpoint. So a checkpoint can be loaded while the present state
//! is in use, and one that turns out to be corrupt leaves nothing behind.
//!
//! ```text
//!   <machines>/1   replaced by a received checkpoint: removed
//!   <machines>/2   the present state
//!   <machines>/3   being loaded: becomes the present state, or is removed
//! ```
//!
//! `start::resume` decides after a restart whether the present state can be used again.

use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::{fs, io};

use bytes::Bytes;
use tracing::warn;

use crate::driver::traits::{BoxError, StateMachine};

/// Makes the state machines of a node, with whatever the program gives it: settings, channels, or a
/// database. Pass it to [`Replica::open_with`](crate::Replica::open_with).
///
/// A node makes a state machine for a new cluster, and for each checkpoint that it loads. Each gets
/// a new, empty directory, `home`, which is removed when the state machine is no longer used. A
/// state machine in memory can ignore it. Not every loaded state machine becomes the node's state:
/// some only serve to check the default [digest](StateMachine::digest).
///
/// # State machines with a disk of their own
///
/// A state machine can keep its data in `home`, for example in a database. Then a start does not
/// have to load everything from a checkpoint: the node opens the data again, and executes only the
/// commands after it. For that, implement [`MachineFactory::commit`] and
/// [`MachineFactory::reopen`].
///
/// | function | the data on the disk |
/// |---|---|
/// | [`StateMachine::apply`] | may have the new commands already, or not |
/// | [`MachineFactory::commit`] | gets the commands since the last call, and their position, in one step |
/// | a crash | has the commands and the position of the same call: the last one, or an earlier one |
/// | [`MachineFactory::reopen`] | returns both |
///
/// So the disk can be behind: nothing needs to be synced. The node verifies the position. It uses
/// the data only if the log of this cluster has the entry at which they end. If they are ahead of
/// the log, of another cluster, or older than the newest checkpoint, the node loads that into a new
/// directory.
///
/// Views, digests and reads see committed data only: nothing is read between `apply` and `commit`.
///
/// [`StateMachine::create`] and [`StateMachine::load`] are not used for the node then. Let them
/// make the state machine in memory: tests, backups and recoveries use them.
///
/// The example `accounts` is a state machine in a redb database.
///
/// ```
#[doc = include_str!("../doc/ledger.md")]
#[doc = include_str!("../doc/node.md")]
/// # node.shutdown().await;
/// /// Each ledger begins with a gift for Alice.
/// struct Bank {
///     gift: i64,
/// }
///
/// impl MachineFactory<Ledger> for Bank {
///     fn create(&self, _home: &std::path::Path, _secret: [u8; 32]) -> Result<Ledger, BoxError> {
///         Ok(Ledger([("alice".to_owned(), self.gift)].into()))
///     }
///     fn load(&self, _home: &std::path::Path, input: &mut dyn std::io::Read) -> Result<Ledger, BoxError> {
///         Ledger::load(input)
///     }
/// }
///
/// let config = ReplicaConfig::recommended(1, dir.path().join("bank"), [(1, "bank")]);
/// let node = Replica::open_with(config, network.transport("bank"), Bank { gift: 5 }).await?;
/// assert_eq!(node.write("alice 1".to_owned()).await?, Some(6));
#[doc = include_str!("../doc/end.md")]
/// ```
pub trait MachineFactory<S: StateMachine>: Send + Sync + 'static {
    /// Makes the state of a new cluster: see [`StateMachine::create`].
    ///
    /// # Errors
    ///
    /// The node stops with this reason.
    fn create(&self, home: &Path, secret: [u8; 32]) -> Result<S, BoxError>;

    /// Makes the state that [`StateMachine::save`] has written: see [`StateMachine::load`].
    ///
    /// # Errors
    ///
    /// As for [`StateMachine::load`].
    fn load(&self, home: &Path, input: &mut dyn io::Read) -> Result<S, BoxError>;

    /// Stores the commands since the last call, and `position`, in one step: after a crash, the
    /// disk has both or neither. They need not be durable when this returns. The position has a few
    /// hundred bytes, which only kv-repl understands.
    ///
    /// By default, nothing is stored.
    ///
    /// # Errors
    ///
    /// The node stops with this reason. After a restart, it executes the commands again.
    fn commit(&self, machine: &mut S, position: &Bytes) -> Result<(), BoxError> {
        let _ = (machine, position);
        Ok(())
    }

    /// Opens the data that an earlier process has left in `home`, and returns them with the
    /// position of their last [`commit`](MachineFactory::commit). `None` if there was none.
    ///
    /// By default, nothing is found, and each start loads a checkpoint.
    ///
    /// # Errors
    ///
    /// The data are unreadable: the node sets them aside, and loads a checkpoint. If a newer
    /// version has written them, return an [`io::Error`] of the kind
    /// [`Unsupported`](io::ErrorKind::Unsupported): the node then refuses to start, and leaves them
    /// unchanged.
    fn reopen(&self, home: &Path) -> Result<Option<(S, Bytes)>, BoxError> {
        let _ = home;
        Ok(None)
    }
}

impl<S: StateMachine> MachineFactory<S> for Arc<dyn MachineFactory<S>> {
    fn create(&self, home: &Path, secret: [u8; 32]) -> Result<S, BoxError> {
        (**self).create(home, secret)
    }

    fn load(&self, home: &Path, input: &mut dyn io::Read) -> Result<S, BoxError> {
        (**self).load(home, input)
    }

    fn commit(&self, machine: &mut S, position: &Bytes) -> Result<(), BoxError> {
        (**self).commit(machine, position)
    }

    fn reopen(&self, home: &Path) -> Result<Option<(S, Bytes)>, BoxError> {
        (**self).reopen(home)
    }
}

/// Makes state machines: with a factory of the embedder, or with the functions of the type.
pub(crate) struct Machines<S> {
    factory: Option<Factory<S>>,
}

struct Factory<S> {
    makes: Box<dyn MachineFactory<S>>,
    /// The directory of their directories.
    dir: PathBuf,
    /// The number of the next one.
    next: AtomicU64,
}

/// A state machine with its directory.
pub(crate) struct Made<S> {
    pub(crate) machine: S,
    pub(crate) home: Home,
}

/// The directory of a state machine. It is removed with the state machine, unless that is the
/// present state of the node. Drop the state machine first.
#[derive(Debug, Default)]
pub(crate) struct Home {
    /// `None` for a state machine that no factory has made.
    path: Option<PathBuf>,
    is_present: bool,
}

/// What a directory from an earlier process holds.
pub(crate) enum Reopened<S> {
    /// A state machine, and the position that it was last committed with.
    Committed(Made<S>, Bytes),
    Nothing,
    Unreadable(BoxError),
}

impl<S: StateMachine> Machines<S> {
    /// Makes state machines by [`StateMachine::create`] and [`StateMachine::load`].
    pub(crate) fn plain() -> Arc<Machines<S>> {
        Arc::new(Machines { factory: None })
    }

    /// Makes state machines by a factory, with directories in `dir`.
    pub(crate) fn of(makes: impl MachineFactory<S>, dir: PathBuf) -> Arc<Machines<S>> {
        let factory = Factory { makes: Box::new(makes), dir, next: AtomicU64::new(1) };
        Arc::new(Machines { factory: Some(factory) })
    }

    pub(crate) fn have_homes(&self) -> bool {
        self.factory.is_some()
    }

    /// The state machine of a new cluster.
    pub(crate) fn create(&self, secret: [u8; 32]) -> Result<Made<S>, BoxError> {
        match &self.factory {
            None => Ok(Made::plain(S::create(secret))),
            Some(factory) => factory.make(|home| factory.makes.create(home, secret)),
        }
    }

    /// A state machine with the state of a checkpoint.
    pub(crate) fn load(&self, input: &mut dyn io::Read) -> Result<Made<S>, BoxError> {
        match &self.factory {
            None => S::load(input).map(Made::plain),
            Some(factory) => factory.make(|home| factory.makes.load(home, input)),
        }
    }

    /// Stores the commands since the last call together with their position, if the state machine
    /// has a disk of its own.
    pub(crate) fn commit(&self, machine: &mut S, position: &Bytes) -> Result<(), BoxError> {
        match &self.factory {
            None => Ok(()),
            Some(factory) => factory.makes.commit(machine, position),
        }
    }

    /// The directories of earlier processes, the newest first. New ones get later numbers.
    pub(crate) fn homes(&self) -> io::Result<Vec<PathBuf>> {
        let Some(factory) = &self.factory else { return Ok(Vec::new()) };
        let mut numbers = Vec::new();
        for entry in fs::read_dir(&factory.dir)? {
            numbers.extend(entry?.file_name().to_str().and_then(|name| name.parse::<u64>().ok()));
        }
        numbers.sort_unstable_by(|one, other| other.cmp(one));
        factory.next.fetch_max(numbers.first().map_or(1, |last| last + 1), Ordering::Relaxed);
        Ok(numbers.iter().map(|number| factory.dir.join(number.to_string())).collect())
    }

    /// Opens the state machine in a directory of [`Machines::homes`]. The directory stays, whatever
    /// happens to the result.
    pub(crate) fn reopen(&self, path: PathBuf) -> Reopened<S> {
        let Some(factory) = &self.factory else { return Reopened::Nothing };
        match factory.makes.reopen(&path) {
            Ok(None) => Reopened::Nothing,
            Ok(Some((machine, position))) => {
                let home = Home { path: Some(path), is_present: true };
                Reopened::Committed(Made { machine, home }, position)
            }
            Err(error) => Reopened::Unreadable(error),
        }
    }

    /// Creates the directory of the directories.
    pub(crate) fn prepare(&self) -> io::Result<()> {
        self.factory.as_ref().map_or(Ok(()), |factory| kv_wal::unstable::directory::create(&factory.dir))
    }
}

impl<S> Factory<S> {
    fn make(&self, make: impl FnOnce(&Path) -> Result<S, BoxError>) -> Result<Made<S>, BoxError> {
        let path = self.dir.join(self.next.fetch_add(1, Ordering::Relaxed).to_string());
        fs::DirBuilder::new().mode(0o700).create(&path)?;
        // Removes the directory if the factory fails.
        let home = Home { path: Some(path.clone()), is_present: false };
        Ok(Made { machine: make(&path)?, home })
    }
}

impl<S> Made<S> {
    /// A state machine without a directory.
    pub(crate) fn plain(machine: S) -> Made<S> {
        Made { machine, home: Home::default() }
    }
}

impl Home {
    /// The state machine replaces that of `former`, which is dropped already.
    pub(crate) fn take_place_of(&mut self, former: &mut Home) {
        self.is_present = std::mem::take(&mut former.is_present);
    }

    /// The state machine is the present state of the node from now on.
    pub(crate) fn keep(&mut self) {
        self.is_present = true;
    }

    /// Removes the directory. When this returns, it cannot come back after a crash.
    pub(crate) fn remove(mut self) -> io::Result<()> {
        self.path.take().map_or(Ok(()), |path| remove(&path))
    }
}

impl Drop for Home {
    fn drop(&mut self) {
        let Some(path) = self.path.take().filter(|_| !self.is_present) else { return };
        if let Err(error) = remove(&path) {
            warn!(
                path = %path.display(), %error,
                "cannot remove an unused state machine directory; will retry at the next start"
            );
        }
    }
}

/// Removes a directory durably.
pub(crate) fn remove(path: &Path) -> io::Result<()> {
    match fs::remove_dir_all(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    path.parent().map_or(Ok(()), kv_wal::unstable::directory::sync)
}
