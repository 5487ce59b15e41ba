//! The reply by which a node sends a client to another one.

use kv_server::unstable::options::{join_address, split_address};
use kv_store::unstable::SLOTS_COUNT;

/// The slot and the address in a `MOVED` error; `None` for any other error.
pub(crate) fn moved_to(error: &str) -> Option<(u16, String)> {
    let (slot, address) = error.strip_prefix("MOVED ")?.split_once(' ')?;
    let slot = slot.parse().ok().filter(|slot| *slot < SLOTS_COUNT)?;
    // An IPv6 address has no brackets there.
    let (host, port) = split_address(address);
    Some((slot, join_address(host, port)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_valid_redirection_has_an_address() {
        assert_eq!(moved_to("MOVED 7 ::1:7001"), Some((7, "[::1]:7001".to_owned())));
        assert_eq!(["MOVED 16384 a:1", "MOVED 7", "ERR 7 a:1"].map(moved_to), [None, None, None]);
    }
}
