//! What a node counts and measures of its requests.

pub(crate) mod audit;
pub(crate) mod certificates;
pub(crate) mod counters;
pub(crate) mod latencies;
pub(crate) mod slow;
