//! The position of an import, which the cluster stores with each batch.

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// Its key in the system space.
pub const POSITION_KEY: &[u8] = b"import";

/// How far an import is.
///
/// ```text
/// a file:     None -> Loading -> Reading -----> (Releasing) -> None
/// a replica:  None -> Loading -> Replicating -> (Releasing) -> None
/// a scan:     None -> Loading -> Copying --------------------> None
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Stage {
    /// No import is under way.
    #[default]
    None,
    /// The import has begun, and cannot be resumed from here.
    Loading,
    /// The cluster has so many of the ops and commands that a file becomes.
    Reading {
        /// Identifies the file, and all else that decides what it becomes.
        input: Arc<str>,
        began_ms: u64,
        items_count: u64,
    },
    Replicating(Replication),
    /// Release 0.1.2 wrote this for a replication with one stream and shifted expiry times.
    Following(Stream),
    /// Keys are copied one by one. Only a comparison tells which of them are current.
    Copying {
        /// For each shard, the ids by which its server is known again.
        origins: Vec<Vec<String>>,
    },
    /// All data is there. Shifted expiry times are being moved back.
    Releasing,
    /// The data may differ from that of Redis, for example because a command has failed.
    Failed,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replication {
    /// The time at which the cluster's clock is held; `None` if expiry times are shifted.
    pub clock_ms: Option<u64>,
    pub shards_count: usize,
    /// Those of the shards whose snapshots have begun.
    pub streams: Vec<Stream>,
    /// While the snapshot of the last stream is loaded: how many of its ops the cluster has.
    pub items_count: Option<u64>,
}

/// The cluster has the data of a primary up to this offset, where this database is selected.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stream {
    /// The slots of the primary, if it is part of a Redis Cluster.
    #[serde(default)]
    pub slots: Arc<str>,
    pub replication_id: Arc<str>,
    pub offset: u64,
    pub database: u64,
}

/// Unique for each batch of each importer, so that it also tells whether a batch was applied.
#[derive(Default, Serialize, Deserialize)]
pub struct Position {
    pub importer: u32,
    pub batch: u64,
    pub stage: Stage,
    /// When it was sent, by the importer's clock.
    #[serde(default)]
    pub sent_ms: Option<u64>,
    /// How much of the replication streams was not applied when the importer last asked.
    #[serde(default)]
    pub lag_bytes: Option<u64>,
}

impl Position {
    pub fn encode(&self) -> Bytes {
        if self.stage == Stage::None { Bytes::new() } else { serde_json::to_vec(self).expect("JSON").into() }
    }

    /// `None` if a later release has written it.
    pub fn decode(bytes: &[u8]) -> Option<Position> {
        let mut position: Position =
            if bytes.is_empty() { Position::default() } else { serde_json::from_slice(bytes).ok()? };
        if let Stage::Following(stream) = position.stage {
            let streams = vec![stream];
            position.stage =
                Stage::Replicating(Replication { clock_ms: None, shards_count: 1, streams, items_count: None });
        }
        Some(position)
    }
}

impl Stage {
    /// Whether keys of a snapshot or file are still missing.
    pub fn is_loading(&self) -> bool {
        match self {
            Stage::Loading | Stage::Reading { .. } => true,
            Stage::Replicating(all) => all.items_count.is_some() || all.streams.len() < all.shards_count,
            _ => false,
        }
    }

    /// The count of ops and commands, if a load can be resumed by it.
    pub fn items_count(&mut self) -> Option<&mut u64> {
        match self {
            Stage::Reading { items_count, .. } => Some(items_count),
            Stage::Replicating(all) => all.items_count.as_mut(),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_position_of_release_0_1_2_is_resumed() {
        let old = br#"{"importer":1,"batch":2,"stage":{"following":{"replication_id":"a","offset":3,"database":4}}} "#;
        let Some(Position { stage: Stage::Replicating(all), .. }) = Position::decode(old) else { panic!("unread") };
        let stream = Stream { slots: "".into(), replication_id: "a".into(), offset: 3, database: 4 };
        assert_eq!(all, Replication { clock_ms: None, shards_count: 1, streams: vec![stream], items_count: None });
    }
}
