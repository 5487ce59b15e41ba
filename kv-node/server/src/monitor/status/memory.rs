//! The size of the data as `maxmemory` counts it.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;

use kv_node_util::memory::Resident;
use kv_store::ReadView;
use kv_store::memory::MemoryFormula;
use kv_store::unstable::ReadViewExt;
use serde::{Deserialize, Serialize};

use crate::node::Node;

/// The size of a node's data by each formula, and its limit.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct MemoryStatus {
    /// The setting `maxmemory-formula`.
    pub formula: String,
    /// The size in bytes by each formula.
    pub bytes_by_formula: BTreeMap<String, u64>,
    /// The setting `maxmemory`; `None` if there is no limit.
    pub limit_bytes: Option<u64>,
}

impl MemoryStatus {
    pub(crate) fn of(node: &Node) -> MemoryStatus {
        node.backend.with_state(|view| {
            let size = |formula: MemoryFormula| (formula.name().to_owned(), view.memory_bytes_by(formula));
            MemoryStatus {
                formula: view.memory_formula().name().to_owned(),
                bytes_by_formula: [MemoryFormula::V1, MemoryFormula::V2].map(size).into(),
                limit_bytes: view.memory_limit_bytes(),
            }
        })
    }
}

/// The memory of a node in the terms of Redis, for `INFO` and `MEMORY STATS`.
pub(crate) struct MemoryUsage {
    /// What `maxmemory` counts, because programs divide the one by the other. It is at least 1, as
    /// they divide by it too.
    pub(crate) used_bytes: u64,
    pub(crate) peak_bytes: u64,
    pub(crate) resident: Resident,
}

impl MemoryUsage {
    pub(crate) fn of(node: &Node) -> MemoryUsage {
        let (used_bytes, peak_bytes) = note_peak(node);
        MemoryUsage { used_bytes, peak_bytes, resident: Resident::now() }
    }

    pub(crate) fn resident_ratio(&self) -> f64 {
        self.resident.used_bytes as f64 / self.used_bytes as f64
    }

    /// Negative if the formula counts more than the process takes.
    pub(crate) fn uncounted_bytes(&self) -> i64 {
        self.resident.used_bytes as i64 - self.used_bytes as i64
    }
}

/// Returns the used memory, and the most that any call has seen.
pub(super) fn note_peak(node: &Node) -> (u64, u64) {
    let used_bytes = node.backend.with_state(ReadView::memory_bytes).max(1);
    (used_bytes, node.counters.memory_peak_bytes.fetch_max(used_bytes, Relaxed).max(used_bytes))
}
