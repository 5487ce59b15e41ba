//! The configuration file of a node that takes the place of a Redis.

use kv_server::unstable::options::MessageLimit;
use kv_server::unstable::pubsub::notifications::Classes;
use kv_store::memory::EvictionPolicy;

use super::redis_access::{Access, Password};
use crate::cli::redis_files::conf::RedisConf;
use crate::cli::redis_files::directives::bytes;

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
pub(in crate::cli) fn of(conf: &RedisConf, access: &Access) -> String {
    let number = |name| conf.value(name)?.parse::<u64>().ok().filter(|number| *number > 0);
    let size = |name| bytes(conf.value(name)?).filter(|bytes| *bytes > 0).map(|bytes| bytes.to_string());
    let path = |name| access.tls_port.and(conf.path(name)).map(|path| quoted(&path.to_string_lossy()));
    let policy = conf.value("maxmemory-policy").and_then(|name| EvictionPolicy::of_name(name.as_bytes()));
    let classes = conf.value("notify-keyspace-events").and_then(|text| Classes::parse(text.as_bytes()));
    let timeout_ms = number("busy-reply-threshold").or(number("lua-time-limit"));
    let is_cluster = conf.is("cluster-enabled", "yes");
    let password = access.password.map(|password| match password {
        Password::Requirepass => "the value of requirepass",
        Password::New => "a new password that no client knows",
    });

    let settings = [
        ("listen", access.listen.map(|address| quoted(&address.to_string()))),
        ("unix-socket", access.socket.as_ref().map(|path| quoted(&path.to_string_lossy()))),
        ("unix-socket-mode", access.socket_mode.map(|mode| quoted(&format!("{mode:03o}")))),
        ("password-file", password.map(|password| format!("\"/etc/kv/password\" # put {password} there"))),
        ("protected-mode", conf.is("protected-mode", "no").then(|| quoted("no"))),
        ("client-cert", path("tls-cert-file")),
        ("client-key", path("tls-key-file")),
        ("client-authority", access.authority.as_deref().map(quoted)),
        ("databases", number("databases").map(|count| count.to_string())),
        ("max-clients", number("maxclients").map(|count| count.to_string())),
        ("max-memory", size("maxmemory")),
        ("maxmemory-policy", policy.map(|policy| quoted(policy.name()))),
        ("client-output-buffer-limit", limit_of_subscribers(conf).as_deref().map(quoted)),
        ("max-unread-bytes-total", size("maxmemory-clients")),
        (
            "notify-keyspace-events",
            classes.map(|all| all.text()).filter(|text| !text.is_empty()).as_deref().map(quoted),
        ),
        ("script-timeout-ms", timeout_ms.filter(|ms| *ms > SCRIPT_TIMEOUT_MS).map(|ms| ms.to_string())),
        ("follower-mode", is_cluster.then(|| quoted("redirect"))),
        ("hide-cluster", is_cluster.then(|| "false".to_owned())),
    ];
    let settings = settings.into_iter().filter_map(|(name, value)| Some(format!("{name} = {}\n", value?)));
    let warnings = access.warnings.iter().map(|warning| format!("# Warning: {warning}.\n"));
    [START.to_owned()].into_iter().chain(settings).chain(warnings).collect()
}

/// The last limit of the class `pubsub`. A directive may name several classes.
fn limit_of_subscribers(conf: &RedisConf) -> Option<String> {
    let values = conf.all("client-output-buffer-limit").flat_map(|directive| &directive.values);
    let words: Vec<&str> = values.flat_map(|value| value.split_whitespace()).collect();
    let limit = words.windows(4).rfind(|words| words[0].eq_ignore_ascii_case("pubsub"))?.join(" ");
    MessageLimit::default().changed_by(&limit).is_ok().then_some(limit)
}

/// A string of JSON is one of TOML too.
fn quoted(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}
