//! Defaults of the limits on what clients make a node hold. In a container they follow its memory
//! limit: the kernel would otherwise kill the node before it disconnects a client that does not
//! read.

use kv_node_util::memory::cgroup_limit_bytes;
use kv_server::options::MessageLimit;

use crate::cli::settings::units::bytes;

/// A request must be able to hold the largest value a few times.
const REQUEST_BYTES_MIN: u64 = 64 << 20;

/// Reads `--max-unread-bytes`; for clap.
pub(super) fn of_one_client(text: &str) -> Result<u64, String> {
    parse(text, 256 << 20, 16, cgroup_limit_bytes())
}

/// Reads `--max-unread-bytes-total`; for clap.
pub(super) fn of_all_clients(text: &str) -> Result<u64, String> {
    parse(text, 1 << 30, 8, cgroup_limit_bytes())
}

/// Reads `--client-output-buffer-limit`; for clap.
pub(super) fn of_subscribers(text: &str) -> Result<MessageLimit, String> {
    // An array in a file arrives with commas.
    let limit = MessageLimit::default().changed_by(&text.replace(',', " "));
    limit.map_err(|reason| format!("{reason} An example is \"pubsub 256mb 64mb 60\""))
}

/// Reads `--max-request-memory`; for clap.
pub(super) fn of_one_request(text: &str) -> Result<u64, String> {
    let bytes = parse(text, 512 << 20, 4, cgroup_limit_bytes().map(|limit| limit.max(4 * REQUEST_BYTES_MIN)))?;
    if bytes < REQUEST_BYTES_MIN { Err("expected at least 64mb".to_owned()) } else { Ok(bytes) }
}

/// `auto` is one of so many `parts` of the limit, up to `bytes_max`.
fn parse(text: &str, bytes_max: u64, parts: u64, limit_bytes: Option<u64>) -> Result<u64, String> {
    if !text.eq_ignore_ascii_case("auto") {
        return bytes(text);
    }
    Ok(limit_bytes.map_or(bytes_max, |limit| bytes_max.min(limit / parts)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_default_follows_the_limit() {
        for (text, limit, expected) in [
            ("auto", None, 1 << 30),
            ("auto", Some(2 << 30), 256 << 20),
            ("AUTO", Some(u64::MAX), 1 << 30),
            ("1gb", Some(8), 1 << 30),
        ] {
            assert_eq!(parse(text, 1 << 30, 8, limit), Ok(expected), "{text} {limit:?}");
        }
    }
}
