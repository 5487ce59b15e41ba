//! The client of a job, for the slow log and for the [audit log](crate::monitor::audit), which has
//! the administrative commands that its scripts call.
//!
//! A job may run several times before one run counts. So it keeps the lines of its last run, until
//! its node knows what has become of that.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use kv_node_resp::{Frame, FrameExt};
use parking_lot::Mutex;

use crate::clients::connections::Connection;
use crate::monitor::audit::{AuditLine, Outcome};

/// Lines, each with the outcome that it has if its run counts.
pub(crate) type PendingLines = Vec<(AuditLine, Outcome)>;

#[derive(Debug, Default)]
pub(crate) struct Origin {
    pub(crate) address: Address,
    /// The lines of the last run. Few jobs ever have any.
    lines: OnceLock<Box<Mutex<PendingLines>>>,
}

/// The address of a job's client. A copy allocates nothing.
#[derive(Clone, Debug, Default)]
pub(crate) enum Address {
    #[default]
    Unknown,
    Local(Arc<Connection>),
    Forwarded(Arc<String>),
}

impl Address {
    pub(crate) fn text(&self) -> Option<&str> {
        match self {
            Address::Unknown => None,
            Address::Local(connection) => Some(&connection.endpoints.client),
            Address::Forwarded(address) => Some(address),
        }
    }

    /// The address and the name of the client. Only its own node knows the name.
    pub(crate) fn with_name(&self) -> (String, Bytes) {
        match self {
            Address::Local(connection) => connection.address_and_name(),
            Address::Unknown | Address::Forwarded(_) => (self.text().unwrap_or_default().to_owned(), Bytes::new()),
        }
    }
}

impl Origin {
    pub(crate) fn new(address: Address) -> Origin {
        Origin { address, lines: OnceLock::new() }
    }

    /// Keeps the lines of a run, instead of those of an earlier one.
    pub(crate) fn keep(&self, lines: PendingLines) {
        self.take().into_iter().for_each(|(line, _)| line.cancel());
        if !lines.is_empty() {
            *self.lines.get_or_init(Box::default).lock() = lines;
        }
    }

    /// Writes the lines of the run that has this reply.
    pub(super) fn end(&self, reply: &Frame) {
        for (line, outcome) in self.take() {
            line.write(match reply.refusal() {
                None => outcome,
                Some(_) if reply.is_unknown() => Outcome::Unknown,
                Some(_) => Outcome::Aborted,
            });
        }
    }

    fn take(&self) -> PendingLines {
        self.lines.get().map(|lines| std::mem::take(&mut *lines.lock())).unwrap_or_default()
    }
}

/// A copy has not run yet.
impl Clone for Origin {
    fn clone(&self) -> Origin {
        Origin::new(self.address.clone())
    }
}

impl PartialEq for Origin {
    fn eq(&self, other: &Origin) -> bool {
        self.address.text() == other.address.text()
    }
}

impl Eq for Origin {}
