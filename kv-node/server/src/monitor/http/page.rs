//! The page at `/`. It is one file with its style and its script, and loads nothing but
//! `/cluster.json` of the same node.

use std::sync::LazyLock;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use hyper::header::{CONTENT_SECURITY_POLICY, HeaderName, HeaderValue, REFERRER_POLICY, X_CONTENT_TYPE_OPTIONS};
use hyper::{Response, StatusCode};
use sha2::{Digest, Sha256};

const PAGE: &str = include_str!("page.html");
/// The header that the page sends with its requests.
pub(super) const MARK: HeaderName = HeaderName::from_static("x-kv-page");

/// Lets the browser run this script and use this style, and nothing else.
static POLICY: LazyLock<HeaderValue> = LazyLock::new(|| {
    let policy = format!(
        "default-src 'none'; script-src {}; style-src {}; connect-src 'self'; img-src data:; base-uri 'none'; \
         form-action 'none'; frame-ancestors 'none'",
        hash_of("<script>", "</script>"),
        hash_of("<style>", "</style>"),
    );
    HeaderValue::from_str(&policy).expect("plain characters")
});

/// The source in a policy that stands for the text between these tags.
fn hash_of(begin: &str, end: &str) -> String {
    let (_, rest) = PAGE.split_once(begin).expect("the page has the tag");
    let (text, _) = rest.split_once(end).expect("the tag is closed");
    format!("'sha256-{}'", BASE64_STANDARD.encode(Sha256::digest(text)))
}

pub(super) fn response() -> Response<String> {
    let mut response = super::response(StatusCode::OK, "text/html; charset=utf-8", PAGE.to_owned());
    let headers = response.headers_mut();
    headers.insert(CONTENT_SECURITY_POLICY, POLICY.clone());
    headers.insert(REFERRER_POLICY, HeaderValue::from_static("no-referrer"));
    headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The policy would refuse what it does not name.
    #[test]
    fn the_page_is_whole_in_itself() {
        assert_eq!((PAGE.matches("<script").count(), PAGE.matches("<style").count()), (1, 1));
        for outside in ["http://", "https://", " style=\"", " onclick=", "innerHTML", "@import", "url("] {
            let found = PAGE.replace("http://www.w3.org/2000/svg", "").contains(outside);
            assert!(!found, "{outside}");
        }
        let headers = response().headers().clone();
        let policy = headers[CONTENT_SECURITY_POLICY].to_str().unwrap();
        assert!(
            policy.starts_with("default-src 'none'; script-src 'sha256-") && !policy.contains("unsafe"),
            "{policy}"
        );
    }
}
