//! What operators see of a node: counters and logs, its status, and the HTTP port.

pub(crate) mod audit;
pub(crate) mod board;
pub(crate) mod certificates;
pub(crate) mod counters;
pub(crate) mod files;
pub(crate) mod history;
pub(crate) mod http;
pub(crate) mod incidents;
pub(crate) mod latencies;
pub(crate) mod sentinel;
pub(crate) mod slow;
pub(crate) mod status;
