//! Makes a backup of every shard of a sharded cluster.

use std::path::Path;
use std::{fs, io};

use rustix::fs::{CWD, RenameFlags, renameat_with};

use super::directory::{ShardFiles, file_name};
use super::is_standard;
use super::save::{Outcome, SaveArgs, SaveError, Saved, receive, resolved, save_users, write_to};
use crate::cli::addresses;
use crate::cli::remote::client::ClientError;
use crate::cli::remote::shards::{Fleet, ShardError};

/// The shards are saved one after the other. Each slot is in some file if none moves meanwhile.
pub(super) fn save(args: &SaveArgs, addr: &str, to: &Path) -> Outcome {
    let refuse = |reason: &str| SaveError::Shards(reason.to_owned());
    let failed = |source| SaveError::Write { path: to.to_owned(), source };
    let mut fleet = Fleet::discover(addr, &args.access).map_err(|error| match error {
        ClientError::Refused { ref text, .. } if text.starts_with("ERR ") => {
            refuse("the cluster is not sharded: give --to a file and not a directory, and no --all-shards")
        }
        error => error.into(),
    })?;
    if is_standard(to) || to.exists() && !(args.force && is_backup(to)) {
        return Err(refuse("for all shards, --to must name a new directory or, with --force, an earlier backup"));
    }

    let shards = fleet.registered.clone();
    let epochs = |fleet: &mut Fleet<'_>| -> Result<Vec<_>, ShardError> {
        let epoch = |shard| Ok((shard, fleet.await_status(shard)?.ownership.map(|own| own.epoch)));
        shards.iter().copied().map(epoch).collect()
    };
    let before = epochs(&mut fleet)?;
    let mut summaries = Vec::new();
    let part = tempfile::Builder::new().suffix(".part").tempdir_in(resolved(to).parent().unwrap_or(to));
    let part = part.map_err(failed)?;
    let publish_users = args.users_to.as_deref().map(|path| save_users(args, addr, path)).transpose()?;
    for shard in shards.iter().copied() {
        let file = part.path().join(file_name(shard));
        let list = fleet.address_list(shard);
        let addr = addresses::choose(&list, &args.access);
        if let Saved::Backup(summary) = write_to(&file, false, |out| receive(addr, Some(shard), args, out, &file))? {
            summaries.push((shard, summary));
        }
    }
    if epochs(&mut fleet)? != before {
        return Err(refuse("slots have moved meanwhile: run it again when the resharding is done"));
    }

    // A part must not replace an earlier backup of the whole.
    let files = ShardFiles::open(part.path()).map_err(SaveError::Shards)?;
    let problems = files.ok_or_else(|| refuse("the cluster has no shards"))?.problems();
    if !problems.is_empty() {
        return Err(SaveError::Shards(format!(
            "the shards are not a whole cluster: {}.\nTo repair that, see kv-node shard status.\n\
             To save what they have, save each with --shard",
            problems.join("; ")
        )));
    }
    publish(part.path(), to).map_err(failed)?;
    publish_users.map_or(Ok(()), |publish| publish())?;
    Ok(Saved::Shards(summaries))
}

/// Gives the directory `part` the name `to`. An earlier backup is removed, or gets the name `part`.
fn publish(part: &Path, to: &Path) -> io::Result<()> {
    let resolved = resolved(to);
    let parent = resolved.parent().unwrap_or(to);
    // Some file systems cannot exchange directories.
    if renameat_with(CWD, part, CWD, to, RenameFlags::EXCHANGE).is_err() {
        let earlier = tempfile::Builder::new().suffix(".old").tempdir_in(parent)?;
        if to.exists() {
            fs::rename(to, earlier.path())?;
        }
        fs::rename(part, to)?;
    }
    fs::File::open(parent)?.sync_all()
}

/// Whether a directory has only such files, so that nothing else is lost with it.
fn is_backup(dir: &Path) -> bool {
    let is_of_shard = |name: &str| name.starts_with("shard-") && name.ends_with(".backup");
    fs::read_dir(dir)
        .is_ok_and(|mut all| all.all(|one| one.is_ok_and(|one| is_of_shard(&one.file_name().to_string_lossy()))))
}
