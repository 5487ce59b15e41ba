//! Where an archive is: a directory, or a bucket of S3 or of a server that speaks its protocol.

#[cfg(feature = "s3")]
mod bucket;
mod directory;
#[cfg(feature = "s3")]
mod http;

use std::collections::BTreeSet;
use std::error::Error;
use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use thiserror::Error;

#[cfg(feature = "s3")]
use self::bucket::Bucket;
use kv_node_util::hex::parse_hash;

use self::directory::Directory;

/// An address of an archive, as users write it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Address {
    Directory(PathBuf),
    Bucket {
        bucket: String,
        prefix: String,
        /// A file whose variables replace those of S3 in the environment.
        env_file: Option<PathBuf>,
    },
}

/// An open archive.
#[derive(Clone, Debug)]
pub struct Location {
    store: Arc<Store>,
    shown: String,
}

#[derive(Debug)]
enum Store {
    Directory(Directory),
    #[cfg(feature = "s3")]
    Bucket(Bucket),
}

/// For how long a failed request to a bucket is retried.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Patience {
    /// Twice. A node reports the error, lets another node write, and tries again later.
    Short,
    /// For minutes. A command that gives up has to begin anew.
    Long,
}

/// Why an archive cannot be used.
#[derive(Debug, Error)]
pub enum PlaceError {
    #[error("cannot use the directory {}: {source}", path.display())]
    Directory { path: PathBuf, source: std::io::Error },
    #[error("{}", reason(.0))]
    Store(#[from] object_store::Error),
    #[cfg(feature = "s3")]
    #[error("{0}")]
    Credentials(#[from] super::credentials::CredentialsError),
    #[cfg(not(feature = "s3"))]
    #[error("this binary was built without S3 support: rebuild kv-node with the s3 feature, or use a directory")]
    NoS3,
}

/// Most characters of an error that a server has sent.
const REASON_CHARACTERS_MAX: usize = 400;

/// An error with its causes, as one line.
pub(super) fn reason(error: &object_store::Error) -> String {
    describe(error)
}

fn describe(error: &(dyn Error + 'static)) -> String {
    let mut text = error.to_string();
    for cause in causes(error).map(ToString::to_string) {
        if !text.contains(&cause) {
            text = format!("{text}: {cause}");
        }
    }
    // Servers send pages of XML; only their message helps.
    let between = |name: &str| Some(text.split_once(&format!("<{name}>"))?.1.split_once("</")?.0);
    let text = match (between("Code"), between("Message")) {
        (Some(code), Some(message)) => format!("the server returned {code}: {message}"),
        (Some(code), None) => format!("the server returned {code}"),
        _ => text,
    };
    let mut line: Vec<char> = text.split_whitespace().collect::<Vec<_>>().join(" ").chars().collect();
    if line.len() > REASON_CHARACTERS_MAX {
        // The cause is at the end, after a long URL.
        let half = REASON_CHARACTERS_MAX / 2;
        line.splice(half - 1..line.len() - half, ['…']);
    }
    line.into_iter().collect()
}

/// An error, its cause, the cause of that, and so on.
fn causes<'a>(error: &'a (dyn Error + 'static)) -> impl Iterator<Item = &'a (dyn Error + 'static)> {
    std::iter::successors(Some(error), |error| (*error).source())
}

/// Whether a folder is named after a cluster.
fn is_cluster(folder: &str) -> bool {
    parse_hash(folder.as_bytes()).is_some()
}

/// Whether a path looks like a mistyped URL, such as `s3:/bucket`.
fn is_mistyped_url(path: &str) -> bool {
    let path = path.trim_start().to_ascii_lowercase();
    let is_scheme = |scheme: &str| !scheme.is_empty() && scheme.chars().all(|c| c.is_ascii_alphanumeric());
    path.starts_with("s3:") || path.starts_with("s3//") || path.split_once(":/").is_some_and(|(it, _)| is_scheme(it))
}

/// Whether the same request may succeed a moment later.
pub(super) fn is_transient(error: &object_store::Error) -> bool {
    matches!(error, object_store::Error::Generic { .. } | object_store::Error::NotFound { .. })
}

impl Address {
    /// Reads `s3://BUCKET/PREFIX`, `file:///DIR` or a path.
    pub fn parse(text: &str) -> Result<Address, String> {
        let Some((scheme, rest)) = text.split_once("://") else {
            return if text.is_empty() {
                Err("expected a directory or s3://BUCKET/PREFIX".into())
            } else if is_mistyped_url(text) {
                Err(format!("expected s3://BUCKET/PREFIX; for a directory with this name, use ./{text}"))
            } else {
                Ok(Address::Directory(kv_node_util::home::expand(text.into())))
            };
        };
        match &*scheme.to_ascii_lowercase() {
            "file" if rest.starts_with('/') => Ok(Address::Directory(rest.into())),
            "s3" => {
                let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
                if bucket.contains(['@', ':']) {
                    return Err(
                        "credentials belong in environment variables such as AWS_ACCESS_KEY_ID, not in the URL".into(),
                    );
                }
                let is_name = |c: char| c.is_ascii_alphanumeric() || "-._".contains(c);
                if bucket.is_empty() || !bucket.chars().all(is_name) || prefix.contains(['?', '#']) {
                    return Err("expected s3://BUCKET/PREFIX".into());
                }
                let prefix = prefix.trim_matches('/').to_owned();
                Ok(Address::Bucket { bucket: bucket.to_owned(), prefix, env_file: None })
            }
            _ => Err(format!("{scheme}:// is not supported: use a directory or s3://BUCKET/PREFIX")),
        }
    }

    /// This address with a file that has the variables of S3. A directory needs none.
    #[must_use]
    pub fn with_env_file(self, env_file: Option<PathBuf>) -> Address {
        match self {
            Address::Bucket { bucket, prefix, .. } => Address::Bucket { bucket, prefix, env_file },
            directory @ Address::Directory(_) => directory,
        }
    }

    /// The address of a folder in this place.
    pub(crate) fn join(&self, folder: &str) -> Address {
        match self {
            Address::Directory(path) => Address::Directory(path.join(folder)),
            Address::Bucket { bucket, prefix, env_file } => {
                let prefix = format!("{prefix}/{folder}").trim_start_matches('/').to_owned();
                Address::Bucket { bucket: bucket.clone(), prefix, env_file: env_file.clone() }
            }
        }
    }

    /// Opens the archive, for a node if `writes` is set and otherwise for a command that reads it.
    /// Nothing is read or written yet, except that a node creates a missing directory.
    pub(crate) fn open(&self, writes: bool) -> Result<Location, PlaceError> {
        self.open_with(writes, if writes { Patience::Short } else { Patience::Long })
    }

    /// Opens the archive for a quick test, and creates nothing.
    pub fn open_for_test(&self) -> Result<Location, PlaceError> {
        self.open_with(false, Patience::Short)
    }

    #[cfg_attr(not(feature = "s3"), expect(unused_variables, reason = "only buckets retry"))]
    fn open_with(&self, creates: bool, patience: Patience) -> Result<Location, PlaceError> {
        let store = match self {
            Address::Directory(path) => Store::Directory(Directory::open(path, creates)?),
            #[cfg(feature = "s3")]
            Address::Bucket { bucket, prefix, env_file } => {
                Store::Bucket(Bucket::open(bucket, prefix, env_file.as_deref(), patience)?)
            }
            #[cfg(not(feature = "s3"))]
            Address::Bucket { .. } => return Err(PlaceError::NoS3),
        };
        Ok(Location { store: Arc::new(store), shown: self.to_string() })
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Address::Directory(path) => path.display().fmt(f),
            Address::Bucket { bucket, prefix, .. } => write!(f, "s3://{bucket}/{prefix}"),
        }
    }
}

impl Location {
    /// In a directory, creates this folder for the present user only: what clients have written
    /// will be in it. A bucket has its own rules.
    pub(crate) fn create_private(&self, folder: &str) -> Result<(), PlaceError> {
        match &*self.store {
            Store::Directory(directory) => Ok(directory.create_private(folder)?),
            #[cfg(feature = "s3")]
            Store::Bucket(_) => Ok(()),
        }
    }

    /// The name of an object with that of the archive, for messages.
    pub fn full_name(&self, name: &str) -> String {
        format!("{}/{name}", self.shown.trim_end_matches('/'))
    }

    /// Writes an object that does not exist yet. It is no error if it does: equal names mean equal
    /// bytes.
    pub(crate) async fn put(&self, name: &str, object: Bytes) -> Result<(), object_store::Error> {
        match &*self.store {
            Store::Directory(directory) => directory.put(name, object).await,
            #[cfg(feature = "s3")]
            Store::Bucket(bucket) => bucket.put(name, object).await,
        }
    }

    /// Whether a deletion only hides an object behind a delete marker. That is known after a PUT
    /// and a deletion.
    pub(crate) fn is_versioned(&self) -> bool {
        match &*self.store {
            Store::Directory(_) => false,
            #[cfg(feature = "s3")]
            Store::Bucket(bucket) => bucket.is_versioned(),
        }
    }

    /// Writes a small object that belongs to no cluster. Returns its name, which is also its
    /// content.
    pub async fn put_probe(&self) -> Result<String, object_store::Error> {
        let name = format!("probe-{:016x}", fastrand::u64(..));
        self.put(&name, Bytes::from(name.clone())).await.map(|()| name)
    }

    pub async fn get(&self, name: &str) -> Result<Bytes, object_store::Error> {
        match &*self.store {
            Store::Directory(directory) => directory.get(name).await,
            #[cfg(feature = "s3")]
            Store::Bucket(bucket) => bucket.get(name).await,
        }
    }

    /// The names of all objects below a folder.
    pub(crate) async fn list(&self, folder: &str) -> Result<Vec<String>, object_store::Error> {
        self.list_from(folder, None).await
    }

    /// The names of the objects in a folder whose last part sorts after `after`.
    pub(super) async fn list_after(&self, folder: &str, after: &str) -> Result<Vec<String>, object_store::Error> {
        self.list_from(folder, Some(after)).await
    }

    async fn list_from(&self, folder: &str, after: Option<&str>) -> Result<Vec<String>, object_store::Error> {
        match &*self.store {
            Store::Directory(directory) => directory.list(folder, after).await,
            #[cfg(feature = "s3")]
            Store::Bucket(bucket) => bucket.list(folder, after).await,
        }
    }

    /// The folders of the clusters that have written here.
    pub async fn clusters(&self) -> Result<Vec<String>, object_store::Error> {
        Ok(self.children("").await?.into_iter().filter(|name| is_cluster(name)).collect())
    }

    /// What is directly in a folder, without the folder's name.
    pub(super) async fn children(&self, folder: &str) -> Result<BTreeSet<String>, object_store::Error> {
        let children = match &*self.store {
            Store::Directory(directory) => directory.children(folder).await?,
            #[cfg(feature = "s3")]
            Store::Bucket(bucket) => bucket.children(folder).await?,
        };
        Ok(children.into_iter().collect())
    }

    /// Removes objects, if they are there.
    pub async fn delete(&self, names: &[String]) -> Result<(), object_store::Error> {
        match &*self.store {
            Store::Directory(directory) => directory.delete(names).await,
            #[cfg(feature = "s3")]
            Store::Bucket(bucket) => bucket.delete(names).await,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_have_several_spellings() {
        let bucket = |bucket: &str, prefix: &str| Address::Bucket {
            bucket: bucket.into(),
            prefix: prefix.into(),
            env_file: None,
        };
        for (text, expected) in [
            ("/backup/kv", Address::Directory("/backup/kv".into())),
            ("archive", Address::Directory("archive".into())),
            ("./s3:/kv", Address::Directory("./s3:/kv".into())),
            ("/mnt/c:/kv", Address::Directory("/mnt/c:/kv".into())),
            ("FILE:///backup", Address::Directory("/backup".into())),
            ("s3://kv", bucket("kv", "")),
            ("S3://kv.example/a/b/", bucket("kv.example", "a/b")),
        ] {
            assert_eq!(Address::parse(text), Ok(expected), "{text}");
        }
        for text in ["", "s3://", "s3:///a", "s3://b?x=1", "s3://key:secret@b/a", "gs://b/a", "file://host/a"] {
            assert!(Address::parse(text).is_err(), "{text}");
        }
        for text in ["s3:/kv", "S3:kv/a", "s3//kv", "s3:\\\\kv", " s3:/kv", "file:/kv", "host:/backup"] {
            assert!(Address::parse(text).is_err_and(|error| error.contains("s3://BUCKET")), "{text}");
        }
    }

    #[test]
    fn errors_are_one_line() {
        let error = |text: &str| object_store::Error::Generic { store: "S3", source: text.into() };
        let xml = "404: <?xml?>\n<Error><Code>NoSuchBucket</Code><Message>It does\nnot exist</Message></Error>";
        assert_eq!(reason(&error(xml)), "the server returned NoSuchBucket: It does not exist");
        assert_eq!(reason(&error("no\n  answer")), "Generic S3 error: no answer");
        let long = reason(&error(&format!("{}: refused", "é".repeat(1000))));
        assert_eq!((long.chars().count(), long.ends_with(": refused")), (REASON_CHARACTERS_MAX, true));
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

    #[tokio::test]
    async fn foreign_files_are_passed_over_and_a_removed_folder_comes_back_private() {
        use std::os::unix::ffi::OsStrExt;
        use std::os::unix::fs::{PermissionsExt, symlink};

        let (dir, cluster) = (tempfile::tempdir().expect("a directory"), "07".repeat(32));
        let place = Address::Directory(dir.path().into()).open(true).expect("opened");
        let (name, folder) = (format!("{cluster}/1/entries/a"), dir.path().join(&cluster));
        place.put(&name, Bytes::new()).await.expect("written");
        assert_eq!(folder.metadata().expect("it is there").permissions().mode() & 0o777, 0o700);
        // The file system of macOS refuses names that are not UTF-8.
        if cfg!(target_os = "linux") {
            std::fs::write(folder.join(std::ffi::OsStr::from_bytes(b"latin-\xe9")), "").expect("written");
        }
        std::fs::write(dir.path().join("line\nbreak"), "").expect("written");
        symlink(dir.path(), dir.path().join("cycle")).expect("linked");
        assert_eq!(place.clusters().await.expect("listed"), [&*cluster]);
        assert_eq!(place.list(&cluster).await.expect("listed"), [name]);
    }
}
