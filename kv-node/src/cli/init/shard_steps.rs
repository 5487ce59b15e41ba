//! The commands that add a shard to a running cluster, in their order.

use super::placement::{self, Placed};
use super::services::{prometheus_job, shard_job};
use super::steps::Steps;
use crate::cli::shell::quote;

/// The `unsharded` nodes have run without `--shard` so far. `stale_proxies` has the hosts of the
/// proxies, if their settings have only now got `--shard-ports`.
pub(super) fn after_add_shard(
    steps: &Steps<'_>,
    all: &[Placed],
    shard: u64,
    unsharded: &[Placed],
    stale_proxies: Option<&[String]>,
) -> String {
    let new = placement::of_shard(all, shard);
    let first = &all[0];
    let mut paragraphs = Vec::new();

    if !unsharded.is_empty() {
        paragraphs.push(format!(
            "Read Grow into shards in docs/sharding.md, because some clients notice it. Then make the cluster a shard:\n  {}\n",
            steps.on_node(first, "shard enable"),
        ));
    }
    paragraphs.extend(steps.copy(all));
    if !unsharded.is_empty() {
        paragraphs.push(restart(steps, unsharded));
    }
    paragraphs.push(steps.start(&new));
    if !unsharded.is_empty() {
        paragraphs.push(match stale_proxies {
            Some(hosts) => restart_proxies(steps, hosts),
            None => "Check that each proxy runs with --shard-ports. It then needs no restart.\n".to_owned(),
        });
        paragraphs.push(format!(
            "Switch your programs to cluster clients. Check that none still uses keys of several slots at once:\n  {}\n",
            steps.on_node(first, "shard status"),
        ));
    }
    let add = format!("shard add {}", quote(placement::shard_peers(&new).as_ref()));
    paragraphs.push(format!(
        "Add the shard, give it its share of the slots, and check the cluster:\n  {}\n  {}\n  {}\n",
        steps.on_node(first, &add),
        steps.on_node(first, "shard rebalance"),
        steps.on_node(first, "doctor --production"),
    ));

    let numbered: String = (1..).zip(paragraphs).map(|(number, text)| format!("{number}. {text}\n")).collect();
    let addresses: String = new.iter().map(|node| format!(",{}", node.machine.client_address())).collect();
    let rename =
        if unsharded.is_empty() { String::new() } else { format!(", and rename the job kv to {}", shard_job(1)) };
    format!(
        "Wrote shard {shard} to {}, and listed it in the files of the other nodes:\n{}\n{numbered}\
         Afterwards, append this to KV_ADDR in each proxy.env, for the next start of the proxy:\n  {addresses}\n\
         Append this job to your prometheus.yml{rename}:\n{}",
        steps.dir.display(),
        steps.table(&new, &[]),
        prometheus_job(&shard_job(shard), &new).trim_end(),
    )
}

fn restart(steps: &Steps<'_>, nodes: &[Placed]) -> String {
    let mut text = "Restart the nodes of shard 1, each when the one before it serves again:\n".to_owned();
    for node in nodes {
        if steps.uses_unit {
            text += &format!("  ssh -t {} sudo systemctl restart {}\n", node.machine.host, node.unit());
        } else {
            text += &format!("  {}\n", steps.on_node(node, "serve"));
        }
    }
    text
}

fn restart_proxies(steps: &Steps<'_>, hosts: &[String]) -> String {
    let folder = steps.path("proxy");
    let mut text = format!("Install {folder} again, and restart each proxy that runs without --shard-ports");
    text += if hosts.is_empty() { ".\n" } else { ":\n" };
    for host in hosts {
        text += &steps.install_proxy(host);
        text += &format!("  ssh -t {host} sudo systemctl restart kv-node-proxy\n");
    }
    text
}
