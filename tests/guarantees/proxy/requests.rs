//! Requests and replies as text.

use crate::cluster::resp::{Connection, several};

/// Sends requests that are separated by semicolons, and does not wait for their replies.
pub(super) fn send(connection: &mut Connection, requests: &str) {
    connection.send(&several(requests));
}

/// The next reply as text.
pub(super) fn receive(connection: &mut Connection) -> String {
    format!("{:?}", connection.receive())
}

/// The reply as text.
pub(super) fn ask(connection: &mut Connection, request: &str) -> String {
    format!("{:?}", connection.ask(request))
}
