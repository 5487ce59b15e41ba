//! Facts about the running process, and its shutdown.

use std::sync::OnceLock;
use std::sync::atomic::AtomicBool;
use std::time::Instant;

use bytes::Bytes;
use kv_node_util::hex::hex;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

pub struct Process {
    /// 40 random hexadecimal digits. Tools see a restart by a new one.
    pub(crate) run_id: String,
    /// `SHUTDOWN` cancels it. Absent if the program that runs the node does not wait for that.
    pub shutdown: OnceLock<CancellationToken>,
    /// The request and the start of the function that runs on this node.
    pub(crate) function: Mutex<Option<(Vec<Bytes>, Instant)>>,
    /// Whether the last checkpoint that a client has asked for could not be written.
    pub(crate) has_save_failed: AtomicBool,
}

impl Default for Process {
    fn default() -> Process {
        let mut id = [0; 20];
        fastrand::fill(&mut id);
        Process {
            run_id: hex(&id),
            shutdown: OnceLock::new(),
            function: Mutex::new(None),
            has_save_failed: false.into(),
        }
    }
}
