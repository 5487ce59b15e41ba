//! An archive in a directory. It needs no hard links, which many network mounts lack, and passes
//! over files that are none of its own.

use std::fs::{self, DirBuilder};
use std::io::{self, ErrorKind};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path as FilePath, PathBuf};

use bytes::Bytes;
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::{Error, ObjectStoreExt, Result};
use tokio::task::spawn_blocking;

use super::PlaceError;

/// How many levels of folders an archive has. Links to folders are followed, and may form a cycle.
const DEPTH_MAX: usize = 5;

#[derive(Debug)]
pub(super) struct Directory {
    root: PathBuf,
    files: LocalFileSystem,
}

impl Directory {
    pub(super) fn open(root: &FilePath, creates: bool) -> Result<Directory, PlaceError> {
        let failed = |source| PlaceError::Directory { path: root.to_owned(), source };
        if creates {
            kv_wal::unstable::directory::create(root).map_err(failed)?;
        }
        fs::read_dir(root).map_err(failed)?;
        Ok(Directory { root: root.to_owned(), files: LocalFileSystem::new_with_prefix(root)?.with_fsync(true) })
    }

    /// Creates a folder that only the present user can read, unless it exists.
    pub(super) fn create_private(&self, folder: &str) -> Result<()> {
        create_private(&self.root, folder).map_err(|error| failure(&self.root.join(folder), &error))
    }

    pub(super) async fn put(&self, name: &str, object: Bytes) -> Result<()> {
        // The cluster's folder may have been removed, and must not come back readable by others.
        if let Some((folder, _)) = name.split_once('/') {
            let root = self.root.clone();
            let folder = folder.to_owned();
            blocking(self.root.join(&folder), move |_| create_private(&root, &folder)).await?;
        }
        let path = Path::from(name);
        match self.files.head(&path).await {
            // Renames a synced temporary file. If another node was faster, it wrote the same bytes.
            Err(Error::NotFound { .. }) => self.files.put(&path, object.into()).await.map(drop),
            found => found.map(drop),
        }
    }

    pub(super) async fn get(&self, name: &str) -> Result<Bytes> {
        self.files.get(&Path::from(name)).await?.bytes().await
    }

    pub(super) async fn children(&self, folder: &str) -> Result<Vec<String>> {
        blocking(self.root.join(folder), |path| Ok(entries(path)?.into_iter().map(|(name, _)| name).collect())).await
    }

    pub(super) async fn list(&self, folder: &str, after: Option<&str>) -> Result<Vec<String>> {
        let offset = format!("{folder}/{}", after.unwrap_or(""));
        let name = folder.to_owned();
        blocking(self.root.join(folder), move |path| {
            let mut names = Vec::new();
            walk(path, &name, DEPTH_MAX, &mut names)?;
            names.retain(|name| *name > offset);
            Ok(names)
        })
        .await
    }

    pub(super) async fn delete(&self, names: &[String]) -> Result<()> {
        for name in names {
            match self.files.delete(&Path::from(name.as_str())).await {
                Err(Error::NotFound { .. }) => {}
                deleted => deleted?,
            }
        }
        Ok(())
    }
}

fn create_private(root: &FilePath, folder: &str) -> io::Result<()> {
    match DirBuilder::new().mode(0o700).create(root.join(folder)) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(()),
        created => created.and_then(|()| kv_wal::unstable::directory::sync(root)),
    }
}

/// The names in a folder, each with whether it is a folder itself. A missing folder is empty.
fn entries(folder: &FilePath) -> io::Result<Vec<(String, bool)>> {
    let listed = match fs::read_dir(folder) {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => return Ok(Vec::new()),
        listed => listed?,
    };
    let mut found = Vec::new();
    for entry in listed {
        let entry = entry?;
        let Ok(name) = entry.file_name().into_string() else { continue };
        let is_file = entry.file_type().is_ok_and(|kind| kind.is_file());
        found.push((name, !is_file && entry.path().is_dir()));
    }
    Ok(found)
}

fn walk(path: &FilePath, folder: &str, depth: usize, names: &mut Vec<String>) -> io::Result<()> {
    for (name, is_folder) in entries(path)? {
        let full_name = format!("{folder}/{name}");
        if !is_folder {
            names.push(full_name);
        } else if depth > 0 && !name.starts_with(['.', '@']) {
            // File servers add such folders, often unreadable: `.snapshot`, `@eaDir`.
            walk(&path.join(name), &full_name, depth - 1, names)?;
        }
    }
    Ok(())
}

async fn blocking<T: Send + 'static>(
    path: PathBuf,
    work: impl FnOnce(&FilePath) -> io::Result<T> + Send + 'static,
) -> Result<T> {
    spawn_blocking(move || work(&path).map_err(|error| failure(&path, &error))).await?
}

fn failure(path: &FilePath, error: &io::Error) -> Error {
    Error::Generic { store: "directory", source: format!("cannot use {}: {error}", path.display()).into() }
}
