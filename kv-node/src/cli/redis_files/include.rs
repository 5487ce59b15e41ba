//! Finds the files of an `include` directive, whose path may have wildcards.

use std::io::{self, ErrorKind};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use kv_node_util::glob;

const WILDCARDS: [char; 3] = ['*', '?', '['];

/// The files in the order in which Redis reads them. A relative `pattern` starts at `dir`.
pub(super) fn files(dir: &Path, pattern: &str) -> io::Result<Vec<PathBuf>> {
    if !pattern.contains(WILDCARDS) {
        return Ok(vec![dir.join(pattern)]);
    }

    let mut paths = vec![dir.to_owned()];
    for part in Path::new(pattern) {
        let part = part.to_string_lossy();
        let found: io::Result<Vec<_>> = paths.iter().map(|dir| entries(dir, &part)).collect();
        paths = found?.concat();
    }
    paths.sort_by(|one, other| one.as_os_str().cmp(other.as_os_str()));
    Ok(paths)
}

/// The entries of a directory that match one component of a pattern.
fn entries(dir: &Path, pattern: &str) -> io::Result<Vec<PathBuf>> {
    let is_absent = |error: &io::Error| matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory);
    if !pattern.contains(WILDCARDS) {
        let path = dir.join(pattern);
        return match path.symlink_metadata() {
            Err(error) if is_absent(&error) => Ok(Vec::new()),
            found => found.map(|_| vec![path]),
        };
    }
    if pattern.contains("[:") {
        return Err(io::Error::other("named character classes are not supported"));
    }

    let listing = match dir.join(".").read_dir() {
        Err(error) if is_absent(&error) => return Ok(Vec::new()),
        listing => listing?,
    };
    let pattern = pattern.replace("[!", "[^");
    let mut paths = Vec::new();
    for entry in listing {
        let name = entry?.file_name();
        let is_hidden = name.as_bytes().starts_with(b".") && !pattern.starts_with('.');
        if !is_hidden && glob::matches(pattern.as_bytes(), name.as_bytes()) {
            paths.push(dir.join(name));
        }
    }
    Ok(paths)
}
