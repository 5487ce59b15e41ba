//! An application that keeps reading through its proxy while an operator follows the runbooks.

use super::network::{Network, commands_under, host};

/// Their machine. No runbook stops more than its node.
pub(super) const MACHINE: usize = 3;
const REPLIES: &str = "/run/home/10.0.0.3/user/replies";

/// Starts the proxy by the steps that `kv-node init` has printed, and a client that asks whether
/// `key` exists. The client connects again only if its connection is closed.
pub(super) fn start(network: &Network, printed: &str, key: &str) {
    for title in ["Connect", "With kv-node installed on each machine with an application"] {
        network.run(&commands_under(printed, title));
    }
    let read = format!(
        "export REDISCLI_AUTH=$(cat /run/home/workstation/kv-setup/clients/password)
        while sleep 0.1; do redis-cli -c -r -1 -i 0.1 exists '{key}' || true; done"
    );
    network.on(MACHINE, &format!("touch {REPLIES}; ({read}) </dev/null >>{REPLIES} 2>&1 &"));
}

/// Waits until `/readyz` of the proxy says this.
pub(super) fn await_readiness(network: &Network, expected: &str) {
    let curl = format!("ssh {} \"curl --silent --noproxy '*' http://127.0.0.1:9101/readyz\"", host(MACHINE));
    network.await_text(&format!("echo \"<$({curl})>\""), expected);
}

/// Waits until the client gets this reply anew, and a new client would be served too.
pub(super) fn expect_served(network: &Network, reply: &str) {
    await_readiness(network, "<ok>");
    let count = network.run(&format!("wc -l <{REPLIES}"));
    let later = format!("tail -n +$(({} + 1)) {REPLIES} | sed 's/.*/<&>/'", count.trim());
    network.await_text(&later, &format!("<{reply}>"));
}
