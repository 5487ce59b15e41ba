//! Which arguments of a request may be passwords. No log shows them.

use bytes::Bytes;

/// Whether the item at this position of a request is secret. The request may be invalid.
pub(crate) type Secrets = fn(&[Bytes], usize) -> bool;

/// What a log shows in place of a secret.
pub(crate) const REDACTED: &[u8] = b"(redacted)";

/// Whether the item at `at` is among the first `count` after this word.
pub(crate) fn follows(request: &[Bytes], at: usize, word: &str, count: usize) -> bool {
    request[at.saturating_sub(count)..at].iter().any(|earlier| earlier.eq_ignore_ascii_case(word.as_bytes()))
}
