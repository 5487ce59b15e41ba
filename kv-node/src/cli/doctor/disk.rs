//! The file system of the data directory: its kind and free space, memory maps, and syncs.

use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use kv_node_util::mount::Mount;
use kv_wal::fs::{File, Fs, RealFs};

use super::Finding;
use crate::cli::serve::ServeArgs;

/// What the log writes at least for a sync.
const PAGE_BYTES: usize = 4096;
/// Size of the test file. It is written round and round, as the log writes to prepared files.
const FILE_PAGES: usize = 64;
const SYNCS_MAX: usize = 200;
const SYNCS_TIME_MAX: Duration = Duration::from_secs(1);
/// With slower syncs, clients notice that each write waits for one.
const SLOW: Duration = Duration::from_millis(20);
/// No disk writes as fast as this. Something confirms writes that are only in memory.
const TOO_FAST: Duration = Duration::from_micros(10);

/// Kinds of file systems on which a log is not as safe as it looks.
const DOUBTFUL: [(&[&str], &str, &str); 2] = [
    (
        &["tmpfs", "ramfs", "devtmpfs"],
        "is in memory: the data is lost on reboot",
        "choose a directory on a disk with --dir",
    ),
    (
        &["overlay", "aufs", "fuse.fuse-overlayfs"],
        "is a container's writable layer: the data is lost when the container is removed",
        "mount a volume, and point --dir at it",
    ),
];

pub(super) fn check(args: &ServeArgs) -> Vec<Finding> {
    let place = match place(&args.dir) {
        Ok(place) => place,
        Err((path, error)) => {
            let found = format!("cannot use {}: {error}", path.display());
            return vec![Finding::problem("directory", found, "fix its path or ownership, or choose another --dir")];
        }
    };
    let mount = Mount::of(&place);
    let times = match time_syncs(&place) {
        Ok(times) => times,
        Err(Unusable { what, error }) => {
            let found = format!("{what} in {}: {error}", place.display());
            return vec![Finding::problem(
                "directory",
                found,
                "give the node's user write permission, or choose another --dir",
            )];
        }
    };
    let mut findings = vec![kind(&place, mount.as_ref())];
    findings.extend(permissions(&args.dir));
    findings.extend(space(args, &place));
    let is_in_memory = mount.as_ref().is_some_and(|mount| DOUBTFUL[0].0.contains(&&*mount.kind));
    findings.push(judge_syncs(&times, is_in_memory));
    if let Some(option) = mount.and_then(|mount| mount.without_barriers) {
        findings.push(Finding::warning(
            "sync",
            format!("the file system is mounted with {option}: a power loss can lose acknowledged writes"),
            "remount it without that option",
        ));
    }
    findings
}

/// The directory, or the nearest one above it that exists.
fn place(dir: &Path) -> Result<PathBuf, (PathBuf, io::Error)> {
    let absolute = std::path::absolute(dir).map_err(|error| (dir.to_owned(), error))?;
    for path in absolute.ancestors() {
        match std::fs::metadata(path) {
            Ok(found) if found.is_dir() => return Ok(path.to_owned()),
            Ok(_) => return Err((path.to_owned(), io::ErrorKind::NotADirectory.into())),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err((path.to_owned(), error)),
        }
    }
    Err((absolute, io::ErrorKind::NotFound.into()))
}

fn kind(place: &Path, mount: Option<&Mount>) -> Finding {
    let place = place.display();
    let Some(mount @ Mount { kind, .. }) = mount else {
        return Finding::ok("directory", format!("{place} is writable"));
    };
    if mount.is_on_network() {
        let meaning = "every write waits for the network, and a lost connection can stop the node";
        let found = format!("{place} ({kind}) is a network file system: {meaning}");
        return Finding::warning("directory", found, "use a local disk: the nodes replicate the data themselves");
    }
    match DOUBTFUL.iter().find(|(names, ..)| names.contains(&&**kind)) {
        Some((_, meaning, advice)) => Finding::warning("directory", format!("{place} ({kind}) {meaning}"), *advice),
        None => Finding::ok("directory", format!("{place} ({kind}) is writable")),
    }
}

/// `None` if the directory does not exist yet: the node creates it for its owner only.
fn permissions(dir: &Path) -> Option<Finding> {
    let mode = std::fs::metadata(dir).ok()?.permissions().mode() & 0o7777;
    let shown = dir.display();
    Some(if kv_wal::unstable::directory::is_private(dir).ok()? {
        Finding::ok("permissions", format!("only its owner has access to {shown}"))
    } else {
        let found = format!("{shown} is accessible to other users (mode {mode:o})");
        Finding::warning(
            "permissions",
            found,
            "run chmod 700 on it, or give the node a directory of its own with --dir",
        )
    })
}

/// The size of all files in a directory; 0 if there is none.
fn bytes_in(dir: &Path) -> u64 {
    let files = std::fs::read_dir(dir).into_iter().flatten().flatten();
    files.filter_map(|file| file.metadata().ok()).filter(std::fs::Metadata::is_file).map(|file| file.len()).sum()
}

fn space(args: &ServeArgs, place: &Path) -> Option<Finding> {
    let free = RealFs.free_bytes(place)?;
    // The log, the file ahead of it and the reserve, and two more checkpoints.
    let log = args.log_bytes().saturating_add(2 * args.log_segment_bytes);
    let needed = log.saturating_sub(bytes_in(&args.dir.join("log"))).saturating_add(2 * args.data_bytes());
    Some(judge_space(free, needed, args.log_segment_bytes))
}

fn judge_space(free: u64, needed: u64, segment: u64) -> Finding {
    let found = format!("{} free", in_mib(free));
    let advice = "free disk space, or choose a directory on a larger disk with --dir";
    if free < segment.min(needed) {
        Finding::problem("space", format!("{found}, and the log needs {} more", in_mib(needed)), advice)
    } else if free < needed {
        let found = format!("{found}, and log and checkpoints may need {} more", in_mib(needed));
        Finding::warning("space", found, advice)
    } else {
        Finding::ok("space", found)
    }
}

pub(super) fn in_mib(bytes: u64) -> String {
    match bytes >> 20 {
        mib @ ..10_240 => format!("{mib} MiB"),
        mib => format!("{:.1} GiB", mib as f64 / 1024.0),
    }
}

/// Why the log could not work in a directory.
struct Unusable {
    what: &'static str,
    error: io::Error,
}

/// How long syncs take, sorted. Also checks that a memory map shows what is written.
fn time_syncs(dir: &Path) -> Result<Vec<Duration>, Unusable> {
    let failed = |what| move |error| Unusable { what, error };
    let path = dir.join(format!(".kv-node-doctor-{}", std::process::id()));
    let file = RealFs.create(&path).map_err(failed("cannot create a file"))?;
    // At once, so that nothing is left if this process is killed.
    RealFs.remove(&path).map_err(failed("cannot remove a file"))?;
    let write = failed("cannot write and fsync a file");
    file.write_at(&vec![0; FILE_PAGES * PAGE_BYTES], 0).and_then(|()| file.sync()).map_err(write)?;
    let map = file.map().map_err(failed("mmap, which the log requires, does not work"))?;
    let times = measure(&*file).map_err(write)?;
    let last = (times.len() - 1) % FILE_PAGES * PAGE_BYTES;
    if map.whole()[last..last + PAGE_BYTES] != page(times.len() - 1) {
        let error = io::Error::other("the mapping does not reflect writes");
        return Err(Unusable { what: "mmap, which the log requires, does not work", error });
    }
    let mut times = times;
    times.sort();
    Ok(times)
}

fn page(number: usize) -> [u8; PAGE_BYTES] {
    [number as u8 | 1; PAGE_BYTES]
}

fn measure(file: &dyn File) -> io::Result<Vec<Duration>> {
    let mut times = Vec::new();
    let started = Instant::now();
    while times.is_empty() || (times.len() < SYNCS_MAX && started.elapsed() < SYNCS_TIME_MAX) {
        let number = times.len();
        let begun = Instant::now();
        file.write_at(&page(number), (number % FILE_PAGES * PAGE_BYTES) as u64)?;
        file.sync()?;
        times.push(begun.elapsed());
    }
    Ok(times)
}

fn judge_syncs(sorted: &[Duration], is_in_memory: bool) -> Finding {
    let median = sorted[sorted.len() / 2];
    let longest = sorted[sorted.len() - 1];
    let in_ms = |time: Duration| format!("{:.2} ms", time.as_secs_f64() * 1000.0);
    let found = format!("fsync latency: median {}, max {} over {} calls", in_ms(median), in_ms(longest), sorted.len());
    if median > SLOW {
        let advice = "every write waits for an fsync on a quorum: use an SSD or a dedicated disk";
        Finding::warning("sync", found, advice)
    } else if median < TOO_FAST && !is_in_memory {
        let found = format!("{found}: no disk is that fast, so a power loss can lose acknowledged writes");
        let advice = "check what makes fsync return early: a virtual disk or file system setting, or libeatmydata";
        Finding::warning("sync", found, advice)
    } else {
        Finding::ok("sync", found)
    }
}

#[cfg(test)]
mod tests {
    use super::super::Level;
    use super::*;

    #[test]
    fn syncs_are_neither_slow_nor_too_fast() {
        for (median_us, is_in_memory, level) in [
            (1_000, false, Level::Ok),
            (25_000, false, Level::Warning),
            (2, false, Level::Warning),
            (2, true, Level::Ok),
        ] {
            let times = [1, median_us, 30_000].map(Duration::from_micros);
            assert_eq!(judge_syncs(&times, is_in_memory).level, level, "{median_us}");
        }
    }

    #[test]
    fn too_little_space_is_a_problem_if_the_log_cannot_grow() {
        let judged = |free: u64, needed: u64| judge_space(free << 20, needed << 20, 64 << 20).level;
        assert_eq!([judged(500, 300), judged(100, 300), judged(63, 300)], [Level::Ok, Level::Warning, Level::Problem]);
        assert_eq!(judged(20, 10), Level::Ok, "the log is there already");
        assert_eq!([in_mib(5 << 20), in_mib(20 << 30)], ["5 MiB", "20.0 GiB"]);
    }

    #[test]
    fn only_a_local_disk_keeps_the_log_safe() {
        for (kind_name, level) in [
            ("ext4", Level::Ok),
            ("tmpfs", Level::Warning),
            ("overlay", Level::Warning),
            ("fuse.sshfs", Level::Warning),
        ] {
            let mount = Mount { kind: kind_name.to_owned(), without_barriers: None };
            assert_eq!(kind(Path::new("/data"), Some(&mount)).level, level, "{kind_name}");
        }
    }

    #[test]
    fn the_test_leaves_nothing() {
        let dir = tempfile::tempdir().unwrap();
        let missing = dir.path().join("a/b");
        assert_eq!(place(&missing).unwrap(), dir.path());
        assert!(!time_syncs(dir.path()).ok().expect("the directory is usable").is_empty());
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
        std::fs::write(dir.path().join("a"), "").unwrap();
        assert_eq!(place(&missing).unwrap_err().1.kind(), io::ErrorKind::NotADirectory);
    }

    #[test]
    fn other_users_should_have_no_access() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(permissions(&dir.path().join("new")), None);
        for (mode, level) in [(0o700, Level::Ok), (0o750, Level::Warning), (0o1777, Level::Warning)] {
            std::fs::set_permissions(dir.path(), std::fs::Permissions::from_mode(mode)).unwrap();
            assert_eq!(permissions(dir.path()).unwrap().level, level, "{mode:o}");
        }
    }
}
