//! Which arguments of a request may be passwords. No log shows them.
//!
//! A command that takes a password must name the arguments that are harmless, and not those that
//! are secret. After a misspelled word or misplaced quotes, the password can be anywhere.

use bytes::Bytes;

/// Whether the item at this position of a request is secret. The request may be invalid.
pub(crate) type Secrets = fn(&[Bytes], usize) -> bool;

/// What a log shows in place of a secret.
pub(crate) const REDACTED: &[u8] = b"(redacted)";

/// The settings of Redis that are passwords. Programs try them, although all but the first are
/// refused.
pub(crate) const PASSWORD_SETTINGS: [&str; 5] =
    ["requirepass", "masterauth", "primaryauth", "tls-key-file-pass", "tls-client-key-file-pass"];

/// Whether this is one word of printable ASCII, and not several that were quoted together.
pub(crate) fn is_word(item: &[u8]) -> bool {
    item.iter().all(u8::is_ascii_graphic)
}

/// Whether the item at `at` is among the first `count` after this word.
pub(crate) fn follows(request: &[Bytes], at: usize, word: &str, count: usize) -> bool {
    request[at.saturating_sub(count)..at].iter().any(|earlier| earlier.eq_ignore_ascii_case(word.as_bytes()))
}
