//! What the help shows where. Names are separated by spaces, in the order in which they are shown.

/// The commands by task. Each task completes the words "Commands to".
pub(super) const COMMANDS: &[(&str, &str)] = &[
    ("set up and run nodes", "cluster init serve proxy config doctor"),
    ("generate secrets", "keygen cert"),
    ("inspect a cluster", "status health verify usage bench"),
    ("change a cluster", "member leader shard upgrade rehash"),
    ("back up and move data", "backup restore import"),
    ("repair a cluster", "recover declare-successor skip-entry reset-admin"),
    ("confirm lost data", "start-empty accept-rollback"),
    ("set up a shell", "completions man"),
];

/// The settings of a node under their headings.
pub(super) const SETTINGS: &[(&str, &str)] = &[
    ("This node", "config id dir listen advertise unix-socket unix-socket-mode threads"),
    ("Cluster and shards", "peer-listen peers join shard shard-peers"),
    (
        "Passwords and TLS",
        "password-file protected-mode client-cert client-key client-authority tls-listen cluster-key-file \
         peer-cert peer-key peer-authority peer-transition allow-open-peer-port",
    ),
    ("Compatibility with Redis", "drop-in at-least-once-pops databases notify-keyspace-events"),
    ("Load balancers and Sentinel", "follower-mode strict-ping report-as-primary sentinel-listen sentinel-name"),
    (
        "Memory and client limits",
        "max-memory maxmemory-policy maxmemory-databases max-clients max-request-memory max-unread-bytes \
         max-unread-bytes-total client-output-buffer-limit catch-up-restart-bytes",
    ),
    (
        "Timeouts, elections and leases",
        "write-timeout-ms script-timeout-ms election-timeout-ms leader-priority lease-reads short-lease-reads",
    ),
    ("Monitoring", "http index-wait-ms log-format"),
    (
        "Archive for point-in-time recovery",
        "archive archive-interval archive-copy-interval archive-keep archive-env-file hold-empty-start",
    ),
    ("Upgrades and disaster recovery", "hold-upgrade trust-older-copy ignore-other-clusters"),
    (
        "Rarely needed (the parts of --drop-in)",
        "announce-as-redis list-all-clients disconnect-when-unavailable hide-cluster",
    ),
    (
        "Rarely needed (tuning of the disk and of integrity checks)",
        "checkpoint-log-bytes log-segment-bytes scrub-bytes-per-second audit-bytes-per-second",
    ),
];

/// The options in `-h` of the commands that have too many for a screen.
pub(super) const COMMON_OPTIONS: &[(&str, &str)] = &[
    ("cluster", "nodes shards dir port http-port proxy-port drop-in password-file"),
    ("init", "dir shards max-memory archive load-balancer add add-shard renew"),
    ("serve", "config id dir listen peer-listen peers join password-file drop-in max-memory http"),
    ("proxy", "addr listen shard-ports unix-socket http password-file tls-authority"),
    ("config print", "config id dir listen peer-listen peers"),
    ("doctor", "config id dir listen peer-listen peers addr production json"),
    ("bench", "addr config password-file clients pipeline value-size reads duration json"),
    ("backup", "addr config password-file to shard with-users"),
    ("restore", "config dir alone shard to-time with-users into prefix json"),
    ("import", "addr config from dry-run cut-over"),
];

/// The options that `-h` of the other commands leaves out.
pub(super) const RARE_OPTIONS: [&str; 4] = ["tls-authority", "tls-cert", "tls-key", "user"];
