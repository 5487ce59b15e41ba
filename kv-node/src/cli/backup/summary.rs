//! What is in a backup, for users and for scripts.

use std::fmt;

use kv_node_util::hex::hex;
use kv_node_util::utc::Utc;
use kv_store::backup::BackupSummary;
use serde_json::{Value, json};

use super::contents::Contents;

impl Contents {
    pub(super) fn text(&self, as_json: bool) -> String {
        if as_json { self.to_json().to_string() } else { self.to_string() }
    }

    pub(in crate::cli) fn to_json(&self) -> Value {
        let summary = &self.summary;
        let mut json = json!({
            "index": summary.last.index.get(),
            "term": summary.last.term.get(),
            "clock_ms": summary.clock_ms,
            "pairs": summary.pairs_count,
            "bytes": summary.bytes,
            "hash": hex(&summary.hash),
            "cluster_id": hex(&summary.cluster),
            "users": self.users.name(),
        });
        if let Some(shard) = &self.shard {
            shard.add_to(&mut json);
        }
        json
    }
}

impl fmt::Display for Contents {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let BackupSummary { last, clock_ms, pairs_count, bytes, hash, cluster, .. } = &self.summary;
        writeln!(f, "state    index {}, term {}, {}", last.index, last.term, Utc(*clock_ms))?;
        writeln!(f, "keys     {pairs_count}, with {bytes} bytes of keys and values")?;
        writeln!(f, "users    {}", self.users.text())?;
        writeln!(f, "hash     {}", hex(hash))?;
        write!(f, "cluster  {}", hex(cluster))?;
        self.shard.iter().try_for_each(|shard| write!(f, "\n{}", shard.line()))
    }
}
