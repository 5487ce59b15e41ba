//! The backup of a sharded cluster: a directory with a file `shard-N.backup` for each shard.
//!
//! It has no manifest. Each file names its cluster, the other shards and its own slots, which shows
//! whether the files belong together and whether any is missing.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use kv_node_archive::HistoryId;
use kv_server::unstable::ownership::Ownership;
use kv_store::unstable::Slots;
use kv_store::{Store, backup};

use super::contents::read_shard;
use super::saved_shard::{SavedShard, list};

/// Backups of different shards of one cluster, in the order of their numbers.
pub(in crate::cli) struct ShardFiles {
    pub(in crate::cli) files: Vec<ShardFile>,
}

pub(in crate::cli) struct ShardFile {
    pub(in crate::cli) path: PathBuf,
    pub(in crate::cli) shard: SavedShard,
    /// The time at which the file was last written, when it was opened.
    modified: Option<SystemTime>,
}

pub(super) fn file_name(shard: u64) -> String {
    format!("shard-{shard}.backup")
}

pub(super) fn number_in(name: &str) -> Option<u64> {
    let number = name.strip_prefix("shard-")?.strip_suffix(".backup")?.parse().ok()?;
    (file_name(number) == name).then_some(number)
}

impl ShardFiles {
    /// Reads the beginning of each file. Returns `None` if the path is not such a directory, and an
    /// error if a file is unreadable or does not belong there.
    pub(in crate::cli) fn open(dir: &Path) -> Result<Option<ShardFiles>, String> {
        // The caller reports an unreadable path when it tries it as a file or an archive.
        let Ok(entries) = fs::read_dir(dir) else { return Ok(None) };
        let mut paths = BTreeMap::new();
        for entry in entries {
            let entry = entry.map_err(|error| format!("{}: {error}", dir.display()))?;
            let name = entry.file_name().to_string_lossy().into_owned();
            let is_of_archive = HistoryId::parse(&format!("{name}/1")).is_some();
            if is_of_archive {
                return Ok(None);
            }
            paths.extend(number_in(&name).map(|number| (number, entry.path())));
        }
        let files = paths.into_iter().map(|(number, path)| ShardFile::open(number, path));
        let files = files.collect::<Result<Vec<_>, _>>()?;
        let Some(first) = files.iter().find(|file| file.ownership().roster.is_some()).or(files.first()) else {
            return Ok(None);
        };
        if let Some(other) = files.iter().find(|other| !are_of_one_cluster(first.ownership(), other.ownership())) {
            return Err(format!(
                "{} and {} are backups of different clusters",
                first.path.display(),
                other.path.display()
            ));
        }
        Ok(Some(ShardFiles { files }))
    }

    /// The file of this shard, or else the only file.
    pub(in crate::cli) fn choose(&self, number: Option<u64>) -> Result<&ShardFile, String> {
        let present = list(self.files.iter().map(|file| file.shard.number()));
        match (number, &self.files[..]) {
            (None, [only]) => Ok(only),
            (None, _) => Err(format!("a data directory holds one shard: add --shard with one of {present}")),
            (Some(number), files) => files
                .iter()
                .find(|file| file.shard.number() == number)
                .ok_or_else(|| format!("the directory has no file of shard {number}, only of {present}")),
        }
    }

    /// Why the files are not one whole cluster.
    pub(in crate::cli) fn problems(&self) -> Vec<String> {
        let missing = self.missing_shards().into_iter();
        let mut problems: Vec<String> = missing.map(|shard| format!("{} is missing", file_name(shard))).collect();
        let mut seen = Slots::default();
        let mut repeated = Slots::default();
        for (_, slots) in self.with_slots() {
            repeated = &repeated | &(&seen & &slots);
            seen = &seen | &slots;
        }
        if !repeated.is_empty() {
            problems.push(format!("several files have the slots {repeated}: they were not saved together"));
        }
        if seen != Slots::all() {
            problems.push(format!("no file has the slots {}", &Slots::all() - &seen));
        }
        problems
    }

    /// An error unless the files are one whole cluster.
    pub(in crate::cli) fn require_whole(&self) -> Result<(), String> {
        let problems = self.problems();
        if problems.is_empty() {
            return Ok(());
        }
        Err(format!(
            "the directory is not a backup of a whole cluster: {}. To use a part of it, name the file of a shard",
            problems.join("; ")
        ))
    }

    /// Each file with the slots whose keys count. During a hand-over, those are the keys of the
    /// source until the target owns them.
    pub(in crate::cli) fn with_slots(&self) -> impl Iterator<Item = (&ShardFile, Slots)> {
        let owned = self.files.iter().fold(Slots::default(), |all, file| &all | &file.ownership().slots);
        self.files.iter().map(move |file| (file, &file.ownership().slots | &(&file.ownership().claim() - &owned)))
    }

    /// The shards that the latest roster has, and the directory has not.
    fn missing_shards(&self) -> Vec<u64> {
        let mut rosters = self.files.iter().filter_map(|file| file.ownership().roster.as_ref());
        let Some(mut latest) = rosters.next().cloned() else { return Vec::new() };
        for roster in rosters {
            latest.merge(&roster.seats);
        }
        let held = latest.seats.iter().filter(|(_, seat)| seat.is_held()).map(|(shard, _)| *shard);
        held.filter(|shard| self.files.iter().all(|file| file.shard.number() != *shard)).collect()
    }
}

impl ShardFile {
    fn open(number: u64, path: PathBuf) -> Result<ShardFile, String> {
        let modified = modified(&path);
        let read = File::open(&path).map_err(Into::into).and_then(|mut file| read_shard(&mut file));
        match read.map_err(|error| format!("{}: {error}", path.display()))? {
            Some(shard) if shard.number() == number => Ok(ShardFile { path, shard, modified }),
            Some(shard) => Err(format!("{} is a backup of shard {}", path.display(), shard.number())),
            None => Err(format!("{} is a backup of an unsharded cluster", path.display())),
        }
    }

    /// Loads the file into memory, and verifies it.
    pub(in crate::cli) fn load(&self) -> Result<Store, String> {
        let read = File::open(&self.path).map_err(Into::into).and_then(|mut file| backup::read(&mut file, [0; 32]));
        let (store, _) = read.map_err(|error| format!("{}: {error}", self.path.display()))?;
        // A scheduled backup can replace the directory at any time.
        if modified(&self.path) != self.modified {
            return Err(format!("{} was replaced meanwhile", self.path.display()));
        }
        Ok(store)
    }

    fn ownership(&self) -> &Ownership {
        &self.shard.ownership
    }
}

fn modified(path: &Path) -> Option<SystemTime> {
    fs::metadata(path).and_then(|metadata| metadata.modified()).ok()
}

/// Clusters of release 0.1.3 have no id, so only their founders tell them apart.
fn are_of_one_cluster(one: &Ownership, other: &Ownership) -> bool {
    match (&one.roster, &other.roster) {
        (Some(one), Some(other)) => one.id == other.id,
        (Some(roster), None) => other.confirmed_by.as_ref().is_some_and(|raft| roster.is_held_by(other.shard, raft)),
        (None, _) => one.founders == other.founders || one.founders.is_empty() || other.founders.is_empty(),
    }
}

#[cfg(test)]
mod tests {
    use kv_server::unstable::ownership::{Outgoing, Phase};

    use super::*;

    /// The slots that count in two files, if the first shard has released the slot 9.
    fn check(slots_of_target: &str, expected: [&str; 2]) {
        let slots = |text: &str| text.parse::<Slots>().expect("valid");
        let phase = Phase::Released { not_before_ms: 0 };
        let outgoing = Outgoing {
            to: 2,
            slots: slots("9"),
            bytes_per_second: None,
            attempt: 1,
            phase,
            is_sealed: true,
            announced_ms: None,
        };
        let source = Ownership { shard: 1, slots: slots("0-8"), outgoing: Some(outgoing), ..Ownership::default() };
        let target = Ownership { shard: 2, slots: slots(slots_of_target), ..Ownership::default() };
        let file = |ownership| ShardFile { path: PathBuf::new(), shard: SavedShard::new(ownership), modified: None };
        let all = ShardFiles { files: vec![file(source), file(target)] };
        assert_eq!(all.with_slots().map(|(_, slots)| slots.to_string()).collect::<Vec<_>>(), expected);
        assert_eq!(all.require_whole(), Ok(()));
    }

    #[test]
    fn a_slot_that_is_handed_over_counts_once() {
        check("10-16383", ["0-9", "10-16383"]);
        check("9-16383", ["0-8", "9-16383"]);
    }
}
