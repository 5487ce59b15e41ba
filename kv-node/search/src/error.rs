//! Why a request fails.

use thiserror::Error;

/// So much of a client's text is shown in an error.
const SHOWN_BYTES_MAX: usize = 256;

/// Why a request fails. The text is the reply, with its code.
#[derive(Debug, PartialEq, Eq, Error)]
pub enum SearchError {
    /// The request is invalid.
    #[error("ERR {0}")]
    Mistake(String),
    /// The request is valid, but exceeds a limit of this server.
    #[error("{0}")]
    Limit(&'static str),
}

pub(crate) type Result<T = ()> = std::result::Result<T, SearchError>;

pub(crate) fn mistake(text: impl Into<String>) -> SearchError {
    SearchError::Mistake(text.into())
}

/// The beginning of a client's text, for an error.
pub(crate) fn shown(text: &[u8]) -> String {
    String::from_utf8_lossy(&text[..text.len().min(SHOWN_BYTES_MAX)]).into_owned()
}

/// The error for something that Redis has, or that nobody has.
pub(crate) fn unsupported(kind: &str, name: &[u8]) -> SearchError {
    mistake(format!("the {kind} '{}' is not supported", shown(name)))
}
