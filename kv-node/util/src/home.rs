//! Paths that begin with `~`. A shell does not expand it in files, in variables or after `=`.

use std::env;
use std::path::PathBuf;

/// Replaces a leading `~` with the home directory. A path that exists as it is written stays:
/// earlier releases created a directory with the name `~`, and a node's data may be in it.
pub fn expand(path: PathBuf) -> PathBuf {
    match (path.strip_prefix("~"), env::home_dir()) {
        (Ok(rest), Some(home)) if !path.exists() => home.join(rest),
        _ => path,
    }
}
