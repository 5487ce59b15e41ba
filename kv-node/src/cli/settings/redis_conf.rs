//! Explains a `redis.conf`: what takes the place of each directive.
//!
//! It repeats no values, because some are passwords.

use std::collections::BTreeSet;

use self::Advice::{Absent, Needless, Setting};
use crate::cli::redis_files::conf::{Directive, RedisConf};

#[derive(Clone, Copy)]
enum Advice {
    /// A setting of `kv-node serve`, and a remark.
    Setting(&'static str, &'static str),
    /// Something else does the same.
    Other(&'static str),
    Needless(&'static str),
    Absent(&'static str),
}

/// Directives, separated by spaces. A `*` stands for any rest. The first row that matches counts.
const DIRECTIVES: &[(&str, Advice)] = &[
    ("bind port", Setting("listen", "HOST:PORT")),
    ("dir", Setting("dir", "a directory of its own")),
    ("databases", Setting("databases", "")),
    ("maxclients", Setting("max-clients", "")),
    ("maxmemory", Setting("max-memory", "later CONFIG SET maxmemory")),
    ("protected-mode", Setting("protected-mode", "")),
    ("requirepass", Setting("password-file", "a file with the password")),
    ("io-threads", Setting("threads", "")),
    ("busy-reply-threshold lua-time-limit", Setting("script-timeout-ms", "a script is aborted after it")),
    (
        "client-output-buffer-limit",
        Setting("client-output-buffer-limit", "for the class pubsub; max-unread-bytes limits replies"),
    ),
    ("maxmemory-clients", Setting("max-unread-bytes-total", "")),
    ("tls-port", Setting("listen", "with client-cert, it accepts only TLS")),
    ("tls-cert-file", Setting("client-cert", "also named server-cert")),
    ("tls-key-file", Setting("client-key", "also named server-key")),
    ("tls-ca-cert-file tls-ca-cert-dir tls-auth-clients", Setting("client-authority", "requires client certificates")),
    ("tls-replication tls-cluster tls-client-cert-file", Setting("peer-cert", "with peer-key and peer-authority")),
    ("tls-client-key-file", Setting("peer-key", "")),
    ("masterauth masteruser primaryauth primaryuser", Setting("peer-cert", "nodes authenticate with certificates")),
    ("replicaof slaveof", Setting("peers", "the nodes elect their leader")),
    ("sentinel", Setting("sentinel-listen", "with sentinel-name, the name of the master")),
    ("cluster-port", Setting("peer-listen", "")),
    ("cluster-enabled", Setting("follower-mode", "redirect, for clients of a Redis Cluster")),
    ("replica-announce-* slave-announce-* cluster-announce-*", Setting("advertise", "")),
    ("auto-aof-rewrite-*", Setting("checkpoint-log-bytes", "")),
    ("extended-redis-compatibility", Setting("announce-as-redis", "")),
    ("maxmemory-policy", Setting("maxmemory-policy", "later CONFIG SET")),
    ("notify-keyspace-events", Setting("notify-keyspace-events", "later CONFIG SET")),
    (
        "slowlog-log-slower-than slowlog-max-len latency-monitor-threshold",
        Advice::Other("CONFIG SET, on each node after each start"),
    ),
    ("user aclfile", Advice::Other("kv-node import --users with this file, once for the cluster")),
    ("rename-command", Advice::Other("kv-node import --users with this file, which denies the command")),
    ("loglevel", Advice::Other("the environment variable KV_LOG")),
    ("include", Needless("the included directives are converted with the others")),
    (
        "replica-serve-stale-data slave-serve-stale-data",
        Advice::Other("READONLY, on the connections that accept stale reads"),
    ),
    (
        "save appendonly append* aof* no-appendfsync-on-rewrite dbfilename rdb* stop-writes-on-bgsave-error",
        Needless("every write is on disk before it is acknowledged"),
    ),
    ("min-replicas-* min-slaves-*", Needless("every write waits for a quorum")),
    (
        "repl-* replica-* slave-* cluster-* propagation-error-behavior",
        Needless("Raft replicates the data and handles failover"),
    ),
    (
        "daemonize pidfile supervised logfile syslog-* always-show-logo set-proc-title proc-title-template crash-* \
         oom-score-* shutdown-* server-cpulist server_cpulist bio* bgsave*",
        Needless("a node runs in the foreground and logs to standard error; a service manager does the rest"),
    ),
    (
        "hash-max-* list-max-* list-compress-depth set-max-* zset-max-* stream-node-max-* hll-sparse-max-bytes",
        Needless("the encodings have fixed limits"),
    ),
    (
        "lazyfree-* active* jemalloc-* disable-thp hz dynamic-hz io-threads-do-reads tcp-backlog max-new-* \
         maxmemory-samples maxmemory-eviction-tenacity lfu-* latency-tracking* ignore-warnings",
        Needless("it tunes the internals of Redis"),
    ),
    ("sanitize-dump-payload", Needless("payloads are always checked")),
    ("enable-*", Needless("what it guards does not exist")),
    ("tcp-keepalive", Absent("silent clients are probed after 300 seconds")),
    ("timeout", Advice::Other("CONFIG SET, once for the cluster")),
    ("unixsocket", Setting("unix-socket", "")),
    ("unixsocketperm", Setting("unix-socket-mode", "")),
    ("unixsocketgroup", Absent("the socket belongs to the group of the node")),
    ("loadmodule", Absent("modules are not supported")),
    (
        "proto-max-bulk-len client-query-buffer-limit acllog-max-len tracking-table-max-keys",
        Absent("the limit is fixed"),
    ),
    ("tls-key-file-pass tls-client-key-file-pass", Absent("key files must not be encrypted")),
    ("tls-*", Absent("the protocols, ciphers and sessions of TLS are not configurable")),
    ("acl-pubsub-default", Absent("new users have no channels; imported users keep theirs")),
    ("locale-collate", Absent("strings are compared as bytes")),
    ("bind-source-addr socket-mark-id hide-user-data-from-log", Absent("it is not configurable")),
];

/// A line for each directive, at its first place.
pub(in crate::cli) fn explain(conf: &RedisConf) -> impl Iterator<Item = String> {
    let mut names = BTreeSet::new();
    let firsts = conf.directives.iter().filter(move |directive| names.insert(directive.name.clone()));
    firsts.map(|Directive { place, name, .. }| {
        let is_off = ["no", "0", ""].iter().any(|off| conf.is(name, off));
        let advice = match advice(name) {
            Some(Setting("client-authority", _)) if !conf.requires_client_certificates() => {
                Some(Needless("leave client-authority unset, because it would require a certificate of every client"))
            }
            Some(Setting("protected-mode" | "listen", _)) if name != "tls-port" => advice(name),
            Some(Setting("password-file", _)) if conf.value(name).is_some() => advice(name),
            Some(Setting(..) | Absent(_)) if is_off && name != "tcp-keepalive" => Some(Needless("it is turned off")),
            advice => advice,
        };
        format!("{place}: {name}: {}", describe(advice))
    })
}

/// What takes the place of a directive, whatever its value.
pub(super) fn equivalent(name: &str) -> String {
    describe(advice(name))
}

fn advice(name: &str) -> Option<Advice> {
    let matches = |pattern: &str| pattern.strip_suffix('*').map_or(pattern == name, |start| name.starts_with(start));
    DIRECTIVES.iter().find(|(patterns, _)| patterns.split(' ').any(matches)).map(|(_, advice)| *advice)
}

fn describe(advice: Option<Advice>) -> String {
    match advice {
        Some(Setting(setting, "")) => format!("use the setting {setting}"),
        Some(Setting(setting, remark)) => format!("use the setting {setting} ({remark})"),
        Some(Advice::Other(other)) => format!("use {other}"),
        Some(Needless(reason)) => format!("not needed: {reason}"),
        Some(Absent(reason)) => format!("no equivalent: {reason}"),
        None => "no equivalent: not a directive of Redis 7.4".to_owned(),
    }
}
