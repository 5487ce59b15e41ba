//! The proxies that reach this node, but keep to another cluster until an operator decides.

use std::collections::BTreeMap;

use parking_lot::Mutex;

/// The short id of that cluster, by the proxy's connection.
#[derive(Default)]
pub(crate) struct StrandedProxies(Mutex<BTreeMap<u64, String>>);

/// Dropping it takes the proxy off the list.
pub(crate) struct Entry<'a> {
    proxies: &'a StrandedProxies,
    connection: u64,
}

impl StrandedProxies {
    /// A connection has at most one entry at a time.
    pub(crate) fn add(&self, connection: u64, cluster: String) -> Entry<'_> {
        self.0.lock().insert(connection, cluster);
        Entry { proxies: self, connection }
    }

    /// The cluster that most of them keep to, and the number of these proxies.
    pub(crate) fn most_awaited(&self) -> Option<(String, usize)> {
        let clusters = self.0.lock();
        let mut counts = BTreeMap::<&String, usize>::new();
        for cluster in clusters.values() {
            *counts.entry(cluster).or_default() += 1;
        }
        counts.into_iter().max_by_key(|(_, count)| *count).map(|(cluster, count)| (cluster.clone(), count))
    }
}

impl Drop for Entry<'_> {
    fn drop(&mut self) {
        self.proxies.0.lock().remove(&self.connection);
    }
}
