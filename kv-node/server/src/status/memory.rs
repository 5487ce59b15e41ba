//! The size of the data as `maxmemory` counts it.

use std::collections::BTreeMap;

use kv_store::MemoryFormula;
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
