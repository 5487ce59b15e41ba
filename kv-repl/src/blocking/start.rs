//! Starts and recovers a node, for programs without async code.

use super::Replica;
use super::runtime::Runtime;
use crate::driver::machines::MachineFactory;
use crate::driver::start::recover::{RecoverError, RecoverOptions, Recovered};
use crate::driver::traits::Log;
use crate::transport::Transport;
use crate::{ReplicaConfig, StartError, StateMachine};

#[expect(clippy::missing_errors_doc, reason = "the async calls of the same names document their errors")]
impl<S: StateMachine> Replica<S> {
    /// See [`crate::Replica::open`].
    pub fn open<T: Transport>(config: ReplicaConfig, transport: T) -> Result<Self, StartError> {
        Self::run(config, |config| crate::Replica::open(config, transport))
    }

    /// See [`crate::Replica::open_with`].
    pub fn open_with<T: Transport>(
        config: ReplicaConfig,
        transport: T,
        factory: impl MachineFactory<S>,
    ) -> Result<Self, StartError> {
        Self::run(config, |config| crate::Replica::open_with(config, transport, factory))
    }

    /// See [`crate::Replica::join`].
    pub fn join<T: Transport>(config: ReplicaConfig, transport: T) -> Result<Self, StartError> {
        Self::run(config, |config| crate::Replica::join(config, transport))
    }

    /// See [`crate::Replica::join_with`].
    pub fn join_with<T: Transport>(
        config: ReplicaConfig,
        transport: T,
        factory: impl MachineFactory<S>,
    ) -> Result<Self, StartError> {
        Self::run(config, |config| crate::Replica::join_with(config, transport, factory))
    }

    /// See [`crate::Replica::start`].
    pub fn start<L: Log, T: Transport>(config: ReplicaConfig, log: L, transport: T) -> Result<Self, StartError> {
        Self::run(config, |config| crate::Replica::start(config, log, transport))
    }

    /// See [`crate::Replica::start_with`].
    pub fn start_with<L: Log, T: Transport>(
        config: ReplicaConfig,
        log: L,
        transport: T,
        factory: impl MachineFactory<S>,
    ) -> Result<Self, StartError> {
        Self::run(config, |config| crate::Replica::start_with(config, log, transport, factory))
    }

    fn run<F>(config: ReplicaConfig, start: impl FnOnce(ReplicaConfig) -> F) -> Result<Self, StartError>
    where
        F: Future<Output = Result<crate::Replica<S>, StartError>>,
    {
        let runtime = Runtime::for_calls()?;
        let replica = runtime.block_on(start(ReplicaConfig { own_runtime: true, ..config }))?;
        Ok(Replica { replica, runtime })
    }
}

/// Like [`recovery::recover`](crate::recovery::recover), but blocks. The other functions of
/// [`recovery`](crate::recovery) and [`backups`](crate::backups) need no async code.
///
/// # Errors
///
/// See [`RecoverError`].
pub fn recover<S: StateMachine>(options: RecoverOptions, transport: impl Transport) -> Result<Recovered, RecoverError> {
    let runtime = Runtime::for_calls()
        .map_err(|error| RecoverError::Unreadable { path: options.dir.clone(), source: error.into() })?;
    runtime.block_on(crate::recovery::recover::<S>(options, transport))
}
