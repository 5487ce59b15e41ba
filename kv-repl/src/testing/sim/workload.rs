//! The interface between the simulator and a state machine: client operations and their model.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::Random;
use crate::StateMachine;
use crate::driver::machines::MachineFactory;
use crate::testing::linearizability::Model;

/// The operations of simulated clients, for the embedder's state machine, and a model that defines
/// their correct results.
pub trait Workload {
    /// The replicated state machine.
    type Machine: StateMachine;
    /// The model of one object, such as a key. Objects must be independent of each other.
    type Model: Model;

    /// Draws the next operation of a client.
    fn next(&mut self, random: &mut Random) -> Request<<Self::Model as Model>::Input>;

    /// Tells the true time since the start of the run, before each operation and each answer.
    fn note_time(&mut self, _now: Duration) {}

    /// A client has got this answer. The next operations may depend on it.
    fn note_answer(&mut self, _object: u64, _output: &<Self::Model as Model>::Output) {}

    /// Draws a command that affects none of the objects. Now and then a node gets a burst of such
    /// commands, and their results are ignored. By default there are none.
    fn noise(&mut self, _random: &mut Random) -> Option<Bytes> {
        None
    }

    /// A command that stores something under this number, which expires after `ttl` and affects
    /// none of the objects. The simulator checks that it never expires earlier, in true time from
    /// when the command was sent. By default there are no such commands.
    fn lease(&mut self, _number: u64, _ttl: Duration) -> Option<Bytes> {
        None
    }

    /// Whether the state has what that command has stored.
    fn has_lease(_machine: &Self::Machine, _number: u64) -> bool {
        false
    }

    /// A command for kv-store that publishes a message whose text is unique to this number, adds
    /// one to [`published_count`](Self::published_count), and affects none of the objects. It does
    /// both or neither. The simulator checks that the feed of each node has every message once and
    /// in the same order, or reports a gap. By default there are no such commands.
    fn publish(&mut self, _number: u64) -> Option<Bytes> {
        None
    }

    /// How many messages the state has counted.
    fn published_count(_machine: &Self::Machine) -> u64 {
        0
    }

    /// Runs a write as a script: computes a command without conditions from the state, and the
    /// client's result. The simulator runs some writes so, with the end of the log locked.
    /// Whether this returns `None` must depend on `input` alone. By default there are no scripts.
    fn script(
        _machine: &Self::Machine,
        _object: u64,
        _input: &<Self::Model as Model>::Input,
    ) -> Option<(Bytes, <Self::Model as Model>::Output)> {
        None
    }

    /// The commands that are appended for the command of a script, at least one. Only the last one
    /// may affect the object. By default, it is that command alone.
    fn script_entries(_machine: &Self::Machine, _object: u64, command: Bytes) -> Vec<Bytes> {
        vec![command]
    }

    /// Makes the state machines of a node that starts. By default, the functions of the type do.
    ///
    /// `level_max` is the highest level that the version of the state machine on this node knows:
    /// see [`Settings::versions`](super::Settings::versions). The directories stay as they are,
    /// whatever happens to the simulated disk of the log: the factory itself can lose writes.
    fn factory(&self, _level_max: u16) -> Option<Arc<dyn MachineFactory<Self::Machine>>> {
        None
    }

    /// Converts the state machine's result of a command to the model's.
    fn outcome(outcome: <Self::Machine as StateMachine>::Outcome) -> <Self::Model as Model>::Output;

    /// Reads an object from the state, for the read `input`.
    fn look(
        machine: &Self::Machine,
        object: u64,
        input: &<Self::Model as Model>::Input,
    ) -> <Self::Model as Model>::Output;

    /// The read of this object at the end of a run.
    fn last_read(object: u64) -> <Self::Model as Model>::Input;
}

/// An operation of a client.
#[derive(Clone, Debug)]
pub struct Request<I> {
    /// The object.
    pub object: u64,
    /// The operation, for the model.
    pub input: I,
    /// The same operation for the state machine; `None` for a read.
    pub command: Option<Bytes>,
}
