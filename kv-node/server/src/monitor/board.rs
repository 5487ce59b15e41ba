//! The latest [`Figures`] of this node's shard, and the node's own share of them.

use std::collections::VecDeque;

use bytes::Bytes;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::history::SAMPLES_MAX;
use crate::clients::counts::Clients;
use crate::shards::figures::{Figures, Moving};

/// The part of the figures that only one node knows.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Share {
    pub(super) has_archive: bool,
    pub(super) clients: Clients,
    pub(super) moving: Option<Moving>,
}

/// The latest samples of a node. It stays empty in an unsharded cluster.
#[derive(Debug, Default)]
pub(crate) struct Board {
    pub(super) share: Mutex<Share>,
    pub(super) figures: Mutex<Option<Figures>>,
    /// The writes per second of all shards, oldest first.
    total_writes_per_s: Mutex<VecDeque<u64>>,
}

impl Board {
    /// The figures of this node's shard; `None` before the first sample.
    pub(crate) fn figures(&self) -> Option<Figures> {
        self.figures.lock().clone()
    }

    /// Answers another node's call for the share of this one.
    pub(crate) fn answer_call(&self) -> Bytes {
        serde_json::to_vec(&*self.share.lock()).map(Bytes::from).unwrap_or_default()
    }

    pub(super) fn total_writes_per_s(&self) -> Vec<u64> {
        self.total_writes_per_s.lock().iter().copied().collect()
    }

    pub(super) fn add_total(&self, writes_per_s: u64) {
        let mut series = self.total_writes_per_s.lock();
        if series.len() == SAMPLES_MAX {
            series.pop_front();
        }
        series.push_back(writes_per_s);
    }
}
