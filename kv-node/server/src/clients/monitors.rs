//! The connections that have sent `MONITOR`, and the lines that they get.
//!
//! A node that lags may not know yet that a monitor's user was removed. So each line waits behind a
//! gate, which opens when the node has fetched the users after the line was made.

use std::fmt::Write as _;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::SystemTime;

use futures::FutureExt;
use futures::future::BoxFuture;
use kv_node_resp::Frame;
use kv_store::{Index, Space};
use parking_lot::Mutex;

use super::connections::Connections;
use crate::clients::connections::Connection;
use crate::clients::mailbox::{Gate, Letter};
use crate::command::spec::{Flags, Request};

/// A line shows this much of a request, so that one large value does not fill a mailbox.
const SHOWN_BYTES_MAX: usize = 1 << 20;

/// Returns when the node knows the users that are in force, or cannot find out.
pub(crate) type FetchUsers = Box<dyn Fn() -> BoxFuture<'static, ()> + Send + Sync>;

pub(crate) struct Monitors {
    connections: Arc<Connections>,
    fetch_users: FetchUsers,
    /// The gate that no monitor has begun to open. All lines share it until then.
    next_gate: Arc<Mutex<Option<Gate>>>,
    monitoring: Mutex<Vec<Arc<Connection>>>,
    /// Spares each request the lock while there are no monitors.
    has_any: AtomicBool,
}

/// A connection gets lines until this is dropped.
pub(crate) struct Monitor {
    monitors: Arc<Monitors>,
    connection: u64,
}

impl Monitors {
    pub(crate) fn new(connections: Arc<Connections>, fetch_users: FetchUsers) -> Monitors {
        let (next_gate, monitoring, has_any) = Default::default();
        Monitors { connections, fetch_users, next_gate, monitoring, has_any }
    }

    pub(crate) fn has_any(&self) -> bool {
        self.has_any.load(Relaxed)
    }

    /// Shows a request that comes from this address, or from `lua`. As in Redis, commands for
    /// operators are left out.
    #[cold]
    pub(crate) fn show(&self, database: Space, origin: &str, request: Request<'_>) {
        if request.has_flag(Flags::ADMIN) {
            return;
        }
        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
        let mut line = format!("{}.{:06} [{database} {origin}]", now.as_secs(), now.subsec_micros());
        write_words(&mut line, request).expect("a string takes all that is written to it");
        let letter = Letter::at(Letter::UNLOGGED, Frame::Simple(line.into()));
        let gate = self.gate();
        for connection in self.monitoring.lock().iter() {
            self.connections.post_behind(Some(gate.clone()), connection, &letter);
        }
    }

    fn gate(&self) -> Gate {
        let new = || {
            let next_gate = Arc::downgrade(&self.next_gate);
            let fetching = (self.fetch_users)();
            let opening = async move {
                if let Some(next_gate) = next_gate.upgrade() {
                    next_gate.lock().take();
                }
                fetching.await;
                Index::ZERO
            };
            opening.boxed().shared()
        };
        self.next_gate.lock().get_or_insert_with(new).clone()
    }

    fn change(&self, change: impl FnOnce(&mut Vec<Arc<Connection>>)) {
        let mut monitoring = self.monitoring.lock();
        change(&mut monitoring);
        self.has_any.store(!monitoring.is_empty(), Relaxed);
    }
}

impl Monitor {
    pub(crate) fn begin(monitors: &Arc<Monitors>, connection: &Arc<Connection>) -> Monitor {
        monitors.change(|all| all.push(Arc::clone(connection)));
        Monitor { monitors: Arc::clone(monitors), connection: connection.id }
    }
}

impl Drop for Monitor {
    fn drop(&mut self) {
        self.monitors.change(|all| all.retain(|one| one.id != self.connection));
    }
}

fn write_words(line: &mut String, request: Request<'_>) -> std::fmt::Result {
    for (at, word) in request.redacted().enumerate() {
        let Some(room) = SHOWN_BYTES_MAX.checked_sub(line.len()) else {
            return write!(line, " \"... ({} more arguments)\"", request.args.len() - at);
        };
        line.push_str(" \"");
        for byte in word.iter().take(room) {
            match byte {
                b'\'' => line.push('\''),
                0x07 => line.push_str("\\a"),
                0x08 => line.push_str("\\b"),
                _ => line.extend(byte.escape_ascii().map(char::from)),
            }
        }
        if word.len() > room {
            write!(line, "... ({} more bytes)", word.len() - room)?;
        }
        line.push('"');
    }
    Ok(())
}
