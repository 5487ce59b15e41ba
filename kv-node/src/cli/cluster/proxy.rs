//! `--proxy-port`: a `kv-node proxy` in front of the local cluster.

use std::ffi::OsString;
use std::path::Path;

use super::children::Launch;
use super::{ClusterError, NodePlan};
use crate::cli::remote::access::Access;
use crate::cli::{print_line, settings};

/// These variables may describe another cluster. The proxy gets only what the options say.
const ACCESS_VARIABLES: [&str; 4] = ["KV_USER", "KV_TLS_AUTHORITY", "KV_TLS_CERT", "KV_TLS_KEY"];

/// How the proxy is started.
pub(super) struct ProxyPlan {
    pub(super) port: u16,
    pub(super) clients: String,
    /// The address for the clients of each shard.
    pub(super) shards: Vec<String>,
    pub(super) launch: Launch,
}

impl ProxyPlan {
    /// `dir` is the directory of the whole cluster.
    pub(super) fn new(
        port: u16,
        shards_count: Option<u16>,
        dir: &Path,
        nodes: &[NodePlan],
        access: &Access,
    ) -> Result<ProxyPlan, ClusterError> {
        let last_port = port.checked_add(shards_count.unwrap_or(0)).ok_or(ClusterError::ProxyPortTooHigh)?;
        let shard_ports = (port..=last_port).skip(1);

        let addresses: Vec<&str> = nodes.iter().map(|node| node.clients.as_str()).collect();
        // Clients with default settings connect to localhost, which may be an IPv6 address.
        let listen = format!("localhost:{port}");
        let words = ["proxy", "--listen", &listen, "--addr", &addresses.join(",")].map(OsString::from);
        let for_shards = shard_ports.clone().next().map(|first| format!("--shard-ports={first}").into());

        let mut hidden_variables = settings::variables_of_one_node();
        hidden_variables.extend(ACCESS_VARIABLES.map(str::to_owned));
        let launch = Launch {
            name: "the proxy".to_owned(),
            log: dir.join("proxy.log"),
            program: nodes[0].program.clone(),
            arguments: words.into_iter().chain(for_shards).chain(access.options()).collect(),
            hidden_variables,
        };
        let address = |port| format!("127.0.0.1:{port}");
        Ok(ProxyPlan { port, clients: address(port), shards: shard_ports.map(address).collect(), launch })
    }

    pub(super) fn print(&self, pid: u32) {
        print_line(format_args!("proxy: pid {pid}, clients {}, without TLS", self.clients));
        print_line(format_args!("  {}", self.launch.command_line()));
    }
}
