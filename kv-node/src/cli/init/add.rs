//! Adds nodes to the directory of a cluster, with the settings and the secrets of the newest one.

use std::path::{Path, PathBuf};

use super::existing::Existing;
use super::folder::Folder;
use super::machine::{Host, Machine};
use super::node::{self, INSTALLER, Signer};
use super::placement::{self, Placed};
use super::steps::{self, Steps};
use super::{InitError, existing, seeds};
use crate::cli::settings::Values;

/// Settings that are right only for the node that has them.
const NOT_INHERITED: [&str; 4] = ["advertise", "leader-priority", "trust-older-copy", "ignore-other-clusters"];

/// Writes the files of one more node. Returns what to do next.
pub(super) fn add(dir: &Path, host: &Host, shard: Option<u64>) -> Result<String, InitError> {
    let existing = existing::nodes(dir)?;
    let mut all = existing::placed(&existing);
    let model = newest_of_shard(&existing, shard)?;

    let new = place_new(existing::next_id(&existing), host, &model.node, &existing, &[])?;
    all.push(new.clone());

    let settings = joining_settings(model, &all);
    Addition::new(dir, &new, settings, &all, model, &existing::signer(dir)?)?.write()?;
    let steps = Steps { dir, uses_unit: model.dir.join(INSTALLER).exists() };
    Ok(steps::after_add(&steps, &all, &new, &model.dir))
}

/// The node whose settings the new one gets.
fn newest_of_shard(nodes: &[Existing], shard: Option<u64>) -> Result<&Existing, InitError> {
    let wanted = shard.unwrap_or(nodes[0].node.shard);
    if shard.is_none() && nodes.iter().any(|old| old.node.shard != wanted) {
        return Err(InitError::Invalid("the folders are those of several shards: choose one with --shard".to_owned()));
    }
    let newest = nodes.iter().rfind(|old| old.node.shard == wanted);
    newest.ok_or_else(|| InitError::Invalid(format!("no folder is that of a node of shard {wanted}")))
}

pub(super) fn inherited_settings(model: &Existing) -> Values {
    let mut settings = model.settings.clone();
    settings.retain(|name, _| !NOT_INHERITED.contains(&name.as_str()));
    settings
}

/// The settings of a node that joins the shard of `model`, among `all` nodes.
pub(super) fn joining_settings(model: &Existing, all: &[Placed]) -> Values {
    let mut settings = inherited_settings(model);
    settings.insert("join".to_owned(), "true".to_owned());
    if let Some(listed) = settings.get_mut("shard-peers") {
        *listed = seeds::shard_peers(listed, all, None);
    }
    settings
}

/// A new node in the shard of `model`. `added` are the new nodes before it.
pub(super) fn place_new(
    id: u64,
    host: &Host,
    model: &Placed,
    existing: &[Existing],
    added: &[Placed],
) -> Result<Placed, InitError> {
    let all = [&existing::placed(existing)[..], added].concat();
    let (machine, folder) = place(id, host, model, model.shard, &all).map_err(InitError::Invalid)?;
    if let Some(same) = existing.iter().find(|old| old.node.machine.client_address() == machine.client_address()) {
        return Err(InitError::Invalid(format!(
            "{} is already the folder of that node. To replace its machine or its disk, install that folder again",
            same.dir.display()
        )));
    }

    let new = Placed { machine, folder, is_preferred: false, ..model.clone() };
    new.check_beside(&all).map_err(InitError::Invalid)?;
    Ok(new)
}

/// The addresses and the folder of a new node of this shard. A machine that has only nodes of other
/// shards keeps its folder, and the node gets the next free ports there.
pub(super) fn place(
    id: u64,
    host: &Host,
    model: &Placed,
    shard: u64,
    all: &[Placed],
) -> Result<(Machine, String), String> {
    let others = placement::machines(all);
    let mut folders = placement::by_folder(all);
    folders.retain(|nodes| nodes[0].machine.host == host.name);
    let has_port = |nodes: &Vec<&Placed>| nodes.iter().any(|node| Some(node.machine.client_port) == host.port);
    if folders.len() > 1 {
        folders.retain(has_port);
    }

    let [neighbors] = &folders[..] else { return place_apart(id, host, model, &others) };
    if neighbors.iter().any(|node| node.shard == shard) {
        return place_apart(id, host, model, &others);
    }
    let last_port = neighbors.iter().map(|node| node.machine.client_port).max().expect("a folder has a node");
    let port = host.port.filter(|_| !has_port(neighbors));
    let machine = Machine::new(id, &Host { name: host.name.clone(), port }, last_port + 1)?;
    Ok((machine, neighbors[0].folder.clone()))
}

fn place_apart(id: u64, host: &Host, model: &Placed, others: &[Machine]) -> Result<(Machine, String), String> {
    let machine = Machine::new(id, host, model.machine.client_port)?;
    let folder = machine.folder_name(others);
    Ok((machine, folder))
}

/// The files that a new node adds to the folder of its machine.
pub(super) struct Addition {
    path: PathBuf,
    files: Folder,
    is_new_folder: bool,
}

impl Addition {
    /// `all` has the new nodes too. A new folder gets the secrets of `model`.
    pub(super) fn new(
        dir: &Path,
        new: &Placed,
        settings: Values,
        all: &[Placed],
        model: &Existing,
        signer: &Signer,
    ) -> Result<Addition, InitError> {
        let neighbors: Vec<&Placed> = all.iter().filter(|node| node.folder == new.folder).collect();
        let path = dir.join(&new.folder);
        let is_new_folder = !path.exists();

        let mut files = Folder::default();
        if is_new_folder {
            files = Folder::read(&model.dir, |name| !placement::is_config(name))?;
            files.add_folder("", signer.files_of(&new.machine)?);
        }
        if model.dir.join(INSTALLER).exists() {
            files.add_public(INSTALLER, node::installer(&neighbors, &settings));
        }
        files.add_public(&new.config, node::config(new, all, settings));
        Ok(Addition { path, files, is_new_folder })
    }

    /// The files of both, which are for the same folder.
    pub(super) fn merge(mut self, other: Addition) -> Addition {
        assert_eq!(self.path, other.path, "the nodes of one machine share a folder");
        self.files.add_folder("", other.files);
        self
    }

    pub(super) fn write(&self) -> Result<(), InitError> {
        let written =
            if self.is_new_folder { self.files.create(&self.path) } else { self.files.replace_in(&self.path) };
        written.map_err(InitError::of_file(&self.path))
    }
}
