//! Lists the keys of a shard or of a backup, in the order of databases and names.

use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use indicatif::ProgressBar;
use kv_node_resp::Frame;
use kv_repl::BoxError;
use kv_store::unstable::{ReadViewExt, Slots, read_backup_in_parts, slot_of};
use kv_store::{Space, Store};

use super::Key;
use crate::cli::backup::{self, SavedShard, ShardFiles};
use crate::cli::import::databases_in_use;
use crate::cli::remote::access::Access;
use crate::cli::remote::client::{Client, ClientError};
use crate::cli::remote::shards::Fleet;
use crate::cli::{addresses, print_error};

const ANSWER_TIME_MAX: Duration = Duration::from_secs(30);

/// Gives each of its keys to the function.
pub(super) type Source<'a> = Box<dyn FnOnce(&mut dyn FnMut(Key)) -> Result<(), BoxError> + Send + 'a>;

/// The keys that count.
#[derive(Clone, Copy)]
pub(super) struct Selection<'a> {
    /// `None` for all.
    pub(super) database: Option<u32>,
    pub(super) prefix: &'a [u8],
}

/// A running cluster.
pub(super) struct Cluster<'a> {
    seeds: &'a str,
    access: &'a Access,
    /// A node of each shard, with the slots of that. An unsharded cluster is one shard.
    shards: Vec<(String, Slots)>,
}

impl<'a> Cluster<'a> {
    /// Fails unless each slot has a shard that answers.
    pub(super) fn find(seeds: &'a str, access: &'a Access) -> Result<Cluster<'a>, BoxError> {
        let address = addresses::choose(seeds, access);
        let fleet = match Fleet::of_sharded(address, access) {
            // An application's user may not ask. The keys' replies tell if there are other shards.
            Err(ClientError::Refused { text, .. }) if text.starts_with("NOPERM") => None,
            fleet => fleet?,
        };
        let Some(mut fleet) = fleet else {
            return Ok(Cluster { seeds, access, shards: vec![(address.to_owned(), Slots::all())] });
        };

        let mut shards = Vec::new();
        for shard in fleet.registered.clone() {
            let slots = fleet.await_status(shard)?.ownership.map(|own| own.slots).unwrap_or_default();
            shards.push((addresses::choose(&fleet.address_list(shard), access).to_owned(), slots));
        }
        let missing = shards.iter().fold(Slots::all(), |left, (_, own)| &left - own);
        if !missing.is_empty() {
            return Err(format!("the slots {missing} are moving, or have no shard").into());
        }
        Ok(Cluster { seeds, access, shards })
    }

    /// The keys of a slot that has moved meanwhile may have been missed, or counted twice.
    pub(super) fn check_unchanged(&self) -> Result<(), BoxError> {
        let now = Cluster::find(self.seeds, self.access)?;
        if now.shards.iter().map(|(_, slots)| slots).eq(self.shards.iter().map(|(_, slots)| slots)) {
            return Ok(());
        }
        Err("slots have moved while their keys were counted: run the command again".into())
    }

    pub(super) fn sources(&'a self, selection: Selection<'a>, progress: &'a ProgressBar) -> Vec<Source<'a>> {
        let source = |(address, slots): &'a (String, Slots)| -> Source<'a> {
            Box::new(move |take| {
                let mut client = Client::connect_with(address, ANSWER_TIME_MAX, self.access)?;
                let databases = match selection.database {
                    Some(database) => vec![database],
                    None => numbers_in_use(&mut client)?,
                };
                for database in databases {
                    let has_all_slots = list_database(&mut client, database, selection.prefix, progress, take)?;
                    if !has_all_slots && *slots == Slots::all() {
                        return Err(
                            "the cluster has shards: to find them, the user needs KV.STATUS and KV.SHARD".into()
                        );
                    }
                }
                Ok(())
            })
        };
        self.shards.iter().map(source).collect()
    }
}

fn numbers_in_use(client: &mut Client) -> Result<Vec<u32>, BoxError> {
    let all = databases_in_use(client).map_err(|error| format!("{error}. To count one database, add --database"))?;
    Ok(all.into_iter().filter_map(|(number, _)| number.try_into().ok()).collect())
}

/// Returns whether the node has all slots.
fn list_database(
    client: &mut Client,
    database: u32,
    prefix: &[u8],
    progress: &ProgressBar,
    take: &mut dyn FnMut(Key),
) -> Result<bool, ClientError> {
    // The databases come in order, and a user who has only database 0 may lack `SELECT`.
    if database != 0 {
        client.call(&["SELECT", &database.to_string()])?;
    }

    let mut from = Bytes::new();
    let mut left_before = None;
    loop {
        let reply = client.call(&[b"KV.USAGE", prefix, &from])?;
        let nonsense = || client.nonsense("no list of keys");
        let Frame::Array(page) = &reply else { return Err(nonsense()) };
        let [next, Frame::Integer(left_count), Frame::Integer(has_all_slots), Frame::Array(keys)] = &page[..] else {
            return Err(nonsense());
        };
        for key in keys {
            take(key_of(database, key).ok_or_else(nonsense)?);
        }

        let left_count = left_count.unsigned_abs();
        match left_before.replace(left_count) {
            None => progress.inc_length(left_count),
            Some(before) => progress.inc(before.saturating_sub(left_count)),
        }
        let Frame::Bulk(next) = next else { return Ok(*has_all_slots != 0) };
        from = next.clone();
    }
}

fn key_of(database: u32, reply: &Frame) -> Option<Key> {
    let Frame::Array(fields) = reply else { return None };
    let [Frame::Bulk(name), Frame::Bulk(kind), Frame::Integer(bytes), Frame::Integer(has_ttl)] = &fields[..] else {
        return None;
    };
    Some(Key { database, name: name.clone(), kind: kind.clone(), bytes: bytes.unsigned_abs(), has_ttl: *has_ttl != 0 })
}

/// A source for a file, or for each file in the directory of a sharded cluster.
pub(super) fn of_backup<'a>(
    path: &Path,
    selection: Selection<'a>,
    progress: &'a ProgressBar,
) -> Result<Vec<Source<'a>>, BoxError> {
    let directory = ShardFiles::open(path)?;
    directory.iter().try_for_each(ShardFiles::require_whole)?;
    let is_alone = directory.is_none();
    let paths = directory.map_or(vec![path.to_owned()], |all| all.files.into_iter().map(|file| file.path).collect());

    let source = |path: PathBuf| -> Source<'a> {
        progress.inc_length(path.metadata().map_or(0, |file| file.len()));
        Box::new(move |take| {
            let shard =
                list_file(&path, selection, progress, take).map_err(|error| format!("{}: {error}", path.display()))?;
            if let Some(shard) = shard.filter(|shard| is_alone && shard.is_partial()) {
                progress.suspend(|| print_error(format_args!("these are only the keys of {shard}")));
            }
            Ok(())
        })
    };
    Ok(paths.into_iter().map(source).collect())
}

/// Returns the shard of the file, if its cluster has shards.
fn list_file(
    path: &Path,
    selection: Selection<'_>,
    progress: &ProgressBar,
    take: &mut dyn FnMut(Key),
) -> Result<Option<SavedShard>, BoxError> {
    let is_selected =
        |space: &Space| *space != Space::SYSTEM && selection.database.is_none_or(|one| one == space.get());
    let mut shard = None;
    read_backup_in_parts(&mut progress.wrap_read(backup::open(path)?), |mut part| {
        // The level puts the backup's memory formula in force.
        part.set_level(Store::LEVEL_MAX);
        shard = SavedShard::of(&part);
        let slots = shard.as_ref().map(SavedShard::complete_slots);

        for space in part.spaces().map(|(space, _)| space).filter(is_selected) {
            for (name, stored) in part.space(space).prefix(selection.prefix) {
                if slots.as_ref().is_none_or(|slots| slots.contains(slot_of(name))) {
                    take(Key {
                        database: space.get(),
                        name: Bytes::copy_from_slice(name),
                        kind: stored.kind().full_name().into(),
                        bytes: part.memory_bytes_of(name, &stored),
                        has_ttl: stored.deadline_ms.is_some(),
                    });
                }
            }
        }
    })?;
    Ok(shard)
}
