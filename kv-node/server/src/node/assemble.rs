//! Puts a node together with its commands and its executor.

use std::sync::Arc;

use crate::command;
use crate::jobs::executor;
use crate::node::Node;
use crate::node::options::{About, NodeOptions};
use crate::replication::backend::Backend;

impl Node {
    /// A node on `backend`.
    pub fn new(backend: Arc<dyn Backend>, about: About) -> Arc<Node> {
        Node::with_options(backend, about, NodeOptions::default())
    }

    /// A node on `backend` with these options.
    pub fn with_options(backend: Arc<dyn Backend>, about: About, options: NodeOptions) -> Arc<Node> {
        Node::assemble(backend, about, options, command::catalog(), executor::start)
    }
}
