//! Reads the directory of an earlier `kv-node init`. Its folders are the only record of the
//! cluster, so what the operator has changed in them counts.

use std::fs;
use std::path::{Path, PathBuf};

use kv_server::unstable::options::split_address;

use super::InitError;
use super::create::{AUTHORITY, CLIENTS_TRUST, COMMON_HOSTS};
use super::machine::{FOLDER_PREFIX, Host, Machine};
use super::node::{self, Signer};
use super::placement::{Placed, is_config};
use crate::cli::cert::authority::Authority;
use crate::cli::serve::listen::ListenAddress;
use crate::cli::serve::own_id::OwnId;
use crate::cli::serve::parse_peer;
use crate::cli::settings::{Values, read_as_written, serve};

/// A node that has a folder.
pub(super) struct Existing {
    pub(super) dir: PathBuf,
    pub(super) settings: Values,
    pub(super) node: Placed,
    /// The highest id in its `peers`, which may be that of a node whose folder is gone.
    id_max: u64,
}

impl Existing {
    fn read(dir: &Path, config: String) -> Result<Existing, InitError> {
        let path = dir.join(&config);
        let settings = read_as_written(&path, &serve())?;
        let Some((machine, id_max)) = machine_of(&settings) else {
            let path = path.display();
            return Err(InitError::Invalid(format!("{path} must have id, listen, http, and this node in peers")));
        };

        let node = Placed {
            machine,
            shard: settings.get("shard").and_then(|text| text.parse().ok()).unwrap_or(1),
            folder: dir.file_name().unwrap_or_default().to_string_lossy().into_owned(),
            config,
            data_dir: settings.get("dir").map_or(node::DATA_DIR, String::as_str).to_owned(),
            is_preferred: settings.get("leader-priority").is_some_and(|priority| priority != "0"),
        };
        Ok(Existing { dir: dir.to_owned(), settings, node, id_max })
    }

    pub(super) fn has_shard_option(&self) -> bool {
        self.settings.contains_key("shard")
    }
}

pub(super) fn placed(nodes: &[Existing]) -> Vec<Placed> {
    nodes.iter().map(|old| old.node.clone()).collect()
}

/// An id that no node has had, in any shard.
pub(super) fn next_id(nodes: &[Existing]) -> u64 {
    nodes.iter().map(|old| old.id_max).max().unwrap_or(0).saturating_add(1)
}

/// The CA of the cluster. It is an error if that is missing, or if the clients do not trust it.
pub(super) fn signer(dir: &Path) -> Result<Signer, InitError> {
    let authority_dir = dir.join(AUTHORITY);
    let authority = Authority::read(&authority_dir)?;

    let trusted_path = dir.join(CLIENTS_TRUST);
    match fs::read(&trusted_path) {
        Ok(trusted) if !authority.is_among(&trusted) => {
            return Err(InitError::Invalid(format!(
                "{} has another CA than the one that clients trust in {}: put the original folder back",
                authority_dir.display(),
                trusted_path.display()
            )));
        }
        // The folder may have gone to the applications.
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            return Err(InitError::of_file(&trusted_path)(error));
        }
        _ => {}
    }

    let hosts_path = authority_dir.join(COMMON_HOSTS);
    let common_hosts = fs::read_to_string(&hosts_path).map_err(InitError::of_file(&hosts_path))?;
    Ok(Signer { authority, common_hosts: common_hosts.split_whitespace().map(str::to_owned).collect() })
}

/// The nodes in the order of their ids. There is at least one.
pub(super) fn nodes(dir: &Path) -> Result<Vec<Existing>, InitError> {
    let mut nodes = Vec::new();
    for entry in fs::read_dir(dir).map_err(InitError::of_file(dir))? {
        let entry = entry.map_err(InitError::of_file(dir))?;
        if !entry.file_name().to_string_lossy().starts_with(FOLDER_PREFIX) || !entry.path().is_dir() {
            continue;
        }

        for config in configs_in(&entry.path())? {
            nodes.push(Existing::read(&entry.path(), config)?);
        }
    }

    if nodes.is_empty() {
        let dir = dir.display();
        return Err(InitError::Invalid(format!("{dir} has no folder of a node: set --dir to what kv-node init wrote")));
    }

    nodes.sort_by_key(|old| old.node.machine.id);
    if let Some([first, second]) = nodes.windows(2).find(|pair| pair[0].node.machine.id == pair[1].node.machine.id) {
        let [first, second] = [first, second].map(|node| node.dir.display());
        return Err(InitError::Invalid(format!("{first} and {second} have the same id: move one of them away")));
    }
    Ok(nodes)
}

/// The names of the configurations in a machine's folder. If it has none, that of the missing one.
fn configs_in(folder: &Path) -> Result<Vec<String>, InitError> {
    let mut names = Vec::new();
    for entry in fs::read_dir(folder).map_err(InitError::of_file(folder))? {
        names.extend(entry.map_err(InitError::of_file(folder))?.file_name().into_string());
    }
    names.retain(|name| is_config(name));
    Ok(if names.is_empty() { vec![node::CONFIG.to_owned()] } else { names })
}

/// The machine of the node with these settings, and the highest id among its peers.
fn machine_of(settings: &Values) -> Option<(Machine, u64)> {
    let peers = settings.get("peers")?.split(',').map(|peer| parse_peer(peer).ok()).collect::<Option<Vec<_>>>()?;
    let (id, address) = OwnId::parse(settings.get("id")?).ok()?.find(&peers).ok()?;
    let (host, peer_port) = split_address(address);
    let port_of = |name: &str| Some(ListenAddress::parse(settings.get(name)?).ok()?.port());

    let host = Host::parse(host).ok()?.name;
    let machine = Machine { id, host, client_port: port_of("listen")?, peer_port, http_port: port_of("http")? };
    Some((machine, peers.iter().map(|(id, _)| *id).max()?))
}
