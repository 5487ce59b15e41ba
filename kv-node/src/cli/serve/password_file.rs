//! `--password-file`: the password that clients must give.

use std::path::{Path, PathBuf};

use kv_server::unstable::auth::passwords::{PasswordError, Passwords};
use thiserror::Error;

use super::watched_files::{Unreadable, WatchedFiles};

/// Why a file has no password.
#[derive(Debug, Error)]
pub(crate) enum PasswordFileError {
    #[error("{0}")]
    Unreadable(#[from] Unreadable),
    #[error("cannot use the password file {}: {source}", path.display())]
    Invalid { path: PathBuf, source: PasswordError },
}

/// Reads the file, now and whenever it changes.
pub(crate) fn load(path: &Path) -> Result<Passwords, PasswordFileError> {
    let file = WatchedFiles::read([path])?;
    let invalid = |source| PasswordFileError::Invalid { path: path.to_owned(), source };
    let passwords = Passwords::new(&file.contents[0]).map_err(invalid)?;
    let in_force = passwords.clone();
    file.follow("the password file", move |file| in_force.replace(&file[0]));
    Ok(passwords)
}
