//! Makes a backup of every shard of a sharded cluster.

use std::fs;
use std::path::Path;

use rustix::fs::{CWD, RenameFlags, renameat_with};
use rustix::process::nice;

use super::directory::{ShardFiles, file_name};
use super::save::{BACKGROUND_NICE, SaveArgs, Saved, receive, resolved, save_users, write_to};
use super::{directory_report, is_standard};
use crate::cli::print_error;
use crate::cli::remote::shards::{Fleet, ShardError};

/// The shards are saved one after the other. Each slot is in some file if none moves meanwhile.
pub(super) fn save(args: &SaveArgs, addr: &str, to: &Path) -> Result<(), Box<dyn std::error::Error>> {
    if is_standard(to) || to.exists() && !(args.force && is_backup(to)) {
        return Err("with --all-shards, --to must name a new directory or, with --force, an earlier backup".into());
    }
    let addr = crate::cli::addresses::choose(addr, &args.access);
    let mut fleet = Fleet::discover(addr, &args.access)?;
    let shards = fleet.registered.clone();
    let epochs = |fleet: &mut Fleet<'_>| -> Result<Vec<_>, ShardError> {
        let epoch = |shard| Ok((shard, fleet.await_status(shard)?.ownership.map(|own| own.epoch)));
        shards.iter().copied().map(epoch).collect()
    };
    let before = epochs(&mut fleet)?;
    let mut summaries = Vec::new();
    let part = tempfile::Builder::new().suffix(".part").tempdir_in(resolved(to).parent().unwrap_or(to))?;
    let publish_users = args.users_to.as_deref().map(|path| save_users(args, addr, path)).transpose()?;
    let _ = nice(BACKGROUND_NICE);
    for shard in &shards {
        let file = part.path().join(file_name(*shard));
        let addresses = fleet.address_list(*shard);
        let addr = crate::cli::addresses::choose(&addresses, &args.access);
        if let Saved::Backup(summary) = write_to(&file, false, |out| receive(addr, args, out, &file))? {
            summaries.push((*shard, summary));
        }
    }
    if epochs(&mut fleet)? != before {
        return Err("slots have moved meanwhile: run it again when the resharding is done".into());
    }
    let problems = ShardFiles::open(part.path())?.ok_or("the cluster has no shards")?.problems();
    // An earlier backup goes with `part`. Some file systems cannot exchange directories.
    if renameat_with(CWD, part.path(), CWD, to, RenameFlags::EXCHANGE).is_err() {
        let earlier = tempfile::Builder::new().suffix(".old").tempdir_in(resolved(to).parent().unwrap_or(to))?;
        if to.exists() {
            fs::rename(to, earlier.path())?;
        }
        fs::rename(part.path(), to)?;
    }
    fs::File::open(resolved(to).parent().unwrap_or(to))?.sync_all()?;
    publish_users.map_or(Ok(()), |publish| publish())?;
    directory_report::print(&summaries, &problems, args.json);
    if !problems.is_empty() {
        print_error("warning: the backup is not a whole cluster: see kv-node shard status");
    }
    Ok(())
}

/// Whether a directory has only such files, so that nothing else is lost with it.
fn is_backup(dir: &Path) -> bool {
    let is_of_shard = |name: &str| name.starts_with("shard-") && name.ends_with(".backup");
    fs::read_dir(dir)
        .is_ok_and(|mut all| all.all(|one| one.is_ok_and(|one| is_of_shard(&one.file_name().to_string_lossy()))))
}
