//! Keeps the addresses in `shard-peers` and `KV_ADDR` in step with the folders of the machines.
//!
//! Running nodes and proxies learn the members from the cluster. These lists matter to a proxy that
//! starts, and to a shard that is new or restored.

use std::fs;
use std::path::{Path, PathBuf};

use super::InitError;
use super::existing::Existing;
use super::folder::Folder;
use super::node::{self, INSTALLER};
use super::placement::{self, Placed};
use super::services::PROXY_ENV;
use crate::cli::serve::parse_peer;

/// A directory, and the files to put into it.
pub(super) type Edit = (PathBuf, Folder);

/// The value of `shard-peers` with the addresses of these nodes. Other shards keep their addresses
/// from `listed`, because their folders may be elsewhere.
pub(super) fn shard_peers(listed: &str, nodes: &[Placed], removed_shard: Option<u64>) -> String {
    let is_kept = |shard: u64| Some(shard) != removed_shard && nodes.iter().all(|node| node.shard != shard);
    let kept = listed.split(',').filter_map(|peer| Some((parse_peer(peer).ok()?.0, peer.to_owned())));
    let mut peers: Vec<(u64, String)> = kept.filter(|(shard, _)| is_kept(*shard)).collect();
    peers.extend(nodes.iter().map(|node| (node.shard, node.as_shard_peer())));
    peers.sort_by_key(|(shard, _)| *shard);
    peers.into_iter().map(|(_, peer)| peer).collect::<Vec<_>>().join(",")
}

/// The files of an earlier node, if the cluster now has `all` nodes. At most two lines of its
/// configuration change, so that the operator's comments stay, and its installer can tell the
/// change from others.
pub(super) fn list_shards(old: &Existing, all: &[Placed], removed_shard: Option<u64>) -> Result<Edit, InitError> {
    let path = old.dir.join(&old.node.config);
    let text = fs::read_to_string(&path).map_err(InitError::of_file(&path))?;

    // The addresses of its own shard must stay among its `peers`.
    let own = placement::shard_peers(&placement::of_shard(all, old.node.shard));
    let others: Vec<Placed> = all.iter().filter(|node| node.shard != old.node.shard).cloned().collect();
    let peers = shard_peers(old.settings.get("shard-peers").unwrap_or(&own), &others, removed_shard);
    let peers = node::line("shard-peers", &peers);

    let is_whole_line = |line: &&str| {
        line.starts_with("shard-peers =") && !line.contains('[')
            || line.starts_with("shard-peers = [") && line.contains(']')
    };
    let text = match text.split_inclusive('\n').find(is_whole_line) {
        Some(line) => text.replacen(line, &peers, 1),
        None if old.has_shard_option() => {
            let path = path.display();
            return Err(InitError::Invalid(format!(
                "{path} must have its shard-peers on one line, as shard-peers = [...]"
            )));
        }
        None if others.is_empty() => text,
        None => format!("{}\n{}{peers}", text.trim_end_matches('\n'), node::line("shard", "1")),
    };

    let mut files = Folder::default();
    files.add_public(&old.node.config, text);
    if old.dir.join(INSTALLER).exists() {
        let neighbors: Vec<&Placed> = all.iter().filter(|node| node.folder == old.node.folder).collect();
        files.add_public(INSTALLER, node::installer(&neighbors, &old.settings));
    }
    Ok((old.dir.clone(), files))
}

/// The settings of the proxy with `all` nodes and without the `retired` ones, unless the operator
/// has removed that file.
pub(super) fn list_for_proxy(dir: &Path, all: &[Placed], retired: &[Placed]) -> Result<Option<Edit>, InitError> {
    const NAME: &str = "KV_ADDR=";
    let folder = dir.join("proxy");
    let path = folder.join(PROXY_ENV);
    if !path.exists() {
        return Ok(None);
    }

    let relist = |line: &str| {
        let Some(listed) = line.strip_prefix(NAME) else { return format!("{line}\n") };
        let is_node = |address: &str| all.iter().chain(retired).any(|node| node.machine.client_address() == address);
        let listed = listed.trim().trim_matches(['"', '\'']).split(',').map(str::trim);
        let of_operator = listed.filter(|address| !address.is_empty() && !is_node(address)).map(str::to_owned);
        let addresses: Vec<String> = all.iter().map(|node| node.machine.client_address()).chain(of_operator).collect();
        format!("{NAME}{}\n", addresses.join(","))
    };
    let variables = fs::read_to_string(&path).map_err(InitError::of_file(&path))?;
    let mut files = Folder::default();
    files.add_public(PROXY_ENV, variables.lines().map(relist).collect::<String>());
    Ok(Some((folder, files)))
}

pub(super) fn write(edits: Vec<Edit>) -> Result<(), InitError> {
    edits.into_iter().try_for_each(|(dir, files)| files.replace_in(&dir).map_err(InitError::of_file(&dir)))
}
