//! What a node counts and measures of its requests.

pub(crate) mod audit;
pub mod certificates;
pub mod counters;
pub(crate) mod latencies;
pub mod slow;
