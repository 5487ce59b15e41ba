//! How much a node stores. A disk that hangs must not hold up the threads that serve clients, so
//! another thread looks at it, and only one at a time.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Semaphore;
use tokio::task;
use tokio::time::timeout;

/// How long an answer waits for the disk.
const LOOK_TIME_MAX: Duration = Duration::from_secs(1);

/// The data directory of a node.
pub(super) struct Disk {
    dir: PathBuf,
    looks: Arc<Semaphore>,
}

/// What the files of a node take on the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Stored {
    pub(super) log_bytes: u64,
    pub(super) checkpoint_bytes: u64,
}

impl Disk {
    pub(super) fn new(dir: PathBuf) -> Disk {
        Disk { dir, looks: Arc::new(Semaphore::new(1)) }
    }

    /// `None` if the disk does not answer in time.
    pub(super) async fn stored(&self) -> Option<Stored> {
        let look = async {
            let permit = Arc::clone(&self.looks).acquire_owned().await.ok()?;
            let dir = self.dir.clone();
            let looking = task::spawn_blocking(move || {
                let _permit = permit;
                Stored { log_bytes: bytes(&dir.join("log")), checkpoint_bytes: bytes(&dir.join("checkpoints")) }
            });
            looking.await.ok()
        };
        timeout(LOOK_TIME_MAX, look).await.ok()?
    }
}

/// The size of all files in a directory, without the reserve that keeps room on the disk; 0 if
/// there is no directory.
fn bytes(dir: &Path) -> u64 {
    let files = std::fs::read_dir(dir).into_iter().flatten().flatten().filter(|file| file.file_name() != "reserve");
    // A file may have been removed meanwhile.
    files.filter_map(|file| file.metadata().ok()).filter(std::fs::Metadata::is_file).map(|file| file.len()).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_disk_that_hangs_gets_one_thread() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir(dir.path().join("log")).unwrap();
        std::fs::write(dir.path().join("log/a"), "12345").unwrap();
        let disk = Disk::new(dir.path().to_owned());
        assert_eq!(disk.stored().await, Some(Stored { log_bytes: 5, checkpoint_bytes: 0 }));
        // As long as another look lasts.
        let hanging = disk.looks.acquire().await.unwrap();
        assert_eq!(disk.stored().await, None);
        drop(hanging);
        assert!(disk.stored().await.is_some());
    }
}
