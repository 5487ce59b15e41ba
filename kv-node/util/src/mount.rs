//! Finds the file system that a directory is on.

use std::path::Path;

use crate::system::read_proc;

/// The kinds of file systems that keep their files on other machines.
const NETWORK_KINDS: &str = "nfs nfs4 cifs smb3 smbfs 9p virtiofs ceph glusterfs lustre afs vboxsf gpfs beegfs";

/// A mounted file system.
#[derive(Debug, PartialEq, Eq)]
pub struct Mount {
    /// Its type, such as `ext4`.
    pub kind: String,
    /// The option that switches off the barriers between a sync and later writes.
    pub without_barriers: Option<&'static str>,
}

impl Mount {
    /// The mount of `dir`; `None` if the system does not list its mounts.
    pub fn of(dir: &Path) -> Option<Mount> {
        Mount::among(dir, &read_proc("self/mountinfo")?)
    }

    /// Whether the files are on another machine. FUSE file systems with a name usually are clients
    /// of a server.
    pub fn is_on_network(&self) -> bool {
        let is_fuse = self.kind.starts_with("fuse.") && self.kind != "fuse.fuse-overlayfs";
        is_fuse || NETWORK_KINDS.split(' ').any(|kind| kind == self.kind)
    }

    /// Finds the mount with the longest path in the contents of `/proc/self/mountinfo`. Of several
    /// with one path, the last one is in front.
    fn among(dir: &Path, mounts: &str) -> Option<Mount> {
        let dir = std::fs::canonicalize(dir).unwrap_or_else(|_| dir.to_owned());
        let lines = mounts.lines().filter_map(|line| {
            let (place, system) = line.split_once(" - ")?;
            let point = place.split(' ').nth(4)?.replace("\\040", " ");
            let mut system = system.split(' ');
            let kind = system.next()?;
            let options = system.nth(1)?;
            dir.starts_with(&point).then_some((point.len(), kind, options))
        });
        let (_, kind, options) = lines.max_by_key(|(length, ..)| *length)?;

        let names = ["nobarrier", "barrier=0"];
        let without_barriers = names.into_iter().find(|name| options.split(',').any(|option| option == *name));
        Some(Mount { kind: kind.to_owned(), without_barriers })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_nearest_mount_counts() {
        let mounts = "22 1 8:1 / / rw shared:1 - ext4 /dev/sda1 rw,nobarrier\n\
                      30 22 0:5 / /no\\040such\\040disk rw - nfs4 host:/a rw\n\
                      31 22 0:6 / /no rw - xfs /dev/sdb rw,barrier=0";
        let found = |dir: &str| Mount::among(Path::new(dir), mounts).map(|mount| (mount.kind, mount.without_barriers));
        assert_eq!(found("/nothing"), Some(("ext4".to_owned(), Some("nobarrier"))));
        assert_eq!(found("/no such disk/data"), Some(("nfs4".to_owned(), None)));
        assert_eq!(found("/no/data"), Some(("xfs".to_owned(), Some("barrier=0"))));
        assert_eq!(Mount::among(Path::new("/"), ""), None);
    }
}
