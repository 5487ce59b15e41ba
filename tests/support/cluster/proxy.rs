//! A real `kv-node proxy` in front of a cluster.

use std::fs;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;

use super::resp::Connection;
use super::{Cluster, Process, SetupFiles, eventually, free_port, free_shard_ports, http, kv_node, loopback, say};

/// With the launcher's long election timeout, a few failed elections outlast the default pause.
const LONG_PAUSE: &str = "--max-pause=120s";

/// It ends when it is dropped.
pub struct Proxy {
    pub address: SocketAddr,
    pub process: Process,
    pub http_port: u16,
    log: PathBuf,
    /// The password with which its clients log in.
    password: Option<String>,
}

impl Proxy {
    /// Starts a proxy that is told the addresses of all nodes that the cluster has now. For a
    /// cluster from `init`, it gets the variables of `proxy.env` instead, and a long `--max-pause`
    /// unless `more` has one.
    pub fn start(cluster: &Cluster, more: &[&str]) -> Proxy {
        if cluster.init.is_some() {
            return Proxy::start_without(cluster, &[], more);
        }

        let addresses: Vec<String> = cluster.nodes.iter().map(|node| cluster.address(node.id)).collect();
        Proxy::start_program(kv_node(), &addresses, cluster.dir.path(), more)
    }

    /// Starts the proxy of a cluster from `init`, but omits these variables of `proxy.env`.
    pub fn start_without(cluster: &Cluster, omitted: &[&str], more: &[&str]) -> Proxy {
        // A test that starts the proxy before the nodes creates the user itself.
        if cluster.nodes.iter().any(|node| node.process.is_some()) {
            cluster.create_proxy_user();
        }

        // `init` sets the ports of the shards too, but its numbers may not be free.
        let shard_ports = format!("--shard-ports={}", free_shard_ports());
        let mut more = more.to_vec();
        for default in [LONG_PAUSE, &shard_ports] {
            let (name, _) = default.split_once('=').expect("it has a value");
            if !more.iter().any(|argument| argument.starts_with(name)) {
                more.push(default);
            }
        }
        Proxy::start_from_init(kv_node(), cluster.files(), omitted, cluster.dir.path(), &more)
    }

    /// Starts a proxy with the variables of `proxy.env`, except the `omitted` ones. Its log is a
    /// new file in `dir`.
    pub fn start_from_init(program: &Path, files: &SetupFiles, omitted: &[&str], dir: &Path, more: &[&str]) -> Proxy {
        let mut command = Command::new(program);
        command.arg("proxy").args(more);
        command.envs(files.proxy_variables().into_iter().filter(|(name, _)| !omitted.contains(&name.as_str())));
        Proxy::launch(command, dir, Some(files.password.clone()))
    }

    /// Starts a proxy for these client addresses. Its log is a new file in `dir`.
    pub fn start_program(program: &Path, addresses: &[String], dir: &Path, more: &[&str]) -> Proxy {
        let mut command = Command::new(program);
        command.args(["proxy", "--addr", &addresses.join(",")]).args(more);
        Proxy::launch(command, dir, None)
    }

    fn launch(mut command: Command, dir: &Path, password: Option<String>) -> Proxy {
        let address = loopback(free_port());
        let http_port = free_port();
        let log = dir.join(format!("proxy{}.log", address.port()));

        command.args(["--listen", &address.to_string(), "--http", &loopback(http_port).to_string()]);
        Proxy { address, process: Process::start_logged(&mut command, &log), http_port, log, password }
    }

    /// Waits until the proxy listens, and logs in if the cluster is from `init`.
    pub(crate) fn connect(&self) -> Connection {
        self.try_connect().expect("the login through the proxy succeeds")
    }

    /// Like [`Proxy::connect`], for a login that may fail. The error has the reply.
    pub(crate) fn try_connect(&self) -> io::Result<Connection> {
        let mut connection = self.connect_without_login();
        if let Some(password) = &self.password {
            connection.log_in(password)?;
        }
        Ok(connection)
    }

    /// Waits until the proxy listens, and sends nothing.
    pub(crate) fn connect_without_login(&self) -> Connection {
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
        } else {
            // A release build only closes the client of that relay, which a test may tolerate.
            let log = self.log();
            assert!(!log.contains("panicked at"), "the proxy has panicked:\n{log}");
        }
    }
}
