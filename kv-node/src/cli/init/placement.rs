//! Which machine runs which node, and in which file.

use std::collections::BTreeMap;
use std::path::Path;

use super::machine::{Host, Machine};
use super::node::CONFIG;
use crate::cli::serve::service_manager::{shard_of_config, unit_of_config};
use crate::cli::settings::CONFIG_DIR;

/// Each shard of a new cluster has so many nodes, if there are enough machines.
const SHARD_SIZE: usize = 3;

/// A node, and where its files are.
#[derive(Clone, Debug)]
pub(super) struct Placed {
    pub(super) machine: Machine,
    /// An unsharded cluster counts as shard 1.
    pub(super) shard: u64,
    /// The name of its machine's folder.
    pub(super) folder: String,
    /// The name of its configuration in that folder.
    pub(super) config: String,
    pub(super) data_dir: String,
    /// Whether it leads its shard whenever it can.
    pub(super) is_preferred: bool,
}

impl Placed {
    /// The only node of a machine, in an unsharded cluster.
    pub(super) fn alone(machine: Machine, folder: String, data_dir: &str) -> Placed {
        Placed {
            machine,
            shard: 1,
            folder,
            config: CONFIG.to_owned(),
            data_dir: data_dir.to_owned(),
            is_preferred: false,
        }
    }

    /// A node that can share its machine with those of other shards. Their data directories are all
    /// in `data_parent`.
    pub(super) fn of_shard(machine: Machine, shard: u64, folder: String, data_parent: &str) -> Placed {
        let config = format!("shard-{shard}.toml");
        Placed { machine, shard, folder, config, data_dir: format!("{data_parent}/shard-{shard}"), is_preferred: false }
    }

    /// The systemd unit that reads its configuration.
    pub(super) fn unit(&self) -> String {
        unit_of_config(&self.config)
    }

    /// Its entry in `shard-peers`.
    pub(super) fn as_shard_peer(&self) -> String {
        format!("{}={}", self.shard, self.machine.address(self.machine.peer_port))
    }

    /// Checks that this node has its ports and its data directory to itself.
    pub(super) fn check_beside(&self, others: &[Placed]) -> Result<(), String> {
        self.machine.check_beside(&machines(others))?;

        let is_in_folder = self.data_dir.starts_with(CONFIG_DIR);
        let is_neighbor = |other: &&Placed| {
            other.folder == self.folder || !is_in_folder && self.machine.is_shared(std::slice::from_ref(&other.machine))
        };
        for other in others.iter().filter(is_neighbor) {
            let host = &self.machine.host;
            if self.data_dir == other.data_dir {
                return Err(format!("{host} already has a node, with the same data directory"));
            }
            if Path::new(&self.data_dir).starts_with(&other.data_dir) {
                return Err(format!(
                    "{} is the data directory of a node on {host}: set another --data-dir",
                    other.data_dir
                ));
            }
        }
        Ok(())
    }
}

/// Whether a file in a machine's folder is the configuration of a node.
pub(super) fn is_config(name: &str) -> bool {
    name == CONFIG || shard_of_config(name).is_some()
}

pub(super) fn machines(nodes: &[Placed]) -> Vec<Machine> {
    nodes.iter().map(|node| node.machine.clone()).collect()
}

pub(super) fn of_shard(nodes: &[Placed], shard: u64) -> Vec<Placed> {
    nodes.iter().filter(|node| node.shard == shard).cloned().collect()
}

/// The value of `shard-peers` for these nodes.
pub(super) fn shard_peers(nodes: &[Placed]) -> String {
    nodes.iter().map(Placed::as_shard_peer).collect::<Vec<_>>().join(",")
}

/// The nodes in each folder.
pub(super) fn by_folder(nodes: &[Placed]) -> Vec<Vec<&Placed>> {
    let mut folders = BTreeMap::<&str, Vec<&Placed>>::new();
    for node in nodes {
        folders.entry(&node.folder).or_default().push(node);
    }
    let mut folders: Vec<_> = folders.into_values().collect();
    folders.sort_by_key(|nodes| nodes[0].machine.id);
    folders
}

/// Deals the nodes of all shards out to these machines in turn. A machine's nodes get its port and
/// the next ones.
pub(super) fn spread(hosts: &[Machine], shards_count: u64, data_parent: &str) -> Result<Vec<Placed>, String> {
    let shard_size = hosts.len().min(SHARD_SIZE);
    let nodes_count = shard_size * shards_count as usize;
    if hosts.len() > nodes_count {
        let given = hosts.len();
        return Err(format!(
            "{shards_count} shards have {nodes_count} nodes, but {given} hosts were given: raise --shards"
        ));
    }

    let mut nodes: Vec<Placed> = Vec::new();
    for number in 0..nodes_count {
        let first = &hosts[number % hosts.len()];
        let port = first.client_port.saturating_add((number / hosts.len()) as u16);
        let machine = Machine::new(number as u64 + 1, &Host { name: first.host.clone(), port: None }, port)?;
        let node = Placed::of_shard(machine, (number / shard_size) as u64 + 1, first.folder_name(hosts), data_parent);
        node.check_beside(&nodes)?;
        nodes.push(node);
    }
    for shard in 1..=shards_count {
        prefer_leader(&mut nodes, shard);
    }
    Ok(nodes)
}

/// A leader does most of its shard's work. So if the shard shares machines with others, it gets a
/// preferred leader on the machine with the fewest.
pub(super) fn prefer_leader(nodes: &mut [Placed], shard: u64) {
    let neighbors = |node: &Placed| nodes.iter().filter(|other| other.folder == node.folder).collect::<Vec<_>>();
    let members: Vec<usize> = (0..nodes.len()).filter(|at| nodes[*at].shard == shard).collect();
    if members.iter().all(|at| neighbors(&nodes[*at]).len() == 1) {
        return;
    }

    let leaders_count = |at: &usize| neighbors(&nodes[*at]).iter().filter(|other| other.is_preferred).count();
    if let Some(best) = members.into_iter().min_by_key(leaders_count) {
        nodes[best].is_preferred = true;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::init::machine::CLIENT_PORT;
    use crate::cli::init::node::in_folder;

    /// Each node as host and last digit of its port, with `*` for a preferred leader.
    fn layout(hosts: &str, shards_count: u64) -> Result<String, String> {
        let machine = |(id, host)| Machine::new(id, &Host::parse(host).unwrap(), CLIENT_PORT).unwrap();
        let machines: Vec<Machine> = (1..).zip(hosts.split(' ')).map(machine).collect();
        let nodes = spread(&machines, shards_count, &in_folder("shards"))?;
        let show = |node: &Placed| {
            format!(
                "{}{}{}",
                node.machine.host,
                node.machine.client_port % 10,
                if node.is_preferred { "*" } else { "" }
            )
        };
        let shards = nodes.chunk_by(|one, next| one.shard == next.shard);
        Ok(shards.map(|shard| shard.iter().map(show).collect::<Vec<_>>().join(" ")).collect::<Vec<_>>().join(" | "))
    }

    #[test]
    fn nodes_and_leaders_are_spread_evenly() {
        for (hosts, shards_count, expected) in [
            ("a b c", 4, "a1* b1 c1 | a2 b2* c2 | a3 b3 c3* | a4* b4 c4"),
            ("a b c d e f", 2, "a1 b1 c1 | d1 e1 f1"),
            ("a b c d", 4, "a1* b1 c1 | d1* a2 b2 | c2* d2 a3 | b3* c3 d3"),
            ("a", 2, "a1* | a2*"),
        ] {
            assert_eq!(layout(hosts, shards_count).as_deref(), Ok(expected));
        }
    }

    #[test]
    fn an_unused_host_and_a_shared_port_are_refused() {
        assert!(layout("a b c d", 1).is_err_and(|error| error.contains("raise --shards")));
        assert!(layout("a a:7002 a:7003", 2).is_err_and(|error| error.contains("both listen on a:7002")));
    }
}
