//! A file that appears under its name only when it is whole and on disk.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

/// The file under its temporary name, which is in the same directory. It is removed when this is
/// dropped, unless it was published.
#[derive(Debug)]
pub(super) struct PartFile {
    file: File,
    part: PathBuf,
    path: PathBuf,
    replaces: bool,
}

impl PartFile {
    /// Begins the file `path`. If there is one, it is refused, or replaced by
    /// [`publish`](PartFile::publish) if `replaces` is set.
    pub(super) fn create(path: &Path, replaces: bool) -> io::Result<PartFile> {
        match fs::symlink_metadata(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            // A rename would replace /dev/null, or a link, and not what it stands for.
            Ok(there) if !there.is_file() => {
                return Err(io::Error::other("it exists and is not a regular file; use - to write to standard output"));
            }
            Ok(_) if !replaces => return Err(exists()),
            Ok(_) => {}
            Err(error) => return Err(error),
        }
        let part = part_path(path);
        // Only its owner may read the data.
        let file = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&part)?;
        Ok(PartFile { file, part, path: path.to_owned(), replaces })
    }

    /// Makes the file durable, and gives it its name.
    pub(super) fn publish(self) -> io::Result<()> {
        self.file.sync_all()?;
        if self.replaces {
            fs::rename(&self.part, &self.path)?;
        } else {
            self.link()?;
        }
        let dir = self.path.parent().filter(|dir| !dir.as_os_str().is_empty());
        kv_wal::unstable::directory::sync(dir.unwrap_or(Path::new(".")))
    }

    /// Unlike a rename, this never replaces a file that has appeared meanwhile.
    fn link(&self) -> io::Result<()> {
        match fs::hard_link(&self.part, &self.path) {
            Ok(()) => Ok(()),
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Err(exists()),
            // Some file systems have no links.
            Err(_) if self.path.try_exists()? => Err(exists()),
            Err(_) => fs::rename(&self.part, &self.path),
        }
    }
}

fn exists() -> io::Error {
    io::Error::new(io::ErrorKind::AlreadyExists, "the file exists; use --force to overwrite it")
}

/// The temporary name of a file that this process writes.
pub(super) fn part_path(path: &Path) -> PathBuf {
    let mut part = path.as_os_str().to_owned();
    part.push(format!(".{}.part", std::process::id()));
    part.into()
}

impl Write for PartFile {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        self.file.write(data)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Drop for PartFile {
    fn drop(&mut self) {
        // It is missing if it was renamed.
        let _ = fs::remove_file(&self.part);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(path: &Path, replaces: bool, text: &str) -> io::Result<()> {
        let mut file = PartFile::create(path, replaces)?;
        file.write_all(text.as_bytes())?;
        file.publish()
    }

    #[test]
    fn a_file_appears_whole_and_replaces_another_only_if_asked() {
        let dir = tempfile::tempdir().expect("temporary directory");
        let path = dir.path().join("backup");
        let names = || fs::read_dir(dir.path()).expect("readable").map(|entry| entry.expect("readable").file_name());
        let mut file = PartFile::create(&path, false).expect("created");
        file.write_all(b"half").expect("written");
        assert!(!path.exists());
        drop(file);
        assert_eq!(names().count(), 0, "an abandoned file is removed");

        write(&path, false, "one").expect("written");
        assert_eq!(write(&path, false, "two").expect_err("it exists").kind(), io::ErrorKind::AlreadyExists);
        write(&path, true, "three").expect("replaced");
        // Another program may create the file meanwhile.
        let late = dir.path().join("late");
        let file = PartFile::create(&late, false).expect("created");
        fs::write(&late, "another").expect("written");
        assert_eq!(file.publish().expect_err("it exists now").kind(), io::ErrorKind::AlreadyExists);
        assert_eq!((fs::read(&path).unwrap(), fs::read(&late).unwrap()), (b"three".to_vec(), b"another".to_vec()));
        assert_eq!(names().count(), 2);
        assert!(PartFile::create(Path::new("/dev/null"), true).is_err());
    }
}
