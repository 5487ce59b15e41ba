//! Lets the owner of a node's data directory become an administrator without a password.
//!
//! `kv-node reset-admin` puts a file into the directory, with the hash of a password and the name
//! of a user. The node changes that user through the log, and then removes the file. The owner can
//! already read and replace all data, so this grants nothing new.
//!
//! The command locks the file while it waits. If it is killed, its password is known to no one, so
//! the node drops the request.

use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use kv_node_resp::Frame;
use kv_node_util::hex::{hex, parse_hash};
use tokio::task;
use tokio::time::sleep;
use tracing::warn;

use super::Access;
use crate::users::acl::{DEFAULT_USER, Selector, User, Users, has_spaces};
use crate::users::change::change_as_owner;

/// The name of the request in the data directory.
pub const FILE: &str = "reset-admin";
const LOOK_INTERVAL: Duration = Duration::from_secs(1);
const FILE_BYTES_MAX: u64 = 4096;

/// The user who becomes an administrator, and the hash of that user's only password.
///
/// It is never `default`: the password file of any node would still count for that user, and its
/// connections cannot be told from new ones, which begin as that user.
#[derive(Debug, PartialEq, Eq)]
pub struct Request {
    pub user: String,
    pub hash: [u8; 32],
}

impl Request {
    pub fn encode(&self) -> String {
        format!("{} {}\n", hex(&self.hash), self.user)
    }

    fn decode(text: &str) -> Option<Request> {
        let (hash, user) = text.strip_suffix('\n')?.split_once(' ')?;
        let hash = parse_hash(hash.as_bytes())?;
        if user.is_empty() || has_spaces(user.as_bytes()) || user.as_bytes() == DEFAULT_USER {
            return None;
        }
        Some(Request { user: user.to_owned(), hash })
    }

    /// Reads the request, if there is one. Others may be able to create files in the directory.
    fn read(path: &Path) -> io::Result<Option<Request>> {
        let file = match File::options().read(true).custom_flags(libc::O_NOFOLLOW | libc::O_NONBLOCK).open(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            file => file?,
        };
        let about = file.metadata()?;
        if about.uid() != rustix::process::geteuid().as_raw() || about.mode() & 0o022 != 0 || about.nlink() != 1 {
            return Err(io::Error::other("it must belong to the user that runs the node, and be writable by no other"));
        }
        let text = io::read_to_string((&file).take(FILE_BYTES_MAX))?;
        // The command may not have locked an empty file yet.
        if text.is_empty() {
            return Ok(None);
        }
        if file.try_lock_shared().is_ok() {
            return fs::remove_file(path).map(|()| None);
        }
        Request::decode(&text).map(Some).ok_or_else(|| io::Error::other("it is malformed"))
    }

    fn apply(&self, users: &mut Users) {
        // As a new user, so that those who are logged in do not gain the permissions.
        users.remove(self.user.as_bytes());
        let user = users.entry(self.user.as_bytes());
        *user = User {
            since: user.since,
            is_on: true,
            needs_no_password: false,
            passwords: vec![self.hash],
            selectors: vec![Selector::all()],
        };
    }
}

/// Carries out requests until it is dropped.
pub fn serve(access: Arc<Access>, dir: PathBuf) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let mut logged = None;
        loop {
            sleep(LOOK_INTERVAL).await;
            let failure = look(&access, &dir).await.err().map(|error| error.to_string());
            if let Some(reason) = &failure
                && failure != logged
            {
                warn!(%reason, "cannot carry out the request in the file {FILE} of the data directory");
            }
            logged = failure;
        }
    })
}

async fn look(access: &Access, dir: &Path) -> io::Result<()> {
    let path = dir.join(FILE);
    let to_read = path.clone();
    // A disk that hangs must not hold up the threads that serve clients.
    let Some(request) = task::spawn_blocking(move || Request::read(&to_read)).await?? else { return Ok(()) };
    let change = |users: &mut Users| {
        request.apply(users);
        Ok(Frame::OK)
    };
    match change_as_owner(access, change).await {
        Frame::Error(reason) => return Err(io::Error::other(reason.into_owned())),
        Frame::Refused(refusal) => return Err(io::Error::other(refusal)),
        _ => {}
    }
    warn!(user = request.user, "kv-node reset-admin has given a user a new password and all permissions");
    // If the file is another one by now, its command must not take the removal for success.
    let remove = move || if Request::read(&path)? == Some(request) { fs::remove_file(path) } else { Ok(()) };
    task::spawn_blocking(remove).await?
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{PermissionsExt, symlink};

    use super::*;

    #[test]
    fn only_a_complete_private_locked_file_is_a_request() {
        let dir = tempfile::tempdir().unwrap();
        let (path, request) = (dir.path().join(FILE), Request { user: "admin".to_owned(), hash: [7; 32] });
        assert_eq!(Request::read(&path).unwrap(), None);
        let (text, locked) = (request.encode(), File::create(&path).unwrap());
        locked.lock().unwrap();
        for (text, mode, is_accepted) in [(text.trim_end(), 0o600, false), (&text, 0o620, false), (&text, 0o600, true)]
        {
            fs::write(&path, text).unwrap();
            fs::set_permissions(&path, fs::Permissions::from_mode(mode)).unwrap();
            assert_eq!(Request::read(&path).ok().flatten().as_ref(), is_accepted.then_some(&request), "{mode:o}");
        }
        symlink(&path, dir.path().join("link")).unwrap();
        assert!(Request::read(&dir.path().join("link")).is_err());
        locked.unlock().unwrap();
        assert_eq!((Request::read(&path).unwrap(), path.exists()), (None, false), "its command has gone");
    }
}
