//! Keeps the data directory private.

use rustix::fs::Mode;

/// From now on, only the owner has access to what this process and its children create. This also
/// covers files that libraries create, such as those of an archive.
pub(super) fn restrict_new_files() {
    let private = Mode::RWXG | Mode::RWXO;
    rustix::process::umask(rustix::process::umask(private) | private);
}
