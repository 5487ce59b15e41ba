//! The HTTP layer below a bucket: timeouts, retries, and downloads that resume.
//!
//! No transfer has a fixed expiry time. A download fails if no byte arrives for some time. An
//! upload that stalls is ended by the kernel (`TCP_USER_TIMEOUT`, which reqwest sets to 30
//! seconds): only the kernel knows whether the bytes in its buffers still move.

use std::error::Error;
use std::io::{self, Write};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use async_trait::async_trait;
use bytes::{Bytes, BytesMut};
use futures::TryStreamExt;
use hyper::header::{CONTENT_RANGE, HeaderValue, RANGE};
use hyper::http::response::Parts;
use hyper::{Method, StatusCode};
use kv_repl::unstable::Backoff;
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService, ReqwestConnector,
};
use object_store::path::Path;
use thiserror::Error;
use tokio::time::{Instant, sleep, timeout};

use super::{Patience, causes, describe};

/// A server that takes an upload and never answers is given up as if the upload were this slow.
const UPLOAD_BYTES_PER_SECOND_MIN: u64 = 8 << 10;
const RETRY: Backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(10));
/// With [`Patience::Short`]: the most retries, and the time after which none begins.
const SHORT: (u32, Duration) = (2, Duration::from_secs(20));
/// The same with [`Patience::Long`]. Both count from the last progress.
const LONG: (u32, Duration) = (u32::MAX, Duration::from_secs(300));

#[derive(Clone, Debug)]
pub(super) struct Connector {
    pub(super) patience: Patience,
    /// How long a server may send nothing.
    pub(super) stall_time_max: Duration,
    /// Is set when a deletion has only added a delete marker. `object_store` does not report that.
    pub(super) has_left_marker: Arc<AtomicBool>,
}

/// An answer with an error status, for the cases in which `object_store` would hide the status.
#[derive(Debug, Error)]
#[error("the server returned {status} {body}")]
pub(super) struct Refusal {
    pub(super) status: StatusCode,
    pub(super) body: String,
}

#[derive(Debug)]
struct Service {
    client: HttpClient,
    options: Connector,
    /// Until the server has answered once, a failed connection is probably a wrong address.
    has_answered: AtomicBool,
}

/// A response, as far as it has arrived.
#[derive(Default)]
struct Download {
    head: Option<Parts>,
    body: BytesMut,
}

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let client = ReqwestConnector::default().connect(options)?;
        Ok(HttpClient::new(Service { client, options: self.clone(), has_answered: AtomicBool::new(false) }))
    }
}

#[async_trait]
impl HttpService for Service {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let (head, body) = self.send_with_retries(&request).await?;
        let is_listing = request.uri().query().is_some_and(|query| query.contains("list-type="));
        if matches!(head.status.as_u16(), 400 | 501) || (is_listing && !head.status.is_success()) {
            return Err(refusal(head.status, &body));
        }
        if has_left_marker(request.method(), &head, &body) {
            self.options.has_left_marker.store(true, Relaxed);
        }
        let body = if is_listing { without_foreign_keys(body) } else { body };
        Ok(HttpResponse::from_parts(head, body.into()))
    }
}

impl Service {
    /// All requests of an archive are idempotent.
    async fn send_with_retries(&self, request: &HttpRequest) -> Result<(Parts, Bytes), HttpError> {
        let mut download = Download::default();
        let mut retries = 0;
        let mut since = Instant::now();
        let mut furthest = 0;
        loop {
            let error = match self.send(request, &mut download).await {
                Ok(response) => return Ok(response),
                Err(error) => error,
            };
            if download.body.len() > furthest {
                (retries, since, furthest) = (0, Instant::now(), download.body.len());
            }
            let is_patient = self.options.patience == Patience::Long && self.has_answered.load(Relaxed);
            let (retries_max, time_max) = if is_patient { LONG } else { SHORT };
            if retries >= retries_max || since.elapsed() >= time_max {
                return Err(error);
            }
            if retries == SHORT.0 {
                // Only commands get here, and their user should know why they wait.
                let cause = describe(&error);
                let seconds = time_max.as_secs();
                let _ = writeln!(io::stderr(), "kv-node: {cause}; retrying for up to {seconds} s");
            }
            let pause = RETRY.after(retries).pause();
            sleep(pause.mul_f64(0.5 + fastrand::f64() / 2.0)).await;
            retries += 1;
        }
    }

    /// Makes one attempt, which continues `download` if that has begun. Errors are worth a retry.
    async fn send(&self, request: &HttpRequest, download: &mut Download) -> Result<(Parts, Bytes), HttpError> {
        let mut request = request.clone();
        // Objects never change, and their hashes are checked. A listing may differ each time.
        let is_object = request.method() == Method::GET && request.uri().query().is_none();
        let offset = if is_object && download.head.is_some() { download.body.len() } else { 0 };
        if offset > 0 {
            let range = HeaderValue::try_from(format!("bytes={offset}-")).expect("plain text");
            request.headers_mut().insert(RANGE, range);
        }
        let stall = self.options.stall_time_max;
        let upload = Duration::from_secs(request.body().content_length() as u64 / UPLOAD_BYTES_PER_SECOND_MIN);
        let (head, body) = within(stall.saturating_add(upload), self.client.execute(request)).await?.into_parts();
        self.has_answered.store(true, Relaxed);
        if !head.status.is_success() {
            let body = within(stall, body.bytes()).await?;
            if head.status == StatusCode::RANGE_NOT_SATISFIABLE {
                download.head = None;
            } else if !is_temporary(head.status, &body) {
                return Ok((head, body));
            }
            return Err(refusal(head.status, &body));
        }
        if offset == 0 || head.status != StatusCode::PARTIAL_CONTENT {
            *download = Download { head: Some(head), body: BytesMut::new() };
        } else if !begins_at(&head, offset) {
            download.head = None;
            return Err(HttpError::new(
                HttpErrorKind::Decode,
                io::Error::other("the server returned the wrong byte range"),
            ));
        }
        let mut chunks = body.bytes_stream();
        while let Some(chunk) = within(stall, chunks.try_next()).await? {
            download.body.extend_from_slice(&chunk);
        }
        let Download { head, body } = std::mem::take(download);
        Ok((head.expect("set by this attempt or an earlier one"), body.freeze()))
    }
}

impl Refusal {
    /// The refusal that has caused an error, if one has.
    pub(super) fn within(error: &object_store::Error) -> Option<&Refusal> {
        causes(error).find_map(<dyn Error>::downcast_ref)
    }
}

/// Whether this is the answer to a deletion, of one object or of several, in a versioned bucket.
fn has_left_marker(method: &Method, head: &Parts, body: &[u8]) -> bool {
    match *method {
        Method::DELETE => head.headers.get("x-amz-delete-marker").is_some_and(|value| value == "true"),
        Method::POST => String::from_utf8_lossy(body).contains("<DeleteMarker>true<"),
        _ => false,
    }
}

fn refusal(status: StatusCode, body: &[u8]) -> HttpError {
    HttpError::new(HttpErrorKind::Unknown, Refusal { status, body: String::from_utf8_lossy(body).into_owned() })
}

async fn within<T>(time: Duration, step: impl Future<Output = Result<T, HttpError>>) -> Result<T, HttpError> {
    timeout(time, step).await.unwrap_or_else(|_| {
        let text = format!("timeout: no data from the server for {} s", time.as_secs());
        Err(HttpError::new(HttpErrorKind::Timeout, io::Error::other(text)))
    })
}

fn is_temporary(status: StatusCode, body: &[u8]) -> bool {
    match status.as_u16() {
        400 => String::from_utf8_lossy(body).contains("<Code>RequestTimeout<"),
        501 => false,
        status => matches!(status, 408 | 429 | 500..),
    }
}

fn begins_at(head: &Parts, offset: usize) -> bool {
    let range = head.headers.get(CONTENT_RANGE);
    range.is_some_and(|range| range.as_bytes().starts_with(format!("bytes {offset}-").as_bytes()))
}

/// Removes from a listing the keys that `object_store` cannot represent, such as those with `//`.
/// One of them would fail the whole listing, and none belongs to an archive.
fn without_foreign_keys(listing: Bytes) -> Bytes {
    let text = String::from_utf8_lossy(&listing);
    let text = keep_valid(&keep_valid(&text, "Contents", "Key"), "CommonPrefixes", "Prefix");
    text.into()
}

/// Keeps each `element` whose `field` is a valid path. XML escapes `<` in keys, so tags are unique.
fn keep_valid(mut rest: &str, element: &str, field: &str) -> String {
    let [open, close] = [format!("<{element}>"), format!("</{element}>")];
    let [field_open, field_close] = [format!("<{field}>"), format!("</{field}>")];
    let mut kept = String::with_capacity(rest.len());
    while let Some((before, from)) = rest.split_once(&open)
        && let Some((inner, after)) = from.split_once(&close)
    {
        let key = inner.split_once(&field_open).and_then(|(_, from)| from.split_once(&field_close));
        let is_valid = |(key, _)| quick_xml::escape::unescape(key).is_ok_and(|key| Path::parse(key).is_ok());
        kept.push_str(before);
        if key.is_none_or(is_valid) {
            kept.extend([&open, inner, &close]);
        }
        rest = after;
    }
    kept + rest
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_listing_loses_only_the_keys_that_are_no_paths() {
        let listing = |keys: &[&str]| {
            let object = |key| format!("<Contents><Key>{key}</Key><Size>1</Size></Contents>");
            let folder = |key| format!("<CommonPrefixes><Prefix>{key}/</Prefix></CommonPrefixes>");
            let items: String = keys.iter().map(object).chain(keys.iter().map(folder)).collect();
            Bytes::from(format!(
                "<List><Prefix>a//</Prefix>{items}<NextContinuationToken>t</NextContinuationToken></List>"
            ))
        };
        let all = ["a//b", "a/b", "a/../b", "a/&#x1;", "~/é&amp;&#39;", "a/\tb", "a/."];
        assert_eq!(without_foreign_keys(listing(&all)), listing(&["a/b", "~/é&amp;&#39;"]));
    }
}
