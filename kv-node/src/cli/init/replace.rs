//! Replaces the folder of a machine with that of a new one, which has a node of the same shards.

use std::path::Path;

use super::add::{Addition, joining_settings, place_new};
use super::existing::{self, Existing};
use super::machine::Host;
use super::node::INSTALLER;
use super::placement::Placed;
use super::steps::Steps;
use super::{InitError, folder, seeds};
use crate::cli::shell::quote;

/// Returns what to do next.
pub(super) fn replace(dir: &Path, old_host: &Host, new_host: &Host) -> Result<String, InitError> {
    let existing = existing::nodes(dir)?;
    let signer = existing::signer(dir)?;
    let old_dir = folder_of(&existing, old_host).map_err(InitError::Invalid)?;
    let (mut leaving, staying): (Vec<&Existing>, Vec<&Existing>) = existing.iter().partition(|old| old.dir == old_dir);
    leaving.sort_by_key(|old| old.node.machine.client_port);

    let mut new: Vec<Placed> = Vec::new();
    for (id, old) in (existing::next_id(&existing)..).zip(&leaving) {
        new.push(place_new(id, new_host, &old.node, &existing, &new)?);
    }
    if new[0].folder == leaving[0].node.folder {
        return Err(InitError::Invalid(format!("{} is the folder of both machines", old_dir.display())));
    }
    let retired: Vec<Placed> = leaving.iter().map(|old| old.node.clone()).collect();
    let all: Vec<Placed> = staying.iter().map(|old| old.node.clone()).chain(new.iter().cloned()).collect();

    // A new node must know a member, and the old one may be the only one.
    let is_only_member = |node: &&Placed| staying.iter().all(|other| other.node.shard != node.shard);
    let known: Vec<Placed> = retired.iter().filter(is_only_member).chain(&all).cloned().collect();
    let mut additions = Vec::new();
    for (old, node) in leaving.iter().zip(&new) {
        let mut settings = joining_settings(old, &known);
        settings.extend(old.settings.get_key_value("leader-priority").map(|(name, to)| (name.clone(), to.clone())));
        additions.push(Addition::new(dir, node, settings, &known, old, &signer)?);
    }
    let addition = additions.into_iter().reduce(Addition::merge).expect("a folder has a node");
    let mut edits = staying.iter().map(|old| seeds::list_shards(old, &all, None)).collect::<Result<Vec<_>, _>>()?;
    edits.extend(seeds::list_for_proxy(dir, &all, &retired)?);

    // A second run can repeat the edits, and needs the old folder.
    seeds::write(edits).and_then(|()| addition.write()).map_err(InitError::unfinished)?;
    folder::remove(old_dir).map_err(|source| InitError::Leftover { path: old_dir.to_owned(), source })?;

    let steps = Steps { dir, uses_unit: dir.join(&new[0].folder).join(INSTALLER).exists() };
    Ok(next_steps(&steps, &existing::placed(&existing), &retired, &new))
}

fn folder_of<'a>(existing: &'a [Existing], host: &Host) -> Result<&'a Path, String> {
    let is_there = |old: &&Existing| {
        old.node.machine.host == host.name && host.port.is_none_or(|port| port == old.node.machine.client_port)
    };
    let mut found = existing.iter().filter(is_there);
    let first = found.next().ok_or_else(|| format!("no folder is that of {host}"))?;
    if found.any(|other| other.dir != first.dir) {
        return Err(format!("{host} has several folders: add the client port of one"));
    }
    Ok(&first.dir)
}

/// `before` has all nodes that the cluster has so far.
fn next_steps(steps: &Steps<'_>, before: &[Placed], retired: &[Placed], new: &[Placed]) -> String {
    let old_folder = &retired[0].folder;
    let member = before.iter().find(|node| node.folder != *old_folder).unwrap_or(&retired[0]);
    let command = |old: &str, new: &str| {
        let words = format!("member replace {} {}", quote(old.as_ref()), quote(new.as_ref()));
        format!("  {}\n", steps.on_node(member, &words))
    };

    let pairs = || retired.iter().zip(new).map(|(old, new)| (&old.machine, &new.machine));
    let [old_first, new_first] = [&retired[0].machine, &new[0].machine];
    let commands = if before.iter().any(|node| node.machine.host == old_first.host && node.folder != *old_folder) {
        pairs().map(|(old, new)| command(&old.client_address(), &new.client_address())).collect()
    } else if pairs().all(|(old, new)| old.client_port == new.client_port) {
        command(&old_first.host, &new_first.host)
    } else {
        command(&old_first.host, &new_first.client_address())
    };

    format!(
        "Replaced {} with a folder that has the same settings and secrets:\n{}\n{}\n\
         Replace the members. If this is interrupted, run it again:\n{commands}\n\
         Then turn the old machine off. The other nodes need no change.\n\
         Install {} again beside each proxy, for its next start. It needs no restart.\n\
         Put the new addresses into your haproxy.cfg and prometheus.yml.",
        steps.dir.join(old_folder).display(),
        steps.table(new, &[]),
        steps.copy_and_start(new),
        steps.path("proxy"),
    )
}
