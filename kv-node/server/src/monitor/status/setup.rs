//! The reply to `KV.STATUS SETUP`: what `kv-node doctor --production` needs beside the status.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use kv_node_util::accounts::is_readable_by_others;
use kv_node_util::memory::available_bytes;
use kv_node_util::mount::Mount;
use kv_node_util::system::read_proc;
use serde::{Deserialize, Serialize};

use super::endangered::{self, Endangered};
use crate::node::Node;
use crate::node::options::Configured;
use crate::node::startup::edited_options::values_in_effect;
use crate::node::startup::given_options::Values;
use crate::proxy::registry::SeenProxy;
use crate::users::acl::{DEFAULT_USER, User};
use crate::users::tls::client_tls::ClientTls;

/// How a node is set up.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Setup {
    /// The settings that should be equal on all nodes, by name.
    pub settings: BTreeMap<String, String>,
    /// The function of the state hash; `None` while the node loads its data.
    pub hash_function: Option<String>,
    /// Where the archive is stored; `None` without an archive, and for a bucket.
    pub archive_directory: Option<Storage>,
    pub protections: Protections,
    /// The node's options for settings of the whole cluster. Empty from release 0.1.6.
    #[serde(default)]
    pub given_options: Values,
    /// What the cluster has for these. Empty unless the node has caught up.
    #[serde(default)]
    pub values_in_effect: Values,
    /// The proxies that are connected to the node. `None` from release 0.1.6.
    #[serde(default)]
    pub proxies: Option<Vec<SeenProxy>>,
    /// Locks and queues that can be evicted. Empty from release 0.1.6.
    #[serde(default)]
    pub endangered: Vec<Endangered>,
}

/// The protections that an operator can undo while a cluster runs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Protections {
    /// The users other than `default` who may run commands, and need no password.
    pub open_users: Vec<String>,
    /// The memory of the machine, or the limit of the container if that is lower.
    pub memory_bytes: Option<u64>,
    /// The secret files that other accounts can read.
    pub exposed_files: Vec<String>,
    /// The flags that turn a protection off, and are meant for one start.
    pub recovery_flags: Vec<String>,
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
        let Configured { settings, given_options, archive_directory, .. } = &node.options.configured;
        Setup {
            settings: settings.clone(),
            hash_function: node.replication.with_store(|store| store.hash_function().name().to_owned()),
            archive_directory: archive_directory.as_deref().map(|dir| Storage::of(dir).unwrap_or(Storage::Unknown)),
            protections: Protections {
                open_users: open_users(node),
                ..Protections::of_machine(&node.options.configured)
            },
            given_options: given_options.clone(),
            values_in_effect: if node.replication.has_caught_up() { values_in_effect(node) } else { Values::new() },
            proxies: Some(node.proxies.list()),
            endangered: node.backend.fork().map(|(store, _)| endangered::find(&store)).unwrap_or_default(),
        }
    }
}

impl Protections {
    /// What this machine shows without a running node.
    pub fn of_machine(configured: &Configured) -> Protections {
        let exposed = configured.secret_files.iter().filter(|file| is_readable_by_others(file));
        Protections {
            open_users: Vec::new(),
            memory_bytes: available_bytes(),
            exposed_files: exposed.map(|file| file.display().to_string()).collect(),
            recovery_flags: configured.recovery_flags.clone(),
        }
    }
}

/// The status tells whether `default` is open. If every client needs a certificate, no user is.
fn open_users(node: &Node) -> Vec<String> {
    if node.options.tls.as_ref().is_some_and(ClientTls::authenticates_all) {
        return Vec::new();
    }

    let rules = node.access.reload_rules();
    let is_open = |name: &[u8], user: &User| name != DEFAULT_USER && user.is_on && user.needs_no_password;
    let open = rules.iter().filter(|(name, user)| is_open(name, user) && user.has_commands());
    open.map(|(name, _)| name.escape_ascii().to_string()).collect()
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
