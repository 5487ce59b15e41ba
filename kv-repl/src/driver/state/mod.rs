//! The data that the nodes agree on, and what each of them stores of itself.

pub(crate) mod bootstrap;
pub(crate) mod epochs;
pub(crate) mod members;
pub(crate) mod node_state;
pub(crate) mod replay;
pub(crate) mod replicated;
mod sessions;
pub(crate) mod slew;
pub(crate) mod step;
