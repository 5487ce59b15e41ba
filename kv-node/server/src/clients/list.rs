//! The lines of `CLIENT LIST`, of this node and of the others.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use tokio::time::timeout;

use crate::clients::connections::{Connection, Connections, is_subscriber};
use crate::command::spec::Catalog;
use crate::node::calls;
use crate::replication::backend::Backend;

const LIST_TIME_MAX: Duration = Duration::from_secs(1);

/// The lines of all connections of this node.
pub(crate) fn own_lines(catalog: &Catalog, connections: &Connections) -> String {
    connections.all().iter().map(|one| connection_line(catalog, one)).collect()
}

/// The lines of the connections of all other nodes that answer in time.
pub(crate) async fn lines_of_other_nodes(backend: &dyn Backend) -> String {
    let ask = |peer| timeout(LIST_TIME_MAX, backend.call_node(peer, Bytes::from_static(&[calls::CLIENT_LIST])));
    let answers = join_all(backend.status().peers.iter().map(|peer| ask(peer.id))).await;
    answers.iter().flatten().flatten().map(|lines| String::from_utf8_lossy(lines)).collect()
}

/// A connection in the form of Redis 7.4. Clients refuse fields that they do not know.
pub(crate) fn connection_line(catalog: &Catalog, connection: &Connection) -> String {
    let endpoints = &connection.endpoints;
    let activity = &connection.activity;
    let names = connection.names().clone();
    let text = |bytes: &Bytes| String::from_utf8_lossy(bytes).into_owned();
    let command =
        catalog.by_number().get(usize::from(activity.command.load(Relaxed))).map_or("NULL", |command| command.name);
    let unread_bytes = activity.unread_bytes.load(Relaxed);
    let [sub, psub, ssub] = activity.subscriptions.each_ref().map(|count| count.load(Relaxed));
    let redirect = activity.redirect.load(Relaxed);
    format!(
        "id={} addr={} laddr={} fd={} name={} age={} idle={} flags={} db={} sub={sub} psub={psub} ssub={ssub} multi={} \
         watch={} qbuf=0 qbuf-free=0 argv-mem=0 multi-mem=0 rbs=0 rbp=0 obl=0 oll={} omem={unread_bytes} \
         tot-mem={unread_bytes} events=r cmd={command} user={} redir={redirect} resp={} lib-name={} lib-ver={}\n",
        connection.id,
        endpoints.client,
        endpoints.local,
        endpoints.descriptor,
        names.name.as_ref().map(text).unwrap_or_default(),
        connection.age().as_secs(),
        connection.idle().as_secs(),
        flags(connection),
        activity.database.load(Relaxed),
        activity.queued.load(Relaxed),
        activity.watched.load(Relaxed),
        usize::from(unread_bytes > 0),
        text(&names.user),
        activity.protocol.load(Relaxed),
        text(&names.library),
        text(&names.library_version),
    )
}

pub(crate) fn flags(connection: &Connection) -> String {
    let activity = &connection.activity;
    let flags = [
        ('P', is_subscriber(connection)),
        ('x', activity.queued.load(Relaxed) >= 0),
        ('b', connection.is_blocked()),
        ('t', activity.redirect.load(Relaxed) >= 0),
        ('r', activity.is_read_only.load(Relaxed)),
        ('e', activity.is_never_evicted.load(Relaxed)),
        ('T', activity.touches_nothing.load(Relaxed)),
    ];
    let set: String = flags.iter().filter(|(_, is_set)| *is_set).map(|(flag, _)| flag).collect();
    if set.is_empty() { "N".to_owned() } else { set }
}
