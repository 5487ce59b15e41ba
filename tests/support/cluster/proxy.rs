//! A real `kv-node proxy` in front of a cluster.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;

use super::resp::Connection;
use super::{Cluster, Process, eventually, free_port, http, kv_node, loopback, say};

/// It ends when it is dropped.
pub struct Proxy {
    pub address: SocketAddr,
    pub process: Process,
    http_port: u16,
    log: PathBuf,
}

impl Proxy {
    /// Starts a proxy that is told the addresses of all nodes that the cluster has now.
    pub fn start(cluster: &Cluster, more: &[&str]) -> Proxy {
        let addresses: Vec<String> = cluster.nodes.iter().map(|node| cluster.address(node.id)).collect();
        Proxy::start_program(kv_node(), &addresses, cluster.dir.path(), more)
    }

    /// Starts a proxy for these client addresses. Its log is a new file in `dir`.
    pub fn start_program(program: &Path, addresses: &[String], dir: &Path, more: &[&str]) -> Proxy {
        let address = loopback(free_port());
        let http_port = free_port();
        let log = dir.join(format!("proxy{}.log", address.port()));

        let mut command = Command::new(program);
        command.args(["proxy", "--addr", &addresses.join(","), "--listen", &address.to_string()]);
        command.args(["--http", &loopback(http_port).to_string()]).args(more);
        Proxy { address, process: Process::start_logged(&mut command, &log), http_port, log }
    }

    pub(crate) fn connect(&self) -> Connection {
        eventually("a connection to the proxy", || Connection::open(&self.address.to_string()))
    }

    /// Status and body of an answer of its HTTP port.
    pub fn get(&self, path: &str) -> (u16, String) {
        http::get(self.http_port, path)
    }

    /// Waits until `/readyz` has this status.
    pub fn await_readiness(&self, wanted: u16) {
        eventually(&format!("/readyz of the proxy answers {wanted}"), || match self.get("/readyz") {
            (status, _) if status == wanted => Ok(()),
            (status, body) => Err(format!("{status} {body}")),
        });
    }

    /// The value of a metric. `name` includes its labels, but not the prefix `kv_proxy_`.
    pub fn metric(&self, name: &str) -> u64 {
        let page = self.get("/metrics").1;
        let value = page.lines().find_map(|line| line.strip_prefix(&format!("kv_proxy_{name} "))?.parse().ok());
        value.unwrap_or_else(|| panic!("{name} is not in\n{page}"))
    }

    /// How many connections it has closed for this cause.
    pub fn closed_count(&self, cause: &str) -> u64 {
        self.metric(&format!("clients_closed_total{{cause=\"{cause}\"}}"))
    }

    pub fn log(&self) -> String {
        fs::read_to_string(&self.log).unwrap_or_default()
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        if std::thread::panicking() {
            say(&format!("--- the log of the proxy at {}\n{}", self.address, self.log()));
        }
    }
}
