//! Lets a task send its requests at the last moment at which they make the next commit.

use std::sync::Arc;

use super::replica::Replica;
use crate::driver::intake::{Intake, WritingCall};
use crate::driver::traits::StateMachine;

/// The intake of a node's event loop.
pub fn intake_of<S: StateMachine>(replica: &Replica<S>) -> &Arc<Intake> {
    &replica.inner.shared.intake
}

/// Call this before a call to the leader whose program will append commands.
pub fn begin_writing_call<S: StateMachine>(replica: &Replica<S>) -> WritingCall {
    intake_of(replica).begin_call(&replica.inner.core)
}
