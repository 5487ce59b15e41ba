//! Takes a shard that `kv-node shard remove` has removed out of the directory of its cluster.

use std::fs;
use std::path::Path;

use super::existing::{self, Existing};
use super::node::INSTALLER;
use super::placement::Placed;
use super::services::shard_job;
use super::steps::Steps;
use super::{InitError, folder, seeds};

/// Returns what to do next.
pub(super) fn remove_shard(dir: &Path, shard: u64) -> Result<String, InitError> {
    let (leaving, staying): (Vec<Existing>, Vec<Existing>) =
        existing::nodes(dir)?.into_iter().partition(|old| old.node.shard == shard);
    if leaving.is_empty() {
        return Err(InitError::Invalid(format!("no folder is that of a node of shard {shard}")));
    }
    let Some(first) = staying.first() else {
        return Err(InitError::Invalid(format!("shard {shard} is the only one in {}", dir.display())));
    };

    let all = existing::placed(&staying);
    let retired = existing::placed(&leaving);
    let mut edits =
        staying.iter().map(|old| seeds::list_shards(old, &all, Some(shard))).collect::<Result<Vec<_>, _>>()?;
    edits.extend(seeds::list_for_proxy(dir, &all, &retired)?);

    // The edits come first, because a second run needs a node of the shard.
    seeds::write(edits).map_err(InitError::unfinished)?;
    for old in &leaving {
        let has_neighbor = staying.iter().any(|other| other.dir == old.dir);
        let path = if has_neighbor { old.dir.join(&old.node.config) } else { old.dir.clone() };
        let removed = if has_neighbor { fs::remove_file(&path) } else { folder::remove(&path) };
        removed.map_err(InitError::of_file(&path)).map_err(InitError::unfinished)?;
    }

    let steps = Steps { dir, uses_unit: first.dir.join(INSTALLER).exists() };
    Ok(next_steps(&steps, shard, &all, &retired))
}

fn next_steps(steps: &Steps<'_>, shard: u64, all: &[Placed], retired: &[Placed]) -> String {
    let mut text = format!("Took shard {shard} out of {}.\n\n", steps.dir.display());
    if steps.uses_unit {
        text += "Once kv-node shard remove has succeeded, stop its nodes for good. Their data directories stay:\n";
        for node in retired {
            let stop = format!("sudo systemctl disable --now {} && sudo rm /etc/kv/{}", node.unit(), node.config);
            text += &format!("  ssh -t {} '{stop}'\n", node.machine.host);
        }
    } else {
        text += "Once kv-node shard remove has succeeded, stop its nodes for good.\n";
    }

    text +=
        "\nThe other nodes need no restart. But a restore of all shards waits for each one that their files list.\n";
    text +=
        &steps.copy(all).unwrap_or_else(|| "So if a node runs from a copy of its file, copy it again.\n".to_owned());
    format!(
        "{text}\nInstall {} again beside each proxy, for its next start. It needs no restart.\n\
         Delete the job {} from your prometheus.yml.",
        steps.path("proxy"),
        shard_job(shard),
    )
}
