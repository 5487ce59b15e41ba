//! The public modules by topic. They only re-export, because the source folders are layers.

pub mod members {
    //! Changes of a running cluster: its members, its leader and its feature level.
    //!
    //! [`Replica::members`](crate::Replica::members) returns the handle, [`Members`]. Start a new
    //! node with [`Replica::join`](crate::Replica::join), and add it on any member:
    //!
    //! ```
    #![doc = include_str!("doc/ledger.md")]
    #![doc = include_str!("doc/node.md")]
    //! let config = ReplicaConfig::recommended(2, dir.path().join("two"), [(1, "one"), (2, "two")]);
    //! let second = Replica::<Ledger>::join(config, network.transport("two")).await?;
    //! node.members().add_learner(2, "two").await?; // `add` would make it a voter
    //!
    //! node.write("alice 5".to_owned()).await?;
    //! assert_eq!(second.read(Consistency::Linearizable, |ledger| ledger.0["alice"]).await?, 5);
    //!
    //! node.members().remove(2).await?;
    //! second.shutdown().await;
    #![doc = include_str!("doc/end.md")]
    //! ```

    pub use crate::driver::error::{LevelError, MembershipError, TransferError};
    pub use crate::driver::handle::topics::Members;
}

pub mod status {
    //! The role, positions, peers and counters of a node, for monitoring.
    //!
    //! | method of `Replica` | returns |
    //! |---|---|
    //! | [`summary`](crate::Replica::summary), [`watch`](crate::Replica::watch) | [`StatusSummary`]: the role, term, leader and positions; a stream of them |
    //! | [`status`](crate::Replica::status) | [`ReplicaStatus`]: also the state hash, the members, the peers and the disk |
    //! | [`stats`](crate::Replica::stats) | [`Stats`]: counts of the work since the start |

    pub use crate::driver::stats::Stats;
    pub use crate::driver::status::{DiskSpace, PeerProblem, PeerStatus, ReplicaStatus, StatusSummary};
}

pub mod health {
    //! Why a node cannot serve, and how a halted cluster continues.
    //!
    //! [`Replica::wait_ready`](crate::Replica::wait_ready) waits until a node serves.
    //! [`Replica::health`](crate::Replica::health) returns the handle, [`Health`], which answers
    //! without waiting. Use it for a readiness probe:
    //!
    //! ```
    #![doc = include_str!("doc/ledger.md")]
    #![doc = include_str!("doc/node.md")]
    //! if let Some(obstacle) = node.health().obstacle() {
    //!     println!("not ready: {obstacle:?}");
    //! }
    //! assert!(!node.health().is_diverged());
    #![doc = include_str!("doc/end.md")]
    //! ```

    pub use crate::driver::halt::Halt;
    pub use crate::driver::halt::skip::{Skip, SkipError};
    pub use crate::driver::handle::topics::Health;
    pub use crate::driver::obstacle::Obstacle;
    pub use crate::driver::readiness::NotReady;
}

pub mod changes {
    //! Streams of what a node applies: the commands of any state machine, or the keys of a store.
    //!
    //! | to follow | call | item |
    //! |---|---|---|
    //! | the executed commands | [`Replica::changes`](crate::Replica::changes) | [`Change`] |
    #![cfg_attr(
        feature = "store",
        doc = " | the changed keys, with the old and new values of strings | [`watch_key`](crate::ReplicatedStore::watch_key), [`watch_prefix`](crate::ReplicatedStore::watch_prefix) | [`Update`], from a [`Watch`] |",
        doc = " | only whether a key was written | [`track_key`](crate::ReplicatedStore::track_key) | [`KeyTracker`] |"
    )]

    pub use crate::driver::changes::Change;
    pub use crate::driver::error::ChangesError;
    #[cfg(feature = "store")]
    pub use crate::store::{KeyTracker, Update, Watch};
    #[cfg(feature = "store")]
    #[doc(no_inline)]
    pub use kv_store::KeyChange;
}

pub mod backups {
    //! Backups of any state machine, and new clusters that begin with one.
    //!
    //! [`Replica::backups`](crate::Replica::backups) returns the handle, [`Backups`], which writes
    //! a file. [`restore_from`] makes the data directory of a new cluster from it:
    //!
    //! ```
    #![doc = include_str!("doc/ledger.md")]
    #![doc = include_str!("doc/node.md")]
    //! let file = dir.path().join("ledger.backup");
    //! let written = node.backups().write_to(&file).await?;
    //! let read = kv_repl::backups::restore_from::<Ledger>(&dir.path().join("new"), 1, &file)?;
    //! assert_eq!(read, written);
    #![doc = include_str!("doc/end.md")]
    //! ```
    //!
    //! [`restore`] and [`restore_saved`] take a state from any other source. The
    //! [guide](crate::guides::disaster_recovery) says which procedure fits which loss.

    pub use crate::driver::checkpoint::backup::BackupInfo;
    #[cfg(feature = "store")]
    pub use crate::driver::checkpoint::store_backup::convert;
    pub use crate::driver::handle::backup::BackupError;
    pub use crate::driver::handle::topics::Backups;
    pub use crate::driver::start::restore::{RestoreError, restore, restore_from, restore_saved};
    pub use crate::driver::start::saved::{InitialState, SavedState};
}

pub mod recovery {
    //! A new cluster from one surviving data directory, after a majority of the disks is lost.
    //!
    //! [`plan`] tells what a directory has. [`recover`] makes the new cluster, and has an example.
    //! The [guide](crate::guides::disaster_recovery) says which procedure fits which loss.

    pub use crate::driver::start::recover::{
        RecoverError, RecoverOptions, Recovered, RecoveryMember, RecoveryPlan, plan, recover,
    };
}

pub mod marks {
    //! Proof that all nodes have the same state.
    //!
    //! A *mark* is an entry at which every node notes its state hash.
    //! [`Replica::marks`](crate::Replica::marks) returns the handle, [`Marks`]:
    //!
    //! ```
    #![doc = include_str!("doc/ledger.md")]
    #![doc = include_str!("doc/node.md")]
    //! let index = node.marks().add().await?;
    //! let mark = node.marks().get(index).expect("this node has applied it");
    //! assert!(node.marks().hashes().contains(&(index, mark.hash))); // the same on every node
    //! node.marks().release(index).await?;
    #![doc = include_str!("doc/end.md")]
    //! ```

    pub use crate::driver::handle::topics::Marks;
    pub use crate::driver::shared::Mark;
    pub use crate::driver::state::replicated::state_hash;
}

pub mod calls {
    //! Requests between the programs of a cluster's members, over the connections of their nodes.
    //!
    //! A call is not replicated. [`Replica::calls`](crate::Replica::calls) returns the handle,
    //! [`Calls`]:
    //!
    //! ```
    #![doc = include_str!("doc/ledger.md")]
    #![doc = include_str!("doc/node.md")]
    //! node.calls().serve(|_from, request| Box::pin(async move { request }));
    //! assert_eq!(node.calls().send(NodeId::new(1), "ping".into()).await?, "ping");
    #![doc = include_str!("doc/end.md")]
    //! ```

    pub use crate::driver::error::CallError;
    pub use crate::driver::handle::topics::Calls;
    pub use crate::message::driver::CALL_BYTES_MAX;
}

pub mod machine {
    //! The optional parts of a [`StateMachine`](crate::StateMachine).
    //!
    //! A [`MachineFactory`] gives it settings, channels or a disk of its own. With an [`Audit`],
    //! the node finds corruption in its memory. Start with the
    //! [guide](crate::guides::state_machine).

    pub use crate::driver::audit::{Audit, AuditedSlice, StateCorruption};
    pub use crate::driver::machines::MachineFactory;
}

pub mod storage {
    //! The traits for a log of your own.
    //!
    //! Most programs need none of this: [`Replica::open`](crate::Replica::open) keeps the log in
    //! files. Otherwise implement [`Log`] and [`LogReader`], and pass the log to
    //! [`Replica::start`](crate::Replica::start). `testing::conformance` checks it.

    pub use crate::driver::traits::{
        Log, LogCorruption, LogError, LogReader, LogScrubber, ScrubbedPart, SuspectEntries,
    };
}
