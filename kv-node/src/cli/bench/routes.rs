//! Which node gets a request: on a sharded cluster, a node of the shard that has its key.

use std::sync::Arc;
use std::time::Duration;

use kv_node_resp::Frame;
use kv_server::unstable::options::join_address;
use kv_store::unstable::{SLOTS_COUNT, slot_of};
use parking_lot::RwLock;
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::connection::{Connection, Failure};
use crate::cli::remote::access::Access;
use crate::cli::remote::redirect::moved_to;

/// The shortest time between two requests for the map.
const REFRESH_PAUSE: Duration = Duration::from_millis(500);

pub(super) type Address = Arc<str>;
/// The nodes of a shard, with its leader first. It is never empty.
type Nodes = Arc<[Address]>;

/// The map of a sharded cluster.
pub(super) struct Routes {
    /// The addresses of `--addr`.
    seeds: Vec<Address>,
    access: Access,
    /// By slot. A slot without a known owner has the seeds, which then say what is wrong.
    owners: RwLock<Vec<Nodes>>,
    /// Locked during a refresh.
    refreshed: Mutex<Instant>,
}

impl Routes {
    /// Returns `None` if the first node takes keys of all slots. `prefix` is that of the keys of
    /// the benchmark.
    pub(super) async fn discover(seeds: &[String], access: &Access, prefix: &str) -> Result<Option<Routes>, Failure> {
        let mut connection = Connection::open(&seeds[0], access).await?;
        // An unsharded cluster can answer `CLUSTER` too, and its followers must get their share of
        // the load. Only this reply tells the two apart.
        let keys = ["{a}", "{b}"].map(|tag| format!("{prefix}{tag}"));
        match connection.call(&[b"DEL", keys[0].as_bytes(), keys[1].as_bytes()]).await {
            Err(Failure::Refused { code, .. }) if code == "CROSSSLOT" || code == "MOVED" => {}
            _ => return Ok(None),
        }
        let seeds: Vec<Address> = seeds.iter().map(|seed| seed.as_str().into()).collect();
        let unknown = Nodes::from(seeds.clone());
        let owners = RwLock::new(vec![unknown; SLOTS_COUNT.into()]);
        let routes = Routes { seeds, access: access.clone(), owners, refreshed: Mutex::new(Instant::now()) };
        routes.learn_from(&mut connection).await?;
        Ok(Some(routes))
    }

    /// A node of the shard that has this key. Number 0 is its leader, and numbers wrap around.
    pub(super) fn node(&self, key: &str, number: usize) -> Address {
        let owners = self.owners.read();
        let nodes = &owners[usize::from(slot_of(key.as_bytes()))];
        nodes[number % nodes.len()].clone()
    }

    /// Notes the new owner if the failure is a redirection. Returns whether it is one.
    pub(super) fn follow(&self, failure: &Failure) -> bool {
        let Failure::Refused { text, .. } = failure else { return false };
        let Some((slot, address)) = moved_to(text) else { return false };
        self.owners.write()[usize::from(slot)] = Nodes::from([Address::from(address)]);
        true
    }

    /// Asks for the map again, unless another client has just done so.
    pub(super) async fn refresh(&self) {
        let Ok(mut refreshed) = self.refreshed.try_lock() else { return };
        if refreshed.elapsed() < REFRESH_PAUSE {
            return;
        }
        // Any node may be down or out of date, including all seeds. So each refresh asks another.
        let nodes = self.owners.read()[fastrand::usize(..usize::from(SLOTS_COUNT))].clone();
        let candidates = [&nodes[..], &self.seeds[..]].map(|all| &all[fastrand::usize(..all.len())]);
        for address in candidates {
            let Ok(mut connection) = Connection::open(address, &self.access).await else { continue };
            if self.learn_from(&mut connection).await.is_ok() {
                break;
            }
        }
        *refreshed = Instant::now();
    }

    async fn learn_from(&self, connection: &mut Connection) -> Result<(), Failure> {
        connection.add(&[b"CLUSTER", b"SLOTS"]);
        connection.send().await?;
        let Frame::Array(ranges) = connection.frame().await? else { return Ok(()) };
        let mut owners = self.owners.write();
        for (first, last, nodes) in ranges.iter().filter_map(parse_range) {
            if let Some(range) = owners.get_mut(first..=last) {
                range.fill(nodes);
            }
        }
        Ok(())
    }
}

/// The first slot, the last slot and the nodes in an item of `CLUSTER SLOTS`.
fn parse_range(range: &Frame) -> Option<(usize, usize, Nodes)> {
    let Frame::Array(range) = range else { return None };
    let [Frame::Integer(first), Frame::Integer(last), nodes @ ..] = &range[..] else { return None };
    let nodes: Nodes = nodes.iter().filter_map(parse_node).collect();
    if nodes.is_empty() {
        return None;
    }
    Some((usize::try_from(*first).ok()?, usize::try_from(*last).ok()?, nodes))
}

fn parse_node(node: &Frame) -> Option<Address> {
    let Frame::Array(node) = node else { return None };
    let [Frame::Bulk(host), Frame::Integer(port), ..] = &node[..] else { return None };
    let host = str::from_utf8(host).ok().filter(|host| !host.is_empty())?;
    Some(join_address(host, port).into())
}
