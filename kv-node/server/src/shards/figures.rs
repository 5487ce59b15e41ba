//! The figures in the report of a shard, which the status pages of all shards show.

use kv_store::unstable::Slots;
use serde::{Deserialize, Deserializer, Serialize};

use super::moves::progress::Progress;
use crate::clients::counts::Clients;
use crate::shards::ownership::as_text;

/// One shard, as one of its nodes has last sampled it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Figures {
    /// With those of slots that are arriving or have left.
    pub(crate) keys: u64,
    pub(crate) memory_bytes: u64,
    pub(crate) memory_limit_bytes: Option<u64>,
    pub(crate) writes_per_s: u64,
    /// Those of all its nodes that answer.
    pub(crate) clients: Clients,
    /// Whether any of those nodes keeps an archive.
    pub(crate) has_archive: bool,
    #[serde(deserialize_with = "none_if_unknown")]
    pub(crate) moving: Option<Moving>,
}

/// A later release may have other steps in a move. They must not make its whole report unreadable.
fn none_if_unknown<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Moving>, D::Error> {
    Ok(serde_json::from_value(serde_json::Value::deserialize(deserializer)?).ok())
}

/// A move, as the leader of its source sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Moving {
    pub(crate) to: u64,
    #[serde(with = "as_text")]
    pub(crate) slots: Slots,
    pub(crate) progress: Progress,
    /// The rate of the transfer in the last interval.
    pub(crate) bytes_per_s: u64,
}
