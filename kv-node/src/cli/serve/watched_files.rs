//! Files that are read again when they change, so that certificates and passwords can be replaced
//! while the node runs.

use std::fmt::Display;
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures::future::join_all;
use parking_lot::Mutex;
use thiserror::Error;
use tokio::sync::{mpsc, oneshot};
use tokio::task;
use tokio::time::sleep;
use tracing::{info, warn};

/// Time between two looks at the files.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);

/// Asks a follower to look at its files now. It answers, or drops this, when it has done so.
type LookNow = oneshot::Sender<()>;

/// All followers of this process, because SIGHUP is for the whole process, too.
static FOLLOWERS: Mutex<Vec<mpsc::UnboundedSender<LookNow>>> = Mutex::new(Vec::new());

/// Looks at all files at once, and returns when what has changed is in force.
pub(crate) async fn read_again() {
    let mut answers = Vec::new();
    FOLLOWERS.lock().retain(|follower| {
        let (look_now, answer) = oneshot::channel();
        answers.push(answer);
        follower.send(look_now).is_ok()
    });
    join_all(answers).await;
}

/// Some files that belong together, with their contents.
pub(crate) struct WatchedFiles {
    paths: Vec<PathBuf>,
    pub(crate) contents: Vec<Vec<u8>>,
}

#[derive(Debug, Error)]
#[error("cannot read {}: {source}", path.display())]
pub(crate) struct Unreadable {
    path: PathBuf,
    source: std::io::Error,
}

impl WatchedFiles {
    pub(crate) fn read<'a>(paths: impl IntoIterator<Item = &'a Path>) -> Result<WatchedFiles, Unreadable> {
        let paths: Vec<PathBuf> = paths.into_iter().map(Path::to_owned).collect();
        Ok(WatchedFiles { contents: read_all(&paths)?, paths })
    }

    /// From now on calls `apply` with the contents whenever they have changed. If it refuses them,
    /// or if a file cannot be read, the log has the reason, and what is in force stays so.
    /// Refused contents are tried again: a certificate may become valid.
    pub(crate) fn follow<E: Display>(
        mut self,
        what: &'static str,
        mut apply: impl FnMut(&[Vec<u8>]) -> Result<(), E> + Send + 'static,
    ) {
        let (follower, mut requests) = mpsc::unbounded_channel();
        FOLLOWERS.lock().push(follower);
        tokio::spawn(async move {
            let mut logged = None;
            let mut is_refused = false;
            loop {
                // Dropped at the end of the loop's body, which answers it.
                let _request: Option<LookNow> = tokio::select! {
                    () = sleep(LOOK_INTERVAL) => None,
                    request = requests.recv() => request,
                };
                let paths = self.paths.clone();
                // A disk that hangs must not hold up the threads that serve clients.
                let Ok(read) = task::spawn_blocking(move || read_all(&paths)).await else { return };
                let failure = match read {
                    Ok(contents) if contents == self.contents && !is_refused => None,
                    Ok(contents) => {
                        let applied = apply(&contents).map_err(|error| error.to_string());
                        logged = logged.filter(|_| contents == self.contents);
                        (self.contents, is_refused) = (contents, applied.is_err());
                        if applied.is_ok() {
                            info!("reloaded {what}");
                        }
                        applied.err()
                    }
                    Err(error) => Some(error.to_string()),
                };
                if let Some(reason) = failure.as_ref().filter(|_| failure != logged) {
                    warn!(%reason, "cannot reload {what}: the previous version stays in effect");
                }
                logged = failure;
            }
        });
    }
}

fn read_all(paths: &[PathBuf]) -> Result<Vec<Vec<u8>>, Unreadable> {
    let read = |path: &PathBuf| std::fs::read(path).map_err(|source| Unreadable { path: path.clone(), source });
    paths.iter().map(read).collect()
}
