//! Lists the proxies that are connected to the nodes.

use std::collections::BTreeSet;

use kv_server::unstable::status::setup::SeenProxy;

use super::survey::Node;
use crate::cli::doctor::Finding;

const CHECK: &str = "proxies";

/// Its findings are at most warnings, because any client can pose as a proxy.
pub(super) fn check(nodes: &[Node]) -> Vec<Finding> {
    // A node that is starting may not know the proxy's user yet.
    let informed = nodes.iter().filter(|node| node.has_current_state());
    let lists: Vec<&Vec<SeenProxy>> = informed.filter_map(|node| node.setup.as_ref()?.proxies.as_ref()).collect();
    if lists.is_empty() {
        return Vec::new();
    }

    let hosts = |is_meant: fn(&SeenProxy) -> bool| {
        let proxies = lists.iter().copied().flatten().filter(|proxy| is_meant(proxy));
        let hosts: BTreeSet<&str> = proxies.map(|proxy| &proxy.host[..]).collect();
        Some(Vec::from_iter(hosts).join(", ")).filter(|hosts| !hosts.is_empty())
    };
    let Some(all) = hosts(|_| true) else { return vec![Finding::ok(CHECK, "no proxy is connected")] };

    let mut findings = vec![Finding::ok(CHECK, format!("proxies are connected from {all}"))];
    if let Some(hosts) = hosts(|proxy| proxy.is_refused) {
        let found = format!("the cluster serves no clients of a proxy on {hosts}");
        findings.push(Finding::warning(CHECK, found, "its log has the reason. On shards, it needs --shard-ports"));
    }
    if let Some(hosts) = hosts(|proxy| !proxy.is_refused && !proxy.learns_members) {
        let found = format!("a proxy on {hosts} has no valid login, so it learns only the leader's address");
        findings.push(Finding::warning(
            CHECK,
            found,
            "create its user, and give it --password-file: see docs/proxy.md",
        ));
    }
    findings
}
