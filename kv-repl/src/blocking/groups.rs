//! Many groups in one process, for programs without async code.

use std::io;
use std::path::Path;

use super::Replica;
use super::runtime::Runtime;
use crate::driver::checkpoint::backup::BackupInfo;
use crate::driver::machines::MachineFactory;
use crate::driver::start::restore::RestoreError;
use crate::transport::Transport;
use crate::{NodeId, ReplicaConfig, StartError, StateMachine};

/// [`Groups`](crate::Groups) whose calls block. All groups run on one runtime with two threads,
/// which ends when this and all of their handles are dropped.
#[derive(Debug)]
pub struct Groups<T: Transport> {
    groups: crate::Groups<T>,
    runtime: Runtime,
}

#[expect(clippy::missing_errors_doc, reason = "the async calls of the same names document their errors")]
impl<T: Transport> Groups<T> {
    /// See [`crate::Groups::open`].
    pub fn open(config: &ReplicaConfig, transport: T) -> Result<Groups<T>, StartError> {
        let runtime = Runtime::for_nodes()?;
        Ok(Groups { groups: runtime.block_on(crate::Groups::open(config, transport))?, runtime })
    }

    /// See [`crate::Groups::start`].
    pub fn start<S: StateMachine>(&self, group: u64, config: ReplicaConfig) -> Result<Replica<S>, StartError> {
        self.run(self.groups.start(group, config))
    }

    /// See [`crate::Groups::start_with`].
    pub fn start_with<S: StateMachine>(
        &self,
        group: u64,
        config: ReplicaConfig,
        factory: impl MachineFactory<S>,
    ) -> Result<Replica<S>, StartError> {
        self.run(self.groups.start_with(group, config, factory))
    }

    /// See [`crate::Groups::join`].
    pub fn join<S: StateMachine>(&self, group: u64, config: ReplicaConfig) -> Result<Replica<S>, StartError> {
        self.run(self.groups.join(group, config))
    }

    /// See [`crate::Groups::create`].
    pub fn create<S: StateMachine>(&self, group: u64, config: ReplicaConfig) -> Result<Replica<S>, StartError> {
        self.run(self.groups.create(group, config))
    }

    /// See [`crate::Groups::create_with`].
    pub fn create_with<S: StateMachine>(
        &self,
        group: u64,
        config: ReplicaConfig,
        factory: impl MachineFactory<S>,
    ) -> Result<Replica<S>, StartError> {
        self.run(self.groups.create_with(group, config, factory))
    }

    /// See [`crate::Groups::list`].
    pub fn list(&self) -> io::Result<Vec<u64>> {
        self.runtime.block_on(self.groups.list())
    }

    /// See [`crate::Groups::restore`].
    pub fn restore<S: StateMachine>(
        &self,
        group: u64,
        id: impl Into<NodeId>,
        file: &Path,
    ) -> Result<BackupInfo, RestoreError> {
        self.runtime.block_on(self.groups.restore::<S>(group, id, file))
    }

    /// See [`crate::Groups::remove`].
    pub fn remove(&self, group: u64) -> io::Result<()> {
        self.runtime.block_on(self.groups.remove(group))
    }

    /// See [`crate::Groups::destroy`].
    pub fn destroy(&self, group: u64, cluster: [u8; 32]) -> io::Result<()> {
        self.runtime.block_on(self.groups.destroy(group, cluster))
    }

    /// See [`crate::Groups::shutdown`].
    pub fn shutdown(self) {
        self.runtime.block_on(self.groups.shutdown());
    }

    fn run<S: StateMachine>(
        &self,
        start: impl Future<Output = Result<crate::Replica<S>, StartError>>,
    ) -> Result<Replica<S>, StartError> {
        Ok(Replica { replica: self.runtime.block_on(start)?, runtime: self.runtime.clone() })
    }
}
