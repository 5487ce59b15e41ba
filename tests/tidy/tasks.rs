//! Threads and tasks: none ends unnoticed.

use crate::{is_test, root, sources, without_tests};

/// The files that start threads and tasks, and how the node learns that one has ended: a panic must
/// not go unnoticed.
const STARTED: &[(&str, &str)] = &[
    ("kv-wal/src/load.rs", "joined in the call that starts them"),
    ("kv-wal/src/pool.rs", "its queue closes, and the next segment is refused"),
    ("kv-wal/src/scrub.rs", "joined by its owner"),
    ("kv-wal/src/wal.rs", "all waiters are told that the log is closed"),
    ("kv-store/src/persist/durable/background.rs", "it poisons the store"),
    ("kv-store/src/storage/large/trees.rs", "it only frees memory"),
    ("kv-node/src/cli/serve/defrag.rs", "awaited; it only saves memory"),
    ("kv-store/src/storage/tree/hashing.rs", "joined in the call that starts it"),
    ("kv-repl/src/driver/start/boot.rs", "awaited"),
    ("kv-repl/src/driver/host.rs", "reads for a peer, and always answers"),
    ("kv-repl/src/driver/checkpoint/load.rs", "joined after the last piece"),
    ("kv-repl/src/driver/start/open.rs", "awaited"),
    ("kv-repl/src/driver/workers/log_thread.rs", "the event loops of all its nodes are told, and stop them"),
    ("kv-repl/src/driver/workers/scrub_thread.rs", "the event loops of all its nodes are told, and stop them"),
    ("kv-repl/src/driver/start/recover/mod.rs", "awaited"),
    ("kv-repl/src/driver/rescue/calls.rs", "awaited, or it only waits and tells the event loop"),
    ("kv-repl/src/driver/start/mod.rs", "the event loop: the handle is told that it has ended"),
    ("kv-repl/src/driver/start/runtime.rs", "the handle is told that the node has ended"),
    ("kv-repl/src/driver/threads.rs", "the event loop is told, and stops the node"),
    ("kv-wal/src/new_file.rs", "joined before the file is renamed"),
    ("kv-repl/src/transport/names.rs", "the caller that waits for the lookup also polls it"),
    ("kv-node/server/src/executor/log_end.rs", "awaited, or its clients learn that no answer comes"),
    ("kv-node/server/src/node/export/backups.rs", "without it, an idle backup ends with its connection"),
    ("kv-node/server/src/node/replication/preparation.rs", "it only frees memory"),
    ("kv-node/server/src/node/access/reset.rs", "awaited"),
    ("kv-node/src/cli/backup/save.rs", "awaited"),
    ("kv-node/src/cli/cluster.rs", "awaited"),
    ("kv-node/src/cli/import/notices.rs", "the next look at its keys fails"),
    ("kv-node/src/cli/import/pause.rs", "joined; or it ends the process"),
    ("kv-node/src/cli/serve/mod.rs", "without them, a new cluster has no memory limit, and a warning is missing"),
    (
        "kv-node/src/cli/serve/watched_files.rs",
        "without it, renewed certificates and passwords have no effect until a restart",
    ),
    ("kv-node/src/cli/log/lines.rs", "its queue closes, and lines are counted as lost"),
    ("kv-node/server/src/command/kv/admin.rs", "awaited"),
    ("kv-node/server/src/command/kv/backup.rs", "awaited"),
    ("kv-node/server/src/command/kv/rehash.rs", "awaited"),
    ("kv-node/server/src/command/server/saving.rs", "awaited"),
    ("kv-node/server/src/http/disk.rs", "awaited"),
    ("kv-node/server/src/node/shards/moves/transfer.rs", "awaited"),
    ("kv-node/server/src/executor/mod.rs", "the clients that wait for it panic, and the server ends"),
];

#[test]
fn every_thread_reports_its_end() {
    let starts = ["thread::Builder::new()", "thread::spawn(", "tokio::spawn(", "task::spawn_blocking("];
    for path in sources() {
        let name = path.strip_prefix(root()).expect("below the root").to_string_lossy().into_owned();
        let is_served = !is_test(&path) && !name.starts_with("benches/");
        let text = std::fs::read_to_string(&path).expect("utf-8 source");
        let lines = without_tests(&text).lines().filter(|line| !line.trim_start().starts_with("//"));
        let starts_one = lines.clone().any(|line| starts.iter().any(|start| line.contains(start)));
        if starts_one && is_served {
            let is_known = STARTED.iter().any(|(known, _)| *known == name);
            assert!(is_known, "{name} starts a thread or a task: add to STARTED how the node learns that it has ended");
        }
        let prints = ["println!(", "eprintln!(", "print!(", "eprint!("];
        let printing = lines.clone().find(|line| is_served && prints.iter().any(|print| line.contains(print)));
        assert!(printing.is_none(), "{name} panics if its output is closed: {printing:?}");
    }
}
