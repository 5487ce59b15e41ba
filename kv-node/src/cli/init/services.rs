//! The folders for the proxy, HAProxy and Prometheus.

use std::net::Ipv6Addr;

use kv_node_util::hex::hex;
use kv_server::unstable::auth::users::hash_of;
use kv_server::unstable::options::join_address;

use super::folder::Folder;
use super::machine::{Host, Machine};
use super::node::INSTALLER;
use super::placement::{self, Placed};

const LOAD_BALANCER_PORT: u16 = 6379;
const AUTHORITY: &str = "kv-authority.pem";
/// Where the proxy serves its metrics.
const PROXY_HTTP_PORT: u16 = 9101;
/// The port of shard 1 at the proxy. It follows that of Redis.
const FIRST_SHARD_PORT: u16 = 6380;
pub(super) const PROXY_ENV: &str = "proxy.env";
/// The file with the command that creates the user of the proxy, or of Prometheus.
pub(super) const CREATE_USER: &str = "create-user.redis";

/// Its user has no permissions, because the proxy's clients log in as themselves.
pub(super) fn proxy(nodes: &[Placed], password: &str, authority: &str) -> Folder {
    let addresses: Vec<String> = nodes.iter().map(|node| node.machine.client_address()).collect();
    let variables = include_str!("templates/proxy.env")
        .replace("@ADDRESSES@", &addresses.join(","))
        .replace("@HTTP_PORT@", &PROXY_HTTP_PORT.to_string());

    let mut folder = Folder::default();
    // An unsharded cluster gets the ports too, so that it can grow without a restart of the proxy.
    folder.add_public(PROXY_ENV, with_shard_ports(&variables));
    folder.add_public(INSTALLER, include_str!("templates/install-proxy.sh"));
    folder.add_public(AUTHORITY, authority);
    folder.add_secret("proxy-password", format!("{password}\n"));
    folder.add_secret(CREATE_USER, create_user("proxy", password) + "\n");
    folder
}

/// The text of a `proxy.env`, with the option for shards.
pub(super) fn with_shard_ports(variables: &str) -> String {
    const NAME: &str = "PROXY_OPTIONS=";
    let is_options = |line: &&str| line.starts_with(NAME);
    let line = variables.lines().rfind(is_options).unwrap_or(NAME);
    let options = line[NAME.len()..].trim().trim_matches(['"', '\'']);
    if options.contains("--shard-ports") {
        return variables.to_owned();
    }

    let others: String = variables.lines().filter(|line| !is_options(line)).flat_map(|line| [line, "\n"]).collect();
    let options = format!("{options} --shard-ports={FIRST_SHARD_PORT}");
    format!(
        "{others}# Cluster clients find shard 1 at port {FIRST_SHARD_PORT}, shard 2 at the next one, and so on.\n\
         {NAME}\"{}\"\n",
        options.trim_start()
    )
}

/// The command has only the hash of the password, so that no log can show that.
fn create_user(name: &str, password: &str) -> String {
    format!("ACL SETUSER {name} reset on #{}", hex(&hash_of(password.as_bytes())))
}

pub(super) fn haproxy(nodes: &[Placed], load_balancer: Option<&Host>, authority: &str) -> Folder {
    let port = load_balancer.and_then(|host| host.port).unwrap_or(LOAD_BALANCER_PORT);
    let bind = match load_balancer {
        None => format!("127.0.0.1:{port}"),
        Some(host) if host.name.parse::<Ipv6Addr>().is_ok() => format!(":::{port} v4v6"),
        Some(_) => format!(":{port}"),
    };
    let servers: Vec<String> = nodes.iter().map(|node| haproxy_server(&node.machine)).collect();
    let config = include_str!("templates/haproxy.cfg").replace("@BIND@", &bind);

    let mut folder = Folder::default();
    folder.add_public("haproxy.cfg", config.replace("@SERVERS@", &servers.join("\n")));
    folder.add_public(AUTHORITY, authority);
    folder
}

/// A node's line at the end of haproxy.cfg.
pub(super) fn haproxy_server(machine: &Machine) -> String {
    format!("    server node{} {} port {}", machine.id, machine.client_address(), machine.http_port)
}

pub(super) fn prometheus(
    nodes: &[Placed],
    is_sharded: bool,
    proxies: &[String],
    password: &str,
    authority: &str,
) -> Folder {
    let job = |shard| {
        prometheus_job(&if is_sharded { shard_job(shard) } else { "kv".to_owned() }, &placement::of_shard(nodes, shard))
    };
    let jobs: Vec<String> = (1..=nodes.last().map_or(0, |last| last.shard)).map(job).collect();
    let proxies: Vec<String> =
        proxies.iter().map(|host| format!("\"{}\"", join_address(host, PROXY_HTTP_PORT))).collect();
    let config = include_str!("templates/prometheus.yml")
        .replace("@JOBS@\n", &jobs.join("\n"))
        .replace("@PROXIES@", &proxies.join(", "))
        .replace("@PROXY_PORT@", &PROXY_HTTP_PORT.to_string());

    let mut folder = Folder::default();
    folder.add_public("prometheus.yml", config);
    folder.add_public("kv-alerts.yml", alerts());
    folder.add_public(AUTHORITY, authority);
    folder.add_secret("kv-password", format!("{password}\n"));
    folder.add_secret(CREATE_USER, create_user("prometheus", password) + " +info\n");
    folder
}

/// The name of the job that scrapes a shard.
pub(super) fn shard_job(shard: u64) -> String {
    format!("kv/shard-{shard}")
}

pub(super) fn prometheus_job(name: &str, nodes: &[Placed]) -> String {
    let targets: Vec<String> = nodes.iter().map(|node| prometheus_target(&node.machine)).collect();
    include_str!("templates/prometheus-job.yml").replace("@NAME@", name).replace("@TARGETS@", &targets.join("\n"))
}

/// A node's line at the end of its job.
pub(super) fn prometheus_target(machine: &Machine) -> String {
    format!("          - \"{}\"", machine.address(machine.http_port))
}

/// The rules, without the comment at their top, which describes another scrape configuration.
fn alerts() -> String {
    let lines = include_str!("templates/alerts.yml").split_inclusive('\n');
    lines.skip_while(|line| line.starts_with('#')).collect()
}
