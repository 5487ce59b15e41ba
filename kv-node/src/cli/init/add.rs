//! Writes the folder of one more node, with the settings and the secrets of the newest one.

use std::path::Path;

use super::existing::Existing;
use super::folder::Folder;
use super::machine::{Host, Machine};
use super::node::Template;
use super::{InitError, existing, steps};
use crate::cli::settings::CONFIG_DIR;

/// Settings that are right only for the node that has them.
const NOT_INHERITED: [&str; 4] = ["advertise", "leader-priority", "trust-older-copy", "ignore-other-clusters"];

/// Returns what to do next.
pub(super) fn add(dir: &Path, host: &Host, shard: Option<u64>) -> Result<String, InitError> {
    let nodes = existing::nodes(dir)?;
    let peers = of_shard(&nodes, shard)?;
    let model = peers.last().expect("there is at least one");

    let id = nodes.iter().map(|node| node.id_max).max().unwrap_or(0).saturating_add(1);
    let machine = Machine::new(id, host, model.machine.client_port).map_err(InitError::Invalid)?;
    if let Some(same) = nodes.iter().find(|node| node.machine.client_address() == machine.client_address()) {
        return Err(InitError::Invalid(format!(
            "{} is already the folder of that node. To replace its machine or its disk, install that folder again",
            same.dir.display()
        )));
    }
    let all: Vec<Machine> = nodes.iter().map(|node| node.machine.clone()).collect();
    machine.check_beside(&all).map_err(InitError::Invalid)?;
    if machine.is_shared(&all) && !model.settings.get("dir").is_some_and(|dir| dir.starts_with(CONFIG_DIR)) {
        return Err(InitError::Invalid(format!("{} already has a node, with the same data directory", machine.host)));
    }
    let machines = peers.iter().map(|node| node.machine.clone()).chain([machine.clone()]).collect();

    let mut settings = model.settings.clone();
    settings.retain(|name, _| !NOT_INHERITED.contains(&name.as_str()));
    settings.insert("join".to_owned(), "true".to_owned());
    let template = Template { settings, files: Folder::read(&model.dir)?, machines, signer: existing::signer(dir)? };

    let path = dir.join(machine.folder_name(&template.machines));
    template.folder_of(&machine)?.create(&path).map_err(InitError::of_file(&path))?;
    Ok(steps::after_add(dir, &template, &machine, &model.dir))
}

/// The nodes that the new one joins. An unsharded cluster counts as shard 1.
fn of_shard(nodes: &[Existing], shard: Option<u64>) -> Result<Vec<&Existing>, InitError> {
    let number_of = |node: &Existing| node.settings.get("shard").and_then(|text| text.parse().ok()).unwrap_or(1);
    let wanted = shard.unwrap_or_else(|| number_of(&nodes[0]));
    let peers: Vec<&Existing> = nodes.iter().filter(|node| number_of(node) == wanted).collect();
    if peers.is_empty() {
        return Err(InitError::Invalid(format!("no folder is that of a node of shard {wanted}")));
    }
    if shard.is_none() && peers.len() < nodes.len() {
        return Err(InitError::Invalid("the folders are those of several shards: choose one with --shard".to_owned()));
    }
    Ok(peers)
}
