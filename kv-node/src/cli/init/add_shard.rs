//! Adds a shard to the directory of a cluster, which may have been unsharded so far.

use std::fs;
use std::path::{Path, PathBuf};

use kv_server::unstable::options::SHARDS_COUNT_MAX;

use super::add::{Addition, inherited_settings, place};
use super::existing::{self, Existing};
use super::folder::Folder;
use super::node::{self, DATA_DIR, INSTALLER, SHARDS_DATA_DIR};
use super::placement::{self, Placed};
use super::steps::Steps;
use super::{InitArgs, InitError, create, seeds, services, shard_steps};
use crate::cli::settings::CONFIG_DIR;

/// Returns what to do next.
pub(super) fn add_shard(args: &InitArgs) -> Result<String, InitError> {
    let dir = &args.dir;
    let existing = existing::nodes(dir)?;
    let signer = existing::signer(dir)?;
    let model = existing.last().expect("there is at least one");
    let shard = next_shard(&existing)?;
    let all = place_shard(args, shard, &existing).map_err(InitError::Invalid)?;
    let new = placement::of_shard(&all, shard);

    let mut settings = inherited_settings(model);
    settings.remove("join");
    settings.extend(node::shard_settings(shard, &all));
    let addition = |node| Addition::new(dir, node, settings.clone(), &all, model, &signer);
    let additions = new.iter().map(addition).collect::<Result<Vec<_>, _>>()?;
    let mut edits = existing.iter().map(|old| seeds::list_shards(old, &all, None)).collect::<Result<Vec<_>, _>>()?;
    let proxy_edit = open_shard_ports(&dir.join("proxy"))?;
    let stale_proxies = proxy_edit.is_some().then_some(&args.proxy[..]);
    edits.extend(proxy_edit);

    // The edits come first, because a second run can repeat them.
    let unfinished = |error: InitError| InitError::UnfinishedShard { shard, source: Box::new(error) };
    seeds::write(edits).map_err(unfinished)?;
    additions.iter().try_for_each(Addition::write).map_err(unfinished)?;

    let steps = Steps { dir, uses_unit: model.dir.join(INSTALLER).exists() };
    let unsharded: Vec<Placed> =
        existing.iter().filter(|old| !old.has_shard_option()).map(|old| old.node.clone()).collect();
    Ok(shard_steps::after_add_shard(&steps, &all, shard, &unsharded, stale_proxies))
}

fn next_shard(existing: &[Existing]) -> Result<u64, InitError> {
    let shard = existing.iter().map(|old| old.node.shard).max().unwrap_or(0) + 1;
    if shard > SHARDS_COUNT_MAX {
        return Err(InitError::Invalid(format!("the number of a shard is at most {SHARDS_COUNT_MAX}")));
    }
    Ok(shard)
}

/// All nodes, with those of the new shard.
fn place_shard(args: &InitArgs, shard: u64, existing: &[Existing]) -> Result<Vec<Placed>, String> {
    create::check_voters(&args.hosts)?;
    let model = &existing.last().expect("there is at least one").node;
    let data_parent = args.data_dir.clone().unwrap_or_else(|| data_parent_like(model));

    let mut all = existing::placed(existing);
    for (id, host) in (existing::next_id(existing)..).zip(&args.hosts) {
        let (machine, folder) = place(id, host, &existing[0].node, shard, &all)?;
        let node = Placed::of_shard(machine, shard, folder, &data_parent);
        node.check_beside(&all)?;
        all.push(node);
    }
    placement::prefer_leader(&mut all, shard);
    Ok(all)
}

/// Where the data directories of a new shard belong, if an earlier node has them like this one.
fn data_parent_like(model: &Placed) -> String {
    match model.data_dir.strip_suffix(&format!("/shard-{}", model.shard)) {
        Some(parent) => parent.to_owned(),
        None if model.data_dir == DATA_DIR => SHARDS_DATA_DIR.to_owned(),
        None if model.data_dir.starts_with(CONFIG_DIR) => node::in_folder("shards"),
        None => model.data_dir.clone(),
    }
}

/// The settings of the proxy with a port for each shard, unless they have these already or the
/// operator has removed the file.
fn open_shard_ports(folder: &Path) -> Result<Option<(PathBuf, Folder)>, InitError> {
    let path = folder.join(services::PROXY_ENV);
    if !path.exists() {
        return Ok(None);
    }
    let variables = fs::read_to_string(&path).map_err(InitError::of_file(&path))?;
    let edited = services::with_shard_ports(&variables);
    if edited == variables {
        return Ok(None);
    }

    let mut files = Folder::default();
    files.add_public(services::PROXY_ENV, edited);
    Ok(Some((folder.to_owned(), files)))
}
