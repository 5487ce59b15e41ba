//! The configuration file of a node that takes the place of a Redis.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use kv_server::node::pubsub::notifications::Classes;
use kv_store::EvictionPolicy;

use super::redis_conf::RedisConf;

const START: &str = r#"# Made from a redis.conf, for a cluster of one node. For three, give each its own id, listen and peer-listen,
# and list all of them in peers.
id = 1
dir = "/var/lib/kv"
peer-listen = "127.0.0.1:7101"
peers = ["1=127.0.0.1:7101"]
drop-in = true
"#;
/// Redis only logs a script that runs longer than its limit. A node aborts it, so a lower limit
/// than this one is not taken over.
const SCRIPT_TIMEOUT_MS: u64 = 5000;

/// It has no password, and no value that a node would refuse.
pub(in crate::cli) fn of(conf: &RedisConf) -> String {
    let number = |name| conf.value(name)?.parse::<u64>().ok().filter(|number| *number > 0);
    let size = |name| bytes(conf.value(name)?).filter(|bytes| *bytes > 0).map(|bytes| bytes.to_string());
    let path = |name| conf.tls_port().and(conf.value(name)).filter(|path| !path.is_empty()).map(quoted);
    let port = conf.tls_port().or(conf.value("port").and_then(|port| port.parse().ok())).filter(|port| *port > 0);
    let policy = conf.value("maxmemory-policy").and_then(|name| EvictionPolicy::of_name(name.as_bytes()));
    let classes = conf.value("notify-keyspace-events").and_then(|text| Classes::parse(text.as_bytes()));
    let timeout_ms = number("busy-reply-threshold").or(number("lua-time-limit"));
    let is_cluster = conf.is("cluster-enabled", "yes");
    let has_password = conf.value("requirepass").is_some_and(|password| !password.is_empty());
    let settings = [
        ("listen", Some(quoted(&SocketAddr::new(host(conf), port.unwrap_or(6379)).to_string()))),
        ("password-file", has_password.then(|| "\"/etc/kv/password\" # put the value of requirepass there".to_owned())),
        ("protected-mode", conf.is("protected-mode", "no").then(|| quoted("no"))),
        ("client-cert", path("tls-cert-file")),
        ("client-key", path("tls-key-file")),
        ("client-authority", path("tls-ca-cert-file").filter(|_| conf.requires_client_certificates())),
        ("databases", number("databases").map(|count| count.to_string())),
        ("max-clients", number("maxclients").map(|count| count.to_string())),
        ("max-memory", size("maxmemory")),
        ("maxmemory-policy", policy.map(|policy| quoted(policy.name()))),
        ("max-unread-bytes-total", size("maxmemory-clients")),
        (
            "notify-keyspace-events",
            classes.map(|all| all.text()).filter(|text| !text.is_empty()).as_deref().map(quoted),
        ),
        ("script-timeout-ms", timeout_ms.filter(|ms| *ms > SCRIPT_TIMEOUT_MS).map(|ms| ms.to_string())),
        ("follower-mode", is_cluster.then(|| quoted("redirect"))),
        ("hide-cluster", is_cluster.then(|| "false".to_owned())),
    ];
    settings.into_iter().fold(START.to_owned(), |text, (name, value)| match value {
        Some(value) => format!("{text}{name} = {value}\n"),
        None => text,
    })
}

/// The first address of `bind`. Without one, Redis listens on all.
fn host(conf: &RedisConf) -> IpAddr {
    match conf.value("bind").map(|address| address.trim_start_matches('-')) {
        None | Some("*") => Ipv4Addr::UNSPECIFIED.into(),
        Some("::*") => Ipv6Addr::UNSPECIFIED.into(),
        Some(address) => address.parse().unwrap_or(Ipv4Addr::LOCALHOST.into()),
    }
}

/// A size as Redis reads it: `k` is 1000, and `kb` is 1024.
fn bytes(text: &str) -> Option<u64> {
    let (digits, unit) = text.split_at(text.find(|one: char| !one.is_ascii_digit()).unwrap_or(text.len()));
    let units = [
        ("", 1),
        ("b", 1),
        ("k", 1000),
        ("kb", 1 << 10),
        ("m", 1_000_000),
        ("mb", 1 << 20),
        ("g", 1_000_000_000),
        ("gb", 1 << 30),
    ];
    digits.parse::<u64>().ok()?.checked_mul(units.iter().find(|(name, _)| name.eq_ignore_ascii_case(unit))?.1)
}

/// A string of JSON is one of TOML too.
fn quoted(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}
