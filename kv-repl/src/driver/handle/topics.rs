//! The handles that group the calls of a node by topic. Their methods are in the files beside this.
//!
//! A handle is a reference to the node. Its async methods take it by value, so that their futures
//! borrow the node and not a temporary. `derive` would demand `Copy` and `Debug` of the state.

use std::fmt;

use super::replica::Replica;
use crate::driver::traits::StateMachine;

impl<S: StateMachine> Replica<S> {
    /// Adds and removes members, transfers leadership, and raises the feature level.
    pub fn members(&self) -> Members<'_, S> {
        Members { replica: self }
    }

    /// Tells whether this node can serve, and gets a halted cluster going again.
    pub fn health(&self) -> Health<'_, S> {
        Health { replica: self }
    }

    /// Writes backups of the state to files.
    pub fn backups(&self) -> Backups<'_, S> {
        Backups { replica: self }
    }

    /// Compares the state hashes of all nodes at one position of the log.
    pub fn marks(&self) -> Marks<'_, S> {
        Marks { replica: self }
    }

    /// Sends requests to the programs of other members, and answers theirs.
    pub fn calls(&self) -> Calls<'_, S> {
        Calls { replica: self }
    }
}

/// The calls of a node that change its cluster. [`Replica::members`] returns it, and [the
/// module](crate::members) has an example.
pub struct Members<'a, S: StateMachine> {
    pub(super) replica: &'a Replica<S>,
}

impl<S: StateMachine> Clone for Members<'_, S> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<S: StateMachine> Copy for Members<'_, S> {}

impl<S: StateMachine> fmt::Debug for Members<'_, S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Members").field(self.replica).finish()
    }
}

/// The calls of a node that tell whether it can serve. [`Replica::health`] returns it, and [the
/// module](crate::health) has an example.
pub struct Health<'a, S: StateMachine> {
    pub(super) replica: &'a Replica<S>,
}

impl<S: StateMachine> Clone for Health<'_, S> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<S: StateMachine> Copy for Health<'_, S> {}

impl<S: StateMachine> fmt::Debug for Health<'_, S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Health").field(self.replica).finish()
    }
}

/// The calls of a node that write backups. [`Replica::backups`] returns it, and [the
/// module](crate::backups) has an example.
pub struct Backups<'a, S: StateMachine> {
    pub(super) replica: &'a Replica<S>,
}

impl<S: StateMachine> Clone for Backups<'_, S> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<S: StateMachine> Copy for Backups<'_, S> {}

impl<S: StateMachine> fmt::Debug for Backups<'_, S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Backups").field(self.replica).finish()
    }
}

/// The calls of a node that compare the states of all nodes. [`Replica::marks`] returns it, and
/// [the module](crate::marks) has an example.
pub struct Marks<'a, S: StateMachine> {
    pub(super) replica: &'a Replica<S>,
}

impl<S: StateMachine> Clone for Marks<'_, S> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<S: StateMachine> Copy for Marks<'_, S> {}

impl<S: StateMachine> fmt::Debug for Marks<'_, S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Marks").field(self.replica).finish()
    }
}

/// The calls between the programs of a cluster's members. [`Replica::calls`] returns it, and [the
/// module](crate::calls) has an example.
pub struct Calls<'a, S: StateMachine> {
    pub(super) replica: &'a Replica<S>,
}

impl<S: StateMachine> Clone for Calls<'_, S> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<S: StateMachine> Copy for Calls<'_, S> {}

impl<S: StateMachine> fmt::Debug for Calls<'_, S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Calls").field(self.replica).finish()
    }
}
