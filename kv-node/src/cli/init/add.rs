//! Writes the folder of one more node. The folders of the others are the only record of the
//! cluster, so what the operator has changed in them carries over.

use std::fs;
use std::path::{Path, PathBuf};

use kv_server::options::split_address;

use super::create::{AUTHORITY, COMMON_HOSTS};
use super::folder::Folder;
use super::machine::{FOLDER_PREFIX, Host, Machine};
use super::node::{self, Template};
use super::{InitError, steps};
use crate::cli::cert::authority::Authority;
use crate::cli::serve::listen::ListenAddress;
use crate::cli::serve::own_id::OwnId;
use crate::cli::serve::parse_peer;
use crate::cli::settings::{CONFIG_DIR, Values, read_as_written, serve};

/// Settings that are right only for the node that has them.
const NOT_INHERITED: [&str; 4] = ["advertise", "leader-priority", "trust-older-copy", "ignore-other-clusters"];

/// A node that has a folder.
struct Existing {
    dir: PathBuf,
    settings: Values,
    machine: Machine,
    /// The highest id in its `peers`, which may be that of a node whose folder is gone.
    id_max: u64,
}

/// Returns what to do next.
pub(super) fn add(dir: &Path, host: &Host) -> Result<String, InitError> {
    let nodes = existing_nodes(dir)?;
    let mut machines: Vec<Machine> = nodes.iter().map(|node| node.machine.clone()).collect();
    let Some(model) = nodes.last() else {
        let dir = dir.display();
        return Err(InitError::Invalid(format!("{dir} has no folder of a node: set --dir to what kv-node init wrote")));
    };

    let id = nodes.iter().map(|node| node.id_max).max().unwrap_or(0).saturating_add(1);
    let machine = Machine::new(id, host, model.machine.client_port).map_err(InitError::Invalid)?;
    if let Some(same) = nodes.iter().find(|node| node.machine.client_address() == machine.client_address()) {
        return Err(InitError::Invalid(format!(
            "{} is already the folder of that node. To replace its machine or its disk, install that folder again",
            same.dir.display()
        )));
    }
    machine.check_beside(&machines).map_err(InitError::Invalid)?;
    if machine.is_shared(&machines) && !model.settings.get("dir").is_some_and(|dir| dir.starts_with(CONFIG_DIR)) {
        return Err(InitError::Invalid(format!("{} already has a node, with the same data directory", machine.host)));
    }
    machines.push(machine.clone());

    let mut settings = model.settings.clone();
    settings.retain(|name, _| !NOT_INHERITED.contains(&name.as_str()));
    settings.insert("join".to_owned(), "true".to_owned());
    let authority_dir = dir.join(AUTHORITY);
    let hosts_path = authority_dir.join(COMMON_HOSTS);
    let authority = Authority::read(&authority_dir)?;
    let common_hosts = fs::read_to_string(&hosts_path).map_err(InitError::of_file(&hosts_path))?;
    let common_hosts = common_hosts.split_whitespace().map(str::to_owned).collect();
    let template = Template { settings, files: Folder::read(&model.dir)?, machines, authority, common_hosts };

    let path = dir.join(machine.folder_name(&template.machines));
    template.folder_of(&machine)?.create(&path).map_err(InitError::of_file(&path))?;
    Ok(steps::after_add(dir, &template, &machine, &model.dir))
}

/// The nodes in the order of their ids.
fn existing_nodes(dir: &Path) -> Result<Vec<Existing>, InitError> {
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
