//! Keeps the data directory private.

use std::fs;
use std::io;
use std::path::Path;

use rustix::fs::Mode;
use tracing::{info, warn};

/// How the names in a data directory begin.
const OWN_NAMES: [&str; 10] = [
    super::shard::MARKER,
    "log",
    "checkpoints",
    "peers",
    "reserve",
    "restore.",
    "recovery.",
    "before-recovery-",
    "kv-node.log",
    "lost+found",
];

/// From now on, only the owner has access to what this process and its children create. This also
/// covers files that libraries create, such as those of an archive.
pub(crate) fn restrict_new_files() {
    let private = Mode::RWXG | Mode::RWXO;
    rustix::process::umask(rustix::process::umask(private) | private);
}

/// Creates the directory, or closes an existing one to other users.
///
/// A directory with foreign files keeps its permissions, because other programs may depend on them.
/// The log and the checkpoints in it are closed in any case, when they are opened.
pub(crate) fn prepare(dir: &Path) -> io::Result<()> {
    kv_wal::unstable::directory::create(dir)?;
    if kv_wal::unstable::directory::is_private(dir)? {
        return Ok(());
    }
    let closed = has_only_own_files(dir).and_then(|()| kv_wal::unstable::directory::make_private(dir));
    let dir = dir.display();
    match closed {
        Ok(()) => {
            info!(%dir, "the data directory was accessible to other users; restricted its permissions to the owner")
        }
        Err(reason) => {
            warn!(%dir, %reason, "the data directory is accessible to other users; run chmod 700 on it")
        }
    }
    Ok(())
}

fn has_only_own_files(dir: &Path) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let name = entry?.file_name();
        if !OWN_NAMES.iter().any(|own| name.as_encoded_bytes().starts_with(own.as_bytes())) {
            return Err(io::Error::other(format!("it contains an unrelated file: {}", name.display())));
        }
    }
    Ok(())
}
