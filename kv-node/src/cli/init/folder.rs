//! A folder that is assembled in memory, and appears on disk whole or not at all.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use super::InitError;

const FOLDER_MODE: u32 = 0o700;
const SECRET_MODE: u32 = 0o600;
const PUBLIC_MODE: u32 = 0o644;

/// Files by their relative paths, each with its contents and its mode.
#[derive(Clone, Default)]
pub(super) struct Folder(BTreeMap<PathBuf, (Vec<u8>, u32)>);

impl Folder {
    /// Reads the files in a directory whose names are wanted, without those of its subdirectories.
    pub(super) fn read(dir: &Path, is_wanted: impl Fn(&str) -> bool) -> Result<Folder, InitError> {
        let mut folder = Folder::default();
        for entry in fs::read_dir(dir).map_err(InitError::of_file(dir))? {
            let entry = entry.map_err(InitError::of_file(dir))?;
            let path = entry.path();
            if path.is_file() && is_wanted(&entry.file_name().to_string_lossy()) {
                folder.add_secret(entry.file_name(), fs::read(&path).map_err(InitError::of_file(&path))?);
            }
        }
        Ok(folder)
    }

    pub(super) fn add_public(&mut self, name: impl Into<PathBuf>, contents: impl Into<Vec<u8>>) {
        self.0.insert(name.into(), (contents.into(), PUBLIC_MODE));
    }

    /// Adds a file that only its owner may read, also after it is copied elsewhere.
    pub(super) fn add_secret(&mut self, name: impl Into<PathBuf>, contents: impl Into<Vec<u8>>) {
        self.0.insert(name.into(), (contents.into(), SECRET_MODE));
    }

    pub(super) fn add_folder(&mut self, name: &str, folder: Folder) {
        self.0.extend(folder.0.into_iter().map(|(path, file)| (Path::new(name).join(path), file)));
    }

    /// Puts these files into an existing directory. Each appears whole, and all are on disk before
    /// the first one does, because a certificate is useless without its key.
    pub(super) fn replace_in(&self, dir: &Path) -> io::Result<()> {
        let mut written = Vec::new();
        for (name, (contents, mode)) in &self.0 {
            let mut file = tempfile::Builder::new().prefix(".kv-node-init-").tempfile_in(dir)?;
            fill(file.as_file_mut(), contents, *mode)?;
            written.push((file, dir.join(name)));
        }

        for (file, path) in written {
            file.persist(path)?;
        }
        File::open(dir)?.sync_all()
    }

    /// Creates the directory `path` with these files. They are written beside it, and renamed at
    /// once. The rename fails if `path` has appeared meanwhile and has anything in it.
    pub(super) fn create(&self, path: &Path) -> io::Result<()> {
        let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
        fs::create_dir_all(parent)?;
        let mut temporary = tempfile::Builder::new()
            .prefix(".kv-node-init-")
            .permissions(Permissions::from_mode(FOLDER_MODE))
            .tempdir_in(parent)?;

        for (name, (contents, mode)) in &self.0 {
            let file_path = temporary.path().join(name);
            let dir = file_path.parent().expect("it is in the temporary directory");
            DirBuilder::new().recursive(true).mode(FOLDER_MODE).create(dir)?;

            let mut file = File::options().write(true).create_new(true).mode(SECRET_MODE).open(&file_path)?;
            fill(&mut file, contents, *mode)?;
        }

        fs::rename(temporary.path(), path)?;
        temporary.disable_cleanup(true);
        Ok(())
    }
}

/// Deletes a directory. It disappears at once, because a part of it would pass for a damaged one.
pub(super) fn remove(path: &Path) -> io::Result<()> {
    let temporary = tempfile::Builder::new().prefix(".kv-node-init-").tempdir_in(path.with_file_name("."))?;
    fs::rename(path, temporary.path().join("removed"))?;
    temporary.close()
}

fn fill(file: &mut File, contents: &[u8], mode: u32) -> io::Result<()> {
    file.write_all(contents)?;
    file.set_permissions(Permissions::from_mode(mode))?;
    file.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_leaves_nothing_and_changes_nothing() {
        let parent = tempfile::tempdir().unwrap();
        let path = parent.path().join("setup");
        let mut folder = Folder::default();
        folder.add_secret("key", "first");
        folder.create(&path).unwrap();

        folder.add_secret("key", "second");
        assert!(folder.create(&path).is_err());
        folder.add_secret("key/below a file", "");
        assert!(folder.create(&parent.path().join("other")).is_err());

        assert_eq!(fs::read_to_string(path.join("key")).unwrap(), "first");
        assert_eq!(fs::read_dir(parent.path()).unwrap().count(), 1);
    }
}
