//! The reply to `KV.STATUS SETUP`: what `kv-node doctor --production` needs beside the status.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use kv_node_util::mount::Mount;
use kv_node_util::system::read_proc;
use serde::{Deserialize, Serialize};

use crate::node::Node;
use crate::options::Configured;

/// How a node is set up.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Setup {
    /// The settings that should be equal on all nodes, by name.
    pub settings: BTreeMap<String, String>,
    /// The function of the state hash; `None` while the node loads its data.
    pub hash_function: Option<String>,
    /// Where the archive is stored; `None` without an archive, and for a bucket.
    pub archive_directory: Option<Storage>,
}

/// Where a directory is stored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum Storage {
    Network,
    /// On the node's machine. Nodes with the same `identity` use the same directory.
    Local {
        identity: String,
    },
    /// The directory is missing, or the system does not list its mounts.
    #[serde(other)]
    Unknown,
}

impl Setup {
    /// Parses the reply. Callers in other crates share this one copy of the parser.
    pub fn from_json(json: &[u8]) -> Option<Setup> {
        serde_json::from_slice(json).ok()
    }

    /// The setup of `node`. This blocks while the file server of the archive does not respond.
    pub(crate) fn of(node: &Node) -> Setup {
        let Configured { settings, archive_directory } = &node.options.configured;
        Setup {
            settings: settings.clone(),
            hash_function: node.replication.with_store(|store| store.hash_function().name().to_owned()),
            archive_directory: archive_directory.as_deref().map(|dir| Storage::of(dir).unwrap_or(Storage::Unknown)),
        }
    }
}

impl Storage {
    fn of(dir: &Path) -> Option<Storage> {
        let metadata = dir.metadata().ok()?;
        if Mount::of(dir)?.is_on_network() {
            return Some(Storage::Network);
        }

        // Machines from one image have the same device and inode numbers.
        let machine = read_proc("sys/kernel/random/boot_id")?;
        Some(Storage::Local { identity: format!("{}/{}/{}", machine.trim(), metadata.dev(), metadata.ino()) })
    }
}
