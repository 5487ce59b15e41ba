//! Makes several clusters the shards of one.

use super::{Cluster, eventually, value_of};

/// The arguments that make the nodes of `shards[shard]` a shard. Its number is one higher.
pub fn shard_arguments(shards: &[Cluster], shard: usize) -> [String; 2] {
    let mut peers = Vec::new();
    for (number, cluster) in (1..).zip(shards) {
        for node in &cluster.nodes {
            peers.push(format!("{number}={}", value_of(&node.arguments, "--peer-listen")));
        }
    }
    [format!("--shard={}", shard + 1), format!("--shard-peers={}", peers.join(","))]
}

/// Starts shards of one node each, and waits until they serve.
pub fn run_shards(shards: &mut [Cluster]) {
    for shard in 0..shards.len() {
        let [number, peers] = shard_arguments(shards, shard);
        shards[shard].run_with(1, &[&number, &peers]);
    }
    await_all_slots(shards);
}

/// Waits until each node knows an available owner of every slot.
pub fn await_all_slots(shards: &[Cluster]) {
    for cluster in shards {
        for node in &cluster.nodes {
            eventually("all slots", || {
                match redis::cmd("CLUSTER").arg("INFO").query::<String>(&mut cluster.client(node.id)) {
                    Ok(info) if info.contains("cluster_slots_ok:16384") => Ok(()),
                    other => Err(format!("{other:?}")),
                }
            });
        }
    }
}

/// What a shard has stored about its slots and their moves, once that is current.
pub fn ownership(shard: &Cluster) -> serde_json::Value {
    eventually("a current status", || {
        let reply = redis::cmd("KV.SHARD").arg("STATUS").query::<String>(&mut shard.client(1));
        let reply = reply.map_err(|error| error.to_string())?;
        let status: serde_json::Value = serde_json::from_str(&reply).expect("JSON");
        if status["is_current"] == true { Ok(status["ownership"].clone()) } else { Err(reply) }
    })
}
