//! Guides for programs that embed kv-repl.

// The pages in `guides/` are also chapters of the manual, so their links lead to files. The first
// definition of a link counts: those here replace them with items.

/// [Locks and leader election]: crate::guides::locks
///
#[doc = include_str!("../guides/store.md")]
///
/// Reference: [`ReplicatedStore`](crate::ReplicatedStore), [`collections`](crate::collections).
#[cfg(feature = "store")]
pub mod store {}

/// [your own transport]: crate::guides::transport
/// [disaster recovery]: crate::guides::disaster_recovery
/// [upgrade guide]: crate::guides::state_machine_upgrade
///
#[doc = include_str!("../guides/state-machine.md")]
///
/// Reference: [`StateMachine`](crate::StateMachine), [`Replica`](crate::Replica),
/// [`machine`](crate::machine).
pub mod state_machine {}

#[doc = include_str!("../guides/state-machine-upgrade.md")]
///
/// Reference: [`StateMachine::set_level`](crate::StateMachine::set_level),
/// [`Members::raise_level`](crate::members::Members::raise_level).
pub mod state_machine_upgrade {}

/// [embed kv-repl]: crate
/// [clocks]: crate::Replica::clock_ms
/// [eviction policy]: kv_store::memory::EvictionPolicy
///
#[doc = include_str!("../guides/locks.md")]
///
/// Reference: [`concurrency`](crate::concurrency).
#[cfg(feature = "store")]
pub mod locks {}

#[doc = include_str!("../guides/lifecycle.md")]
///
/// Reference: [`Replica::stopped`](crate::Replica::stopped), [`health`](crate::health).
pub mod lifecycle {}

#[doc = include_str!("../guides/runtimes.md")]
///
/// Reference: [`ReplicaConfig::own_runtime`](crate::ReplicaConfig::own_runtime),
/// [`blocking`](crate::blocking).
pub mod runtimes {}

#[doc = include_str!("../guides/security.md")]
///
/// Reference: [`transport`](crate::transport).
pub mod security {}

#[doc = include_str!("../guides/multi-raft.md")]
///
/// Reference: [`Groups`](crate::Groups).
pub mod multi_raft {}

#[doc = include_str!("../guides/disaster-recovery.md")]
///
/// Reference: [`recovery`](crate::recovery), [`backups`](crate::backups).
pub mod disaster_recovery {}

#[doc = include_str!("../guides/transport.md")]
///
/// Reference: [`Transport`](crate::transport::Transport).
pub mod transport {}

#[doc = include_str!("../guides/comparison.md")]
pub mod comparison {}
