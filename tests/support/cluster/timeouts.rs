//! The timeouts of the nodes under test.

use std::process::Command;
use std::time::Duration;

/// The election timeout of [`Timeouts::Long`]. A failover takes up to twice as long.
pub const LONG_ELECTION_TIMEOUT: Duration = Duration::from_secs(3);
/// Its timeout of writes, reads and scripts. It is below [`super::PATIENCE`], so that a test sees
/// the node's error instead of its own.
const LONG_REQUEST_TIMEOUT: Duration = Duration::from_secs(50);

/// The argument for a node that a test expects to give up a request.
pub const SHORT_WRITE_TIMEOUT: &str = "--write-timeout-ms=4s";

/// The timeouts of a node, unless its arguments name others.
#[derive(Clone, Copy, Default)]
pub enum Timeouts {
    /// A stall of the machine only delays a test: it changes no leader, and fails no request.
    #[default]
    Long,
    /// The product's defaults, with which a stall of 200 ms can change the leader.
    Product,
}

impl Timeouts {
    /// Sets them as variables, which a release ignores if it does not know them.
    pub fn apply(self, command: &mut Command, nodes_count: usize) {
        let Timeouts::Long = self else { return };
        let mut set = |name, time: Duration| _ = command.env(name, time.as_millis().to_string());
        set("KV_WRITE_TIMEOUT_MS", LONG_REQUEST_TIMEOUT);
        set("KV_SCRIPT_TIMEOUT_MS", LONG_REQUEST_TIMEOUT);
        // A single node stays the leader anyway, and would wait for this time at each start.
        if nodes_count > 1 {
            set("KV_ELECTION_TIMEOUT_MS", LONG_ELECTION_TIMEOUT);
        }
    }
}
