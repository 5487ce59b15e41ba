//! Serves the clients of `kv-node proxy`, so that their connections outlive this node.

pub(crate) mod attachment;
pub(crate) mod batch;
pub(crate) mod messages;
pub(crate) mod planning;
pub(crate) mod recall;
pub(crate) mod registry;
pub(crate) mod session;
pub(crate) mod succession;
