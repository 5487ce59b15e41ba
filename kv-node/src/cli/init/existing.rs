//! Reads the directory of an earlier `kv-node init`. Its folders are the only record of the
//! cluster, so what the operator has changed in them counts.

use std::fs;
use std::path::{Path, PathBuf};

use kv_server::options::split_address;

use super::InitError;
use super::create::{AUTHORITY, CLIENTS_TRUST, COMMON_HOSTS};
use super::machine::{FOLDER_PREFIX, Host, Machine};
use super::node::{self, Signer};
use crate::cli::cert::authority::Authority;
use crate::cli::serve::listen::ListenAddress;
use crate::cli::serve::own_id::OwnId;
use crate::cli::serve::parse_peer;
use crate::cli::settings::{Values, read_as_written, serve};

/// A node that has a folder.
pub(super) struct Existing {
    pub(super) dir: PathBuf,
    pub(super) settings: Values,
    pub(super) machine: Machine,
    /// The highest id in its `peers`, which may be that of a node whose folder is gone.
    pub(super) id_max: u64,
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

        let path = entry.path().join(node::CONFIG);
        let settings = read_as_written(&path, &serve())?;
        let Some((machine, id_max)) = machine_of(&settings) else {
            let path = path.display();
            return Err(InitError::Invalid(format!("{path} must have id, listen, http, and this node in peers")));
        };
        nodes.push(Existing { dir: entry.path(), settings, machine, id_max });
    }

    if nodes.is_empty() {
        let dir = dir.display();
        return Err(InitError::Invalid(format!("{dir} has no folder of a node: set --dir to what kv-node init wrote")));
    }

    nodes.sort_by_key(|node| node.machine.id);
    if let Some([first, second]) = nodes.windows(2).find(|pair| pair[0].machine.id == pair[1].machine.id) {
        let [first, second] = [first, second].map(|node| node.dir.display());
        return Err(InitError::Invalid(format!("{first} and {second} have the same id: move one of them away")));
    }
    Ok(nodes)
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
