//! Threads and tasks: where they start, and how a panic in each is noticed.

use std::collections::BTreeSet;

use crate::plain::{code_of, product_files};
use crate::{root, without_tests};

/// What follows a panic of a thread or task, and the files that start one for which that holds. The
/// panic hook reports each panic too. A file may stand in several rows.
const STARTED: &[(&str, &[&str])] = &[
    ("the proxy exits", &["kv-node/proxy/src/discovery/mod.rs", "kv-node/src/cli/proxy.rs"]),
    ("a relay: its client is closed without a resume, and a debug build exits", &["kv-node/src/cli/proxy.rs"]),
    ("one request for a probe or the metrics of a proxy fails", &["kv-node/proxy/src/http.rs"]),
    (
        "the caller waits for it, and gets an error",
        &[
            "kv-wal/src/new_file.rs",
            "kv-repl/src/driver/handle/backup.rs",
            "kv-repl/src/driver/rescue/calls.rs",
            "kv-repl/src/driver/start/in_use.rs",
            "kv-repl/src/driver/start/recover/mod.rs",
            "kv-repl/src/driver/start/runtime.rs",
            "kv-repl/src/groups/mod.rs",
            "kv-node/archive/src/copy.rs",
            "kv-node/archive/src/hashes.rs",
            "kv-node/archive/src/lib.rs",
            "kv-node/archive/src/place/directory.rs",
            "kv-node/archive/src/quiet.rs",
            "kv-node/archive/src/shutdown.rs",
            "kv-node/archive/src/upkeep.rs",
            "kv-node/archive/src/writer.rs",
            "kv-node/server/src/users/tls/handshakes.rs",
            "kv-node/server/src/command/kv/backup.rs",
            "kv-node/server/src/command/server/saving.rs",
            "kv-node/server/src/users/reset.rs",
            "kv-node/src/cli/usage/mod.rs",
            "kv-node/server/src/export/pieces.rs",
            "kv-node/server/src/shards/moves/transfer.rs",
            "kv-node/server/src/shards/search.rs",
            "kv-node/server/src/session/replica.rs",
            "kv-node/util/src/blocking.rs",
            "kv-node/src/cli/backup/save.rs",
            "kv-node/src/cli/serve/earlier_history.rs",
            "kv-node/src/cli/verify.rs",
        ],
    ),
    (
        "the caller waits for it, and panics too",
        &[
            "kv-wal/src/load.rs",
            "kv-wal/src/pool.rs",
            "kv-store/src/storage/tree/hashing.rs",
            "kv-repl/src/blocking/topics.rs",
            "kv-repl/src/driver/checkpoint/load.rs",
            "kv-repl/src/driver/handle/calls.rs",
            "kv-repl/src/transport/names.rs",
            "kv-node/server/src/shards/bus.rs",
            "kv-node/src/cli/bench/mod.rs",
            "kv-node/src/cli/cluster/children.rs",
            "kv-node/src/cli/restore/keys.rs",
        ],
    ),
    (
        "the event loop is told, and stops the node",
        &[
            "kv-repl/src/driver/auditor.rs",
            "kv-repl/src/driver/checkpoint/writer.rs",
            "kv-repl/src/driver/event_loop/calls.rs",
            "kv-repl/src/driver/peers/connection.rs",
            "kv-repl/src/driver/peers/setup.rs",
            "kv-repl/src/driver/peers/tasks.rs",
            "kv-repl/src/driver/start/bootstrap.rs",
            "kv-repl/src/driver/start/mod.rs",
            "kv-repl/src/driver/threads.rs",
            "kv-repl/src/driver/workers/hasher.rs",
            "kv-repl/src/driver/workers/log_thread.rs",
            "kv-repl/src/driver/workers/log_writer.rs",
            "kv-repl/src/driver/workers/scrub.rs",
            "kv-repl/src/driver/workers/scrub_thread.rs",
        ],
    ),
    ("the event loop itself: the handle is told that the node has stopped", &["kv-repl/src/driver/start/mod.rs"]),
    (
        "the listener panics too, and the server ends",
        &["kv-node/server/src/node/mod.rs", "kv-node/server/src/server.rs"],
    ),
    (
        "the sessions that wait for jobs panic, and the server ends",
        &["kv-node/server/src/jobs/executor/log_end.rs", "kv-node/server/src/jobs/executor/mod.rs"],
    ),
    ("the node exits", &["kv-node/src/cli/serve/servers.rs", "kv-node/src/cli/serve/shard.rs"]),
    ("`Server::shutdown` panics", &["kv-node/server/src/embedded.rs"]),
    ("the requests that wait get `Closed`, and `Wal::close` panics", &["kv-wal/src/wal.rs"]),
    ("an error is logged, and the log is no longer scrubbed", &["kv-wal/src/scrub.rs"]),
    ("the store is poisoned, or its checkpoint has failed", &["kv-store/src/persist/durable/background.rs"]),
    ("an error is logged, and searches read all documents", &["kv-node/server/src/command/search/indexes.rs"]),
    ("the lease ends, and its holders are told", &["kv-repl/src/concurrency/lease.rs"]),
    ("the read for a peer is answered as failed", &["kv-repl/src/driver/host.rs"]),
    ("the status shows a problem of the archive", &["kv-node/archive/src/lib.rs"]),
    (
        "its connection closes, and the other end dials again",
        &["kv-repl/src/transport/mux/mod.rs", "kv-node/server/src/monitor/http/mod.rs"],
    ),
    (
        "one measurement or poll has no result",
        &[
            "kv-repl/src/driver/start/disk.rs",
            "kv-node/server/src/monitor/http/disk.rs",
            "kv-node/server/src/memory/leader_room.rs",
            "kv-node/src/cli/cluster.rs",
        ],
    ),
    ("the simulation fails", &["kv-repl/src/driver/start/simulated/wires.rs", "kv-node/server/src/simulated.rs"]),
    ("writes keep the room of the last measurement", &["kv-node/server/src/memory/shortage.rs"]),
    ("log lines are counted as lost", &["kv-node/src/cli/log/lines.rs"]),
    ("the pause lapses, and the cutover notices the writes that follow", &["kv-node/src/cli/import/pause.rs"]),
    (
        "nothing else: it only frees memory or files, or waits for a timer or for threads that end",
        &[
            "kv-store/src/storage/large/garbage.rs",
            "kv-repl/src/driver/rescue/calls.rs",
            "kv-repl/src/driver/start/bootstrap.rs",
            "kv-repl/src/driver/start/given_up.rs",
            "kv-repl/src/driver/start/mod.rs",
            "kv-repl/src/groups/mod.rs",
            "kv-node/server/src/export/backups.rs",
            "kv-node/server/src/replication/preparation.rs",
            "kv-store/src/defrag.rs",
        ],
    ),
    (
        "nothing else: the node serves on, without its HTTP port, reloads or the like",
        &["kv-node/src/cli/serve/mod.rs", "kv-node/src/cli/serve/signals.rs", "kv-node/src/cli/serve/watched_files.rs"],
    ),
    ("the next look at its keys fails", &["kv-node/src/cli/import/notices.rs"]),
];

/// Whether code calls a function named `spawn` or `spawn_...`, or fills a `JoinSet` from an
/// iterator.
fn starts_one(text: &str) -> bool {
    let code = code_of(text);
    let words: Vec<&str> =
        code.split(|c: char| !c.is_alphanumeric() && c != '_').filter(|word| !word.is_empty()).collect();
    let spawns = words.windows(2).any(|pair| pair[0] != "fn" && (pair[1] == "spawn" || pair[1].starts_with("spawn_")));
    let collects = ["collect", "extend", "from_iter"].iter().any(|word| words.contains(word));
    spawns || collects && words.contains(&"JoinSet")
}

/// The name of each file of the product, with its text.
fn product() -> impl Iterator<Item = (String, String)> {
    product_files().into_iter().map(|path| {
        let name = path.strip_prefix(root()).expect("below the root").to_string_lossy().into_owned();
        (name, without_tests(&std::fs::read_to_string(&path).expect("utf-8 source")).to_owned())
    })
}

#[test]
fn the_list_has_the_files_that_start_threads_and_tasks_and_no_others() {
    let listed: BTreeSet<String> = STARTED.iter().flat_map(|(_, files)| *files).map(|name| name.to_string()).collect();
    let starting: BTreeSet<String> = product().filter(|(_, text)| starts_one(text)).map(|(name, _)| name).collect();
    let missing: Vec<_> = starting.difference(&listed).collect();
    assert!(missing.is_empty(), "add to STARTED how a panic of their threads and tasks is noticed: {missing:#?}");
    let needless: Vec<_> = listed.difference(&starting).collect();
    assert!(needless.is_empty(), "remove from STARTED the files that start nothing: {needless:#?}");
}

#[test]
fn every_way_to_start_one_is_found() {
    for code in [
        "thread::Builder::new().spawn(work)",
        "thread::scope(|scope| scope.spawn(work))",
        "builder.spawn_scoped(scope, work)",
        "let done = spawn_blocking(work).await",
        "futures.map(tokio::spawn)",
        "JoinSet::from_iter([work])",
        "let set: JoinSet<()> = futures.collect()",
    ] {
        assert!(starts_one(code), "{code}");
    }
    for code in ["// tokio::spawn(work)", "warn!(\"cannot spawn\")", "fn spawn(&self) {}", "set: JoinSet<()>"] {
        assert!(!starts_one(code), "{code}");
    }
}

/// The macros panic if the output is closed.
#[test]
fn nothing_prints_with_a_macro() {
    for (name, text) in product() {
        let code = code_of(&text);
        assert!(!code.contains("print!(") && !code.contains("println!("), "{name} panics if its output is closed");
    }
}
