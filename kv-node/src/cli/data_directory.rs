//! Keeps the data directory private.

use std::fs;
use std::io;
use std::path::Path;

use rustix::fs::Mode;
use tracing::{info, warn};

/// How the names in a data directory begin.
const OWN_NAMES: [&str; 9] = [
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
pub(super) fn restrict_new_files() {
    let private = Mode::RWXG | Mode::RWXO;
    rustix::process::umask(rustix::process::umask(private) | private);
}

/// Creates the directory, or closes an existing one to other users.
///
/// A directory with foreign files keeps its permissions, because other programs may depend on them.
/// The log and the checkpoints in it are closed in any case, when they are opened.
pub(super) fn prepare(dir: &Path) -> io::Result<()> {
    kv_wal::directory::create(dir)?;
    if kv_wal::directory::is_private(dir)? {
        return Ok(());
    }
    let closed = has_only_own_files(dir).and_then(|()| kv_wal::directory::make_private(dir));
    let dir = dir.display();
    match closed {
        Ok(()) => info!(%dir, "the data directory was open to other users; now only its owner has access"),
        Err(reason) => warn!(%dir, %reason, "the data directory stays open to other users; close it with chmod 700"),
    }
    Ok(())
}

fn has_only_own_files(dir: &Path) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let name = entry?.file_name();
        if !OWN_NAMES.iter().any(|own| name.as_encoded_bytes().starts_with(own.as_bytes())) {
            return Err(io::Error::other(format!("it also holds {}", name.display())));
        }
    }
    Ok(())
}
