//! Defaults of the limits on what clients make a node hold. In a container they follow its memory
//! limit: the kernel would otherwise kill the node before it disconnects a client that does not
//! read. What replication keeps follows that limit too.

use kv_node_util::memory::{available_bytes, cgroup_limit_bytes, part_of_memory};
use kv_repl::ReplicaConfig;
use kv_repl::unstable::ReplicaConfigExt;
use kv_server::CLIENTS_COUNT_MAX;
use kv_server::unstable::node::memory;
use kv_server::unstable::options::MessageLimit;

use crate::cli::settings::units::bytes;

/// A request must be able to hold the largest value a few times.
const REQUEST_BYTES_MIN: u64 = 64 << 20;
/// By default, a node has this much memory for each client. A client that waits takes up to 16 KiB
/// with its socket, so all together take an eighth.
const NODE_BYTES_PER_CLIENT: u64 = 128 << 10;

/// Reads `--max-clients`; for clap.
pub(super) fn clients_count(text: &str) -> Result<u32, String> {
    parse_clients_count(text, available_bytes())
}

fn parse_clients_count(text: &str, memory_bytes: Option<u64>) -> Result<u32, String> {
    if !text.eq_ignore_ascii_case("auto") {
        return text.parse().ok().filter(|count| *count > 0).ok_or_else(|| "expected auto, or at least 1".to_owned());
    }
    let fitting_count = memory_bytes.map_or(u64::MAX, |bytes| bytes / NODE_BYTES_PER_CLIENT);
    Ok(fitting_count.min(CLIENTS_COUNT_MAX as u64) as u32)
}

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

/// Fits what replication keeps to the memory of the node. It has its full sizes from 2 GiB on.
pub(super) fn fit_replication(config: &mut ReplicaConfig) {
    config.watch_bytes_max = part_of_memory(128, config.watch_bytes_max);
    let notes_bytes_max = config.notes_bytes_max_mut();
    *notes_bytes_max = part_of_memory(32, *notes_bytes_max);
    config.set_memory_check(memory::is_short);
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
    fn the_default_number_of_clients_fits_the_memory() {
        for (text, mib, expected) in [
            ("auto", Some(512), 4096),
            ("auto", Some(2048), 10_000),
            ("auto", None, 10_000),
            ("20000", Some(512), 20_000),
        ] {
            assert_eq!(parse_clients_count(text, mib.map(|mib: u64| mib << 20)), Ok(expected), "{text} {mib:?}");
        }
    }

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
