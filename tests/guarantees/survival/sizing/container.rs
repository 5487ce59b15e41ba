//! A real cgroup with a memory limit, within that of the test.

use std::fs;
use std::path::{Path, PathBuf};

use crate::cluster::{Cluster, kv_node};

/// It is removed when it is dropped, which must be after its node has ended.
pub(super) struct Container(PathBuf);

impl Container {
    /// `None` if the test may not make one, or cannot limit its memory.
    pub(super) fn new(limit_mib: u64) -> Option<Container> {
        let groups = fs::read_to_string("/proc/self/cgroup").ok()?;
        let own = |controllers: &str| groups.lines().find_map(|line| line.split_once(':')?.1.strip_prefix(controllers));
        let (parent, limit_file, swap_file) = match own("memory:") {
            Some(group) => (format!("/sys/fs/cgroup/memory{group}"), "memory.limit_in_bytes", "memory.swappiness"),
            None => (format!("/sys/fs/cgroup{}", own(":")?), "memory.max", "memory.swap.max"),
        };

        let dir = Path::new(&parent).join(format!("kv-test-{:x}", fastrand::u64(..)));
        fs::create_dir(&dir).ok()?;
        let container = Container(dir);
        // In a directory that is no cgroup, writing would create the file.
        let limit = Some(container.0.join(limit_file)).filter(|path| path.exists())?;
        fs::write(limit, (limit_mib << 20).to_string()).ok()?;
        // A kernel without swap has no such file; ignore the error.
        let _ = fs::write(container.0.join(swap_file), "0");
        Some(container)
    }

    pub(super) fn run(&self, cluster: &mut Cluster, id: usize, options: &[&str]) {
        let script = format!("echo $$ >'{}/cgroup.procs'; exec \"$0\" \"$@\"", self.0.display());
        let wrapper = ["-ec", &script, kv_node().to_str().expect("a plain path")];
        cluster.run_behind(id, Path::new("sh"), &wrapper, options);
    }
}

impl Drop for Container {
    fn drop(&mut self) {
        let removed = fs::remove_dir(&self.0);
        assert!(removed.is_ok() || std::thread::panicking(), "{} stays: {removed:?}", self.0.display());
    }
}
