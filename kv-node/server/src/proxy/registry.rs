//! The proxies that follow this node's status, so that the operator hears of them.

use std::collections::{BTreeMap, BTreeSet};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

/// A proxy, as a node sees it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SeenProxy {
    /// The address from which it has connected, without the port.
    pub host: String,
    /// Whether its login was accepted, or it needs none.
    pub learns_members: bool,
    /// Whether the node would refuse its clients.
    pub is_refused: bool,
    /// The short id of another cluster, to which it keeps until an operator decides.
    pub keeps_to: Option<String>,
}

/// By the id of the connection.
#[derive(Default)]
pub(crate) struct Proxies(Mutex<BTreeMap<u64, SeenProxy>>);

/// The place of one connection in the list, until this is dropped.
pub(crate) struct ProxyEntry<'a> {
    proxies: &'a Proxies,
    connection_id: u64,
}

impl Proxies {
    pub(crate) fn entry(&self, connection_id: u64) -> ProxyEntry<'_> {
        ProxyEntry { proxies: self, connection_id }
    }

    /// Equal ones count once, because a proxy may reach a node at several addresses.
    pub(crate) fn list(&self) -> Vec<SeenProxy> {
        self.0.lock().values().cloned().collect::<BTreeSet<_>>().into_iter().collect()
    }

    /// The other cluster that most proxies keep to, and the number of these proxies. Anyone can
    /// pose as a proxy, so one with a login outweighs all without.
    pub(crate) fn most_awaited(&self) -> Option<(String, usize)> {
        let proxies = self.0.lock();
        let mut counts = BTreeMap::<&String, (usize, usize)>::new();
        for proxy in proxies.values() {
            let Some(cluster) = &proxy.keeps_to else { continue };
            let (logged_in, all) = counts.entry(cluster).or_default();
            *logged_in += usize::from(proxy.learns_members);
            *all += 1;
        }
        counts.into_iter().max_by_key(|(_, counts)| *counts).map(|(cluster, (_, all))| (cluster.clone(), all))
    }
}

impl ProxyEntry<'_> {
    pub(crate) fn set(&self, proxy: SeenProxy) {
        self.proxies.0.lock().insert(self.connection_id, proxy);
    }
}

impl Drop for ProxyEntry<'_> {
    fn drop(&mut self) {
        self.proxies.0.lock().remove(&self.connection_id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_proxy_with_a_login_outweighs_those_without() {
        let proxies = Proxies::default();
        let _entries =
            [(1, "real", true), (2, "posed", false), (3, "posed", false)].map(|(id, cluster, learns_members)| {
                let entry = proxies.entry(id);
                entry.set(SeenProxy {
                    host: String::new(),
                    learns_members,
                    is_refused: false,
                    keeps_to: Some(cluster.into()),
                });
                entry
            });
        assert_eq!(proxies.most_awaited(), Some(("real".to_owned(), 1)));
    }
}
