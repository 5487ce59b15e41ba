//! Gives a data directory that root has written to the user of its node.

use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use kv_node_util::accounts::{ROOT, with_primary_group};
use rustix::fs::{Dir, FileType, Gid, Mode, OFlags, Uid, fchown, fstat, open, openat};

use super::print_error;

/// The ids of a user and of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Owner {
    user: u32,
    group: u32,
}

/// If root has just written the data directory `dir`, gives it to the node's user. `node_file` is
/// the node's configuration, if that is known.
pub(super) fn hand_over(dir: &Path, node_file: Option<&Path>) {
    if !rustix::process::geteuid().is_root() {
        return;
    }
    let Some(owner) = Owner::of_node(dir, node_file) else { return };

    // The directory itself may be a symbolic link.
    let opened = open(dir, OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty());
    if let Err(error) = opened.map_err(io::Error::from).and_then(|opened| owner.take(&opened)) {
        let Owner { user, group } = owner;
        let advice = format!("run chown -R {user}:{group} on it");
        print_error(format_args!("warning: the node may lack access to {} ({error}): {advice}", dir.display()));
    }
}

impl Owner {
    /// The owner of the directory. If that is root, the user to whom the configuration is open:
    /// `install.sh` gives it the group of that user.
    fn of_node(dir: &Path, node_file: Option<&Path>) -> Option<Owner> {
        let of_path = |path: &Path| path.metadata().ok().map(|found| Owner { user: found.uid(), group: found.gid() });
        if let Some(owner) = of_path(dir).filter(|owner| owner.user != ROOT) {
            return Some(owner);
        }

        let group = of_path(node_file?).filter(|owner| owner.user == ROOT && owner.group != ROOT)?.group;
        let [account] = &with_primary_group(group)[..] else { return None };
        Some(Owner { user: account.user, group })
    }

    /// Takes an open file of root, or what root owns in a directory. The node's user can write
    /// there, and could put a link to any file of root in the place of a name that was checked. So
    /// this follows no link, and acts only on descriptors.
    fn take(self, opened: &OwnedFd) -> io::Result<()> {
        let found = fstat(opened)?;
        let is_directory = FileType::from_raw_mode(found.st_mode) == FileType::Directory;
        if is_directory {
            for entry in Dir::read_from(opened)? {
                let entry = entry?;
                let name = entry.file_name();
                if entry.file_type() != FileType::Symlink && ![c".", c"..", c"lost+found"].contains(&name) {
                    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
                    self.take(&openat(opened, name, flags, Mode::empty())?)?;
                }
            }
        }

        if found.st_uid == ROOT && (is_directory || found.st_nlink == 1) {
            fchown(opened, Some(Uid::from_raw(self.user)), Some(Gid::from_raw(self.group)))?;
        }
        Ok(())
    }
}
