//! An archive in a bucket. Servers implement different parts of the S3 protocol, so each optional
//! feature has a fallback:
//!
//! | feature | used because | if the server lacks it |
//! |---|---|---|
//! | `If-None-Match` on PUT | objects are never replaced | a plain PUT: equal names mean equal bytes |
//! | checksum header on PUT | Object Lock requires it | none: objects have their own hashes |
//! | bulk delete | one request for 1,000 objects | one request for each |

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey, Checksum};
use object_store::path::Path;
use object_store::{Error, ObjectStore, ObjectStoreExt, PutMode, Result, RetryConfig};
use tokio::sync::OnceCell;

use super::http::{Connector, Refusal};
use super::{Patience, PlaceError, is_cluster};
use crate::credentials::Settings;

/// The forms of a PUT, best first: whether it has a checksum header, and its mode.
const PUTS: [(bool, PutMode); 4] =
    [(true, PutMode::Create), (true, PutMode::Overwrite), (false, PutMode::Create), (false, PutMode::Overwrite)];
/// How many objects are deleted at a time without bulk delete.
const DELETES_AT_ONCE: usize = 16;

#[derive(Debug)]
pub(super) struct Bucket {
    store: AmazonS3,
    /// The same bucket without checksum headers and bulk delete.
    plain_store: AmazonS3,
    /// The form of PUT that has worked last.
    put_form: AtomicUsize,
    /// Whether the last PUT has returned the id of a version.
    has_version_ids: AtomicBool,
    /// Whether a deletion was not permitted, or has only added a delete marker.
    keeps_deleted: Arc<AtomicBool>,
    prefix: Path,
    /// Release 0.1.1 percent-encodes `~`, non-ASCII letters and some punctuation in a prefix.
    encoded_prefix: Path,
    /// The clusters whose archives have begun under the encoded prefix. They stay there.
    encoded_clusters: OnceCell<BTreeSet<String>>,
}

impl Bucket {
    pub(super) fn open(
        name: &str,
        prefix: &str,
        env_file: Option<&std::path::Path>,
        patience: Patience,
    ) -> Result<Bucket, PlaceError> {
        // The HTTP client takes the cryptography of the process, and so do the node's own ports
        // from now on. An error means that it has one already.
        let _ = kv_repl::unstable::tls::default_provider().install_default();
        let settings = Settings::of_process().with_file(env_file)?;
        let keeps_deleted = Arc::<AtomicBool>::default();
        let has_left_marker = Arc::clone(&keeps_deleted);
        let builder = settings
            .builder(name)?
            .with_http_connector(Connector { patience, stall_time_max: settings.stall_time_max()?, has_left_marker })
            // The connector retries.
            .with_retry(RetryConfig { max_retries: 0, ..RetryConfig::default() });
        let store = with_checksum(builder.clone()).build()?;
        let plain_store =
            builder.with_credentials(store.credentials().clone()).with_disable_bulk_delete(true).build()?;
        let encoded_prefix = Path::from(prefix);
        let segments: Vec<&str> = prefix.split('/').filter(|segment| !segment.is_empty()).collect();
        // Only the encoded form can have control characters, `.` and `..`.
        let prefix = Path::parse(segments.join("/")).unwrap_or_else(|_| encoded_prefix.clone());
        let put_form = AtomicUsize::new(0);
        let has_version_ids = AtomicBool::new(false);
        let encoded_clusters = OnceCell::new();
        Ok(Bucket {
            store,
            plain_store,
            put_form,
            has_version_ids,
            keeps_deleted,
            prefix,
            encoded_prefix,
            encoded_clusters,
        })
    }

    pub(super) async fn put(&self, name: &str, object: Bytes) -> Result<()> {
        let path = self.path(name).await?;
        let first = self.put_form.load(Relaxed);
        let mut refusal = None;
        for form in (first..PUTS.len()).chain(0..first) {
            let (has_checksum, mode) = PUTS[form].clone();
            let store = if has_checksum { &self.store } else { &self.plain_store };
            match store.put_opts(&path, object.clone().into(), mode.into()).await {
                // Servers also say so while an earlier request for the object is under way.
                Err(Error::AlreadyExists { .. }) => return store.head(&path).await.map(drop),
                Err(error) if is_unsupported(&error) => drop(refusal.get_or_insert(error)),
                Err(error) => return Err(error),
                Ok(written) => {
                    self.put_form.store(form, Relaxed);
                    self.has_version_ids.store(written.version.is_some_and(|id| id != "null"), Relaxed);
                    return Ok(());
                }
            }
        }
        Err(refusal.expect("each form was refused"))
    }

    /// Ids alone prove nothing: Cloudflare R2 returns them, and keeps no versions.
    pub(super) fn is_versioned(&self) -> bool {
        self.has_version_ids.load(Relaxed) && self.keeps_deleted.load(Relaxed)
    }

    pub(super) async fn get(&self, name: &str) -> Result<Bytes> {
        self.store.get(&self.path(name).await?).await?.bytes().await
    }

    pub(super) async fn children(&self, folder: &str) -> Result<Vec<String>> {
        if !folder.is_empty() {
            return self.children_of(&self.path(folder).await?).await;
        }
        let encoded = self.encoded_clusters().await?;
        let children = match self.children_of(&self.prefix).await {
            // The permissions may cover only the prefix that is in use.
            Err(error) if !encoded.is_empty() && is_forbidden(&error) => Vec::new(),
            children => children?,
        };
        Ok(children.into_iter().chain(encoded.iter().cloned()).collect())
    }

    pub(super) async fn list(&self, folder: &str, after: Option<&str>) -> Result<Vec<String>> {
        let under = self.path(folder).await?;
        let objects = match after {
            Some(after) => self.store.list_with_offset(Some(&under), &under.clone().join(after)),
            None => self.store.list(Some(&under)),
        };
        let name = |path: Path| Some(format!("{folder}/{}", path.prefix_match(&under)?.collect::<Path>()));
        objects.try_filter_map(|object| std::future::ready(Ok(name(object.location)))).try_collect().await
    }

    pub(super) async fn delete(&self, names: &[String]) -> Result<()> {
        let mut paths = Vec::with_capacity(names.len());
        for name in names {
            paths.push(self.path(name).await?);
        }
        let in_bulk = self.store.delete_stream(stream::iter(paths.clone()).map(Ok).boxed());
        // Servers without bulk delete answer with all kinds of errors.
        if in_bulk.try_for_each(|_| std::future::ready(Ok(()))).await.is_ok() {
            return Ok(());
        }
        let singly = stream::iter(paths).map(Ok);
        let deleted = singly.try_for_each_concurrent(DELETES_AT_ONCE, |path| self.delete_one(path)).await;
        self.keeps_deleted.fetch_or(matches!(deleted, Err(Error::PermissionDenied { .. })), Relaxed);
        deleted
    }

    async fn delete_one(&self, path: Path) -> Result<()> {
        match self.plain_store.delete(&path).await {
            Err(Error::NotFound { .. }) => Ok(()),
            deleted => deleted,
        }
    }

    async fn path(&self, name: &str) -> Result<Path> {
        let cluster = name.split_once('/').map_or(name, |(first, _)| first);
        let prefix = if self.encoded_clusters().await?.contains(cluster) { &self.encoded_prefix } else { &self.prefix };
        Ok(prefix.parts().chain(Path::from(name).parts()).collect())
    }

    async fn encoded_clusters(&self) -> Result<&BTreeSet<String>> {
        let find = async || {
            if self.encoded_prefix == self.prefix {
                return Ok(BTreeSet::new());
            }
            match self.children_of(&self.encoded_prefix).await {
                Err(error) if is_forbidden(&error) => Ok(BTreeSet::new()),
                children => Ok(children?.into_iter().filter(|name| is_cluster(name)).collect()),
            }
        };
        self.encoded_clusters.get_or_try_init(find).await
    }

    async fn children_of(&self, folder: &Path) -> Result<Vec<String>> {
        let listed = self.store.list_with_delimiter(Some(folder)).await?;
        // A server may ignore the delimiter, and list all objects.
        let paths = listed.common_prefixes.iter().chain(listed.objects.iter().map(|object| &object.location));
        Ok(paths.filter_map(|path| Some(path.prefix_match(folder)?.next()?.as_ref().to_owned())).collect())
    }
}

/// Adds a checksum header, unless the user has chosen one.
fn with_checksum(builder: AmazonS3Builder) -> AmazonS3Builder {
    match builder.get_config_value(&AmazonS3ConfigKey::Checksum) {
        Some(_) => builder,
        None => builder.with_checksum_algorithm(Checksum::SHA256),
    }
}

/// Whether the server has refused the form of a request, so that another form may work.
fn is_unsupported(error: &Error) -> bool {
    let is_about_form = |refusal: &Refusal| {
        let codes = ["NotImplemented", "InvalidArgument", "InvalidRequest", "Unsupported"];
        refusal.status == 501 || codes.iter().any(|code| refusal.body.contains(&format!("<Code>{code}")))
    };
    matches!(error, Error::NotImplemented { .. }) || Refusal::within(error).is_some_and(is_about_form)
}

fn is_forbidden(error: &Error) -> bool {
    Refusal::within(error).is_some_and(|refusal| refusal.body.contains("<Code>AccessDenied<"))
}
