//! Where an archive is: a directory, or a bucket of S3 or of a server that speaks its protocol.

use std::collections::BTreeSet;
use std::fmt;
use std::fs::DirBuilder;
use std::io::ErrorKind;
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt, PutMode, PutOptions};
use thiserror::Error;

/// An address of an archive, as users write it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Address {
    Directory(PathBuf),
    Bucket { bucket: String, prefix: String },
}

/// An open archive.
#[derive(Clone, Debug)]
pub(crate) struct Place {
    store: Arc<dyn ObjectStore>,
    /// Before all names.
    prefix: Path,
    /// `None` for a bucket.
    directory: Option<PathBuf>,
    shown: String,
}

/// Why an archive cannot be used.
#[derive(Debug, Error)]
pub(crate) enum PlaceError {
    #[error("cannot use the directory {}: {source}", path.display())]
    Directory { path: PathBuf, source: std::io::Error },
    #[error("{}", reason(.0))]
    Store(#[from] object_store::Error),
    #[cfg(feature = "s3")]
    #[error("{0}")]
    Credentials(#[from] super::credentials::CredentialsError),
    #[cfg(not(feature = "s3"))]
    #[error("this build has no support for S3: build kv-node with the feature s3, or use a directory")]
    NoS3,
}

/// The folder for objects that test whether the archive can be written.
const PROBES: &str = "probes";
/// Most characters of an error that a server has sent.
const REASON_CHARACTERS_MAX: usize = 400;

/// An error as one line. Servers send pages of XML; only their message helps.
pub(super) fn reason(error: &object_store::Error) -> String {
    let text = error.to_string();
    let between = |name: &str| Some(text.split_once(&format!("<{name}>"))?.1.split_once("</")?.0);
    let text = match (between("Code"), between("Message")) {
        (Some(code), Some(message)) => format!("the server says {code}: {message}"),
        _ => text,
    };
    let line = text.split_whitespace().collect::<Vec<_>>().join(" ");
    line.chars().take(REASON_CHARACTERS_MAX).collect()
}

/// Whether the same request may succeed a moment later.
pub(super) fn is_transient(error: &object_store::Error) -> bool {
    matches!(error, object_store::Error::Generic { .. } | object_store::Error::NotFound { .. })
}

impl Address {
    /// Reads `s3://BUCKET/PREFIX`, `file:///DIR` or a path.
    pub(crate) fn parse(text: &str) -> Result<Address, String> {
        let Some((scheme, rest)) = text.split_once("://") else {
            return if text.is_empty() {
                Err("expected a directory or s3://BUCKET/PREFIX".into())
            } else {
                Ok(Address::Directory(text.into()))
            };
        };
        match &*scheme.to_ascii_lowercase() {
            "file" if rest.starts_with('/') => Ok(Address::Directory(rest.into())),
            "s3" => {
                let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
                if bucket.contains(['@', ':']) {
                    return Err(
                        "credentials belong into variables such as AWS_ACCESS_KEY_ID, not into the address".into()
                    );
                }
                let is_name = |c: char| c.is_ascii_alphanumeric() || "-._".contains(c);
                if bucket.is_empty() || !bucket.chars().all(is_name) || prefix.contains(['?', '#']) {
                    return Err("expected s3://BUCKET/PREFIX".into());
                }
                Ok(Address::Bucket { bucket: bucket.to_owned(), prefix: prefix.trim_matches('/').to_owned() })
            }
            _ => Err(format!("{scheme}:// is not supported: use a directory or s3://BUCKET/PREFIX")),
        }
    }

    /// Opens the archive. Nothing is read or written yet, except that a missing directory is
    /// created if `creates` is set.
    pub(crate) fn open(&self, creates: bool) -> Result<Place, PlaceError> {
        let (store, prefix): (Arc<dyn ObjectStore>, _) = match self {
            Address::Directory(path) => {
                let failed = |source| PlaceError::Directory { path: path.clone(), source };
                if creates {
                    kv_wal::directory::create(path).map_err(failed)?;
                }
                std::fs::read_dir(path).map_err(failed)?;
                (Arc::new(LocalFileSystem::new_with_prefix(path)?.with_fsync(true)), "")
            }
            #[cfg(feature = "s3")]
            Address::Bucket { bucket, prefix } => (Arc::new(super::credentials::open_bucket(bucket)?), prefix),
            #[cfg(not(feature = "s3"))]
            Address::Bucket { .. } => return Err(PlaceError::NoS3),
        };
        let directory = if let Address::Directory(path) = self { Some(path.clone()) } else { None };
        Ok(Place { store, prefix: Path::from(prefix), directory, shown: self.to_string() })
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Address::Directory(path) => path.display().fmt(f),
            Address::Bucket { bucket, prefix } => write!(f, "s3://{bucket}/{prefix}"),
        }
    }
}

impl Place {
    fn path(&self, name: &str) -> Path {
        self.prefix.parts().chain(Path::from(name).parts()).collect()
    }

    /// In a directory, creates this folder for the present user only: what clients have written
    /// will be in it. A bucket has its own rules.
    pub(crate) fn create_private(&self, folder: &str) -> Result<(), PlaceError> {
        let Some(path) = self.directory.as_ref().map(|directory| directory.join(folder)) else { return Ok(()) };
        match DirBuilder::new().mode(0o700).create(&path) {
            Err(source) if source.kind() != ErrorKind::AlreadyExists => Err(PlaceError::Directory { path, source }),
            _ => Ok(()),
        }
    }

    /// The name of an object with that of the archive, for messages.
    pub(crate) fn full_name(&self, name: &str) -> String {
        format!("{}/{name}", self.shown.trim_end_matches('/'))
    }

    /// Writes an object that does not exist yet. If it does, it is left as it is: equal names mean
    /// equal bytes.
    pub(crate) async fn put(&self, name: &str, object: Bytes) -> Result<(), object_store::Error> {
        let path = self.path(name);
        let options = PutOptions { mode: PutMode::Create, ..PutOptions::default() };
        match self.store.put_opts(&path, object.clone().into(), options).await {
            // Servers also say so while an earlier request for the object is under way, so look.
            Err(object_store::Error::AlreadyExists { .. } | object_store::Error::Precondition { .. }) => {
                self.store.head(&path).await.map(drop)
            }
            // A server without conditional writes: no harm, for the same reason.
            Err(object_store::Error::NotImplemented { .. }) => self.store.put(&path, object.into()).await.map(drop),
            written => written.map(drop),
        }
    }

    pub(crate) async fn get(&self, name: &str) -> Result<Bytes, object_store::Error> {
        self.store.get(&self.path(name)).await?.bytes().await
    }

    /// The names of all objects that begin with these parts.
    pub(crate) async fn list(&self, parts: &str) -> Result<Vec<String>, object_store::Error> {
        let under = self.path(parts);
        self.store.list(Some(&under)).map_ok(|object| self.name(&object.location)).try_collect().await
    }

    /// The names of the objects in a folder whose last part sorts after `after`.
    pub(super) async fn list_after(&self, folder: &str, after: &str) -> Result<Vec<String>, object_store::Error> {
        let (under, offset) = (self.path(folder), self.path(&format!("{folder}/{after}")));
        let objects = self.store.list_with_offset(Some(&under), &offset);
        objects.map_ok(|object| self.name(&object.location)).try_collect().await
    }

    /// What is directly in a folder, without the folder's name.
    pub(super) async fn children(&self, folder: &str) -> Result<BTreeSet<String>, object_store::Error> {
        let under = self.path(folder);
        let listed = self.store.list_with_delimiter(Some(&under)).await?;
        let paths = listed.common_prefixes.iter().chain(listed.objects.iter().map(|object| &object.location));
        Ok(paths.filter_map(|path| Some(path.prefix_match(&under)?.next()?.as_ref().to_owned())).collect())
    }

    fn name(&self, path: &Path) -> String {
        path.as_ref()[self.prefix.as_ref().len()..].trim_start_matches('/').to_owned()
    }

    /// Writes a small object that belongs to no cluster, and returns its name.
    pub(crate) async fn put_probe(&self) -> Result<String, object_store::Error> {
        let name = format!("{PROBES}/{:016x}", fastrand::u64(..));
        self.put(&name, Bytes::from(name.clone())).await.map(|()| name)
    }

    /// Removes objects, if they are there. Servers take many names at a time.
    pub(crate) async fn delete(&self, names: &[String]) -> Result<(), object_store::Error> {
        let paths: Vec<_> = names.iter().map(|name| Ok(self.path(name))).collect();
        let mut removed = self.store.delete_stream(stream::iter(paths).boxed());
        while let Some(removed) = removed.next().await {
            if let Err(error) = removed
                && !matches!(error, object_store::Error::NotFound { .. })
            {
                return Err(error);
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_have_several_spellings() {
        let bucket = |bucket: &str, prefix: &str| Address::Bucket { bucket: bucket.into(), prefix: prefix.into() };
        for (text, expected) in [
            ("/backup/kv", Address::Directory("/backup/kv".into())),
            ("archive", Address::Directory("archive".into())),
            ("FILE:///backup", Address::Directory("/backup".into())),
            ("s3://kv", bucket("kv", "")),
            ("S3://kv.example/a/b/", bucket("kv.example", "a/b")),
        ] {
            assert_eq!(Address::parse(text), Ok(expected), "{text}");
        }
        for text in ["", "s3://", "s3:///a", "s3://b?x=1", "s3://key:secret@b/a", "gs://b/a", "file://host/a"] {
            assert!(Address::parse(text).is_err(), "{text}");
        }
    }

    #[test]
    fn errors_are_one_line() {
        let error = |text: &str| object_store::Error::Generic { store: "S3", source: text.into() };
        let xml = "404: <?xml?>\n<Error><Code>NoSuchBucket</Code><Message>It does\nnot exist</Message></Error>";
        assert_eq!(reason(&error(xml)), "the server says NoSuchBucket: It does not exist");
        assert_eq!(reason(&error("no\n  answer")), "Generic S3 error: no answer");
        assert_eq!(reason(&error(&"é".repeat(1000))).chars().count(), REASON_CHARACTERS_MAX);
    }

    #[tokio::test]
    async fn objects_are_written_once() {
        let dir = tempfile::tempdir().expect("a directory");
        let address = Address::Directory(dir.path().join("new"));
        assert!(matches!(address.open(false), Err(PlaceError::Directory { .. })));
        let place = address.open(true).expect("it is created");
        place.put("a/b/1", Bytes::from_static(b"first")).await.expect("written");
        place.put("a/b/1", Bytes::from_static(b"second")).await.expect("left as it is");
        assert_eq!(place.get("a/b/1").await.expect("it is there"), "first");
        assert_eq!(place.list("a").await.expect("listed"), ["a/b/1"]);
        assert!(place.list("c").await.expect("listed").is_empty());
        for _ in 0..2 {
            place.delete(&["a/b/1".to_owned(), "a/c".to_owned()]).await.expect("removed, or nothing to do");
        }
        assert!(place.get("a/b/1").await.is_err());
    }
}
