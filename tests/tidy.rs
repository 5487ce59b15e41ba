//! Checks of the source tree that no compiler makes.

use std::path::{Path, PathBuf};

/// The most lines of a source file. Split a longer one by topic.
const FILE_LINES_MAX: usize = 600;
/// The most lines of a function outside of tests.
const FUNCTION_LINES_MAX: usize = 80;
/// The most columns of a comment.
const COMMENT_COLUMNS_MAX: usize = 100;

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

fn rust_files(directory: &Path, found: &mut Vec<PathBuf>) {
    for entry in std::fs::read_dir(directory).expect("readable directory") {
        let path = entry.expect("readable entry").path();
        if path.is_dir() {
            // Skips the files of builds.
            if path.file_name().is_some_and(|name| name != "target") {
                rust_files(&path, found);
            }
        } else if path.extension().is_some_and(|e| e == "rs") {
            found.push(path);
        }
    }
}

fn sources() -> Vec<PathBuf> {
    let mut found = Vec::new();
    for part in ["kv-wal", "kv-store", "kv-repl", "kv-node", "benches", "tests"] {
        rust_files(&root().join(part), &mut found);
    }
    assert!(found.len() > 10, "the walk found too few files");
    found
}

#[test]
fn no_file_is_too_long() {
    for path in sources() {
        let lines = std::fs::read_to_string(&path).expect("utf-8 source").lines().count();
        assert!(lines <= FILE_LINES_MAX, "{}: {lines} lines, limit {FILE_LINES_MAX}", path.display());
    }
}

/// Code, tables and drawings within comments may be wider.
#[test]
fn no_comment_is_too_wide() {
    let mut wide = Vec::new();
    for path in sources() {
        let text = std::fs::read_to_string(&path).expect("utf-8 source");
        let mut is_code = false;
        for (number, line) in text.lines().enumerate() {
            let Some(comment) = line.trim_start().strip_prefix("//") else {
                // An example can begin in a file of its own.
                is_code = line.contains("include_str!");
                continue;
            };
            let comment = comment.trim_start_matches(['/', '!']).trim_start();
            is_code ^= comment.starts_with("```");
            let is_prose = !is_code && !comment.starts_with('|') && !comment.contains("   ");
            if is_prose && line.chars().count() > COMMENT_COLUMNS_MAX {
                wide.push(format!("{}:{}", path.display(), number + 1));
            }
        }
    }
    assert!(wide.is_empty(), "more than {COMMENT_COLUMNS_MAX} columns:\n{}", wide.join("\n"));
}

/// The code of a file without its unit tests.
fn without_tests(text: &str) -> &str {
    text.split("\nmod tests {").next().expect("the first part")
}

fn is_test(path: &Path) -> bool {
    let name = path.strip_prefix(root()).expect("below the root").to_string_lossy();
    name.contains("/tests") || name.contains("/testing") || !name.contains("/src/")
}

/// rustfmt puts the closing brace of a function below the first column of its head.
#[test]
fn no_function_is_too_long() {
    for path in sources().iter().filter(|path| !is_test(path)) {
        let text = std::fs::read_to_string(path).expect("utf-8 source");
        let lines: Vec<&str> = without_tests(&text).lines().collect();
        for (first, line) in lines.iter().enumerate() {
            let indent = line.len() - line.trim_start().len();
            let head = line.trim_start().strip_prefix("pub").map_or(line.trim_start(), |rest| {
                rest.strip_prefix("(crate)").or(rest.strip_prefix("(super)")).unwrap_or(rest).trim_start()
            });
            if !["fn ", "async fn ", "const fn "].iter().any(|start| head.starts_with(start)) {
                continue;
            }
            let signature = lines[first..].iter().position(|line| line.ends_with(['{', '}', ';']));
            let body = first + signature.expect("a function has an end");
            if !lines[body].ends_with('{') {
                continue;
            }
            let end = format!("{}}}", " ".repeat(indent));
            let count = 2 + lines[first + 1..].iter().position(|line| *line == end).expect("a closing brace");
            let place = format!("{}:{}", path.display(), first + 1);
            assert!(count <= FUNCTION_LINES_MAX, "{place}: {count} lines, limit {FUNCTION_LINES_MAX}");
        }
    }
}

/// The files and folders of kv-repl's driver, each with those that it may import. A row names only
/// rows above it, so that there are no circles. To read the driver, read it in this order.
const DRIVER: [(&str, &[&str]); 31] = [
    ("audit", &[]),
    ("traits", &["audit"]),
    ("obstacle", &[]),
    ("lease", &[]),
    ("reads", &[]),
    ("receipts", &[]),
    ("lock", &["receipts"]),
    ("stats", &[]),
    ("status", &["obstacle"]),
    ("readiness", &["obstacle", "status"]),
    ("manual_clock", &[]),
    ("config", &["manual_clock", "traits"]),
    ("host", &["config", "traits"]),
    ("machines", &["traits"]),
    ("state", &["machines", "traits"]),
    ("error", &["config", "obstacle", "state"]),
    ("changes", &["error", "reads", "state"]),
    ("observer", &["state", "traits"]),
    ("events", &["error", "lock", "state"]),
    ("threads", &["events"]),
    ("halt", &["changes", "state", "traits"]),
    (
        "shared",
        &[
            "changes",
            "halt",
            "lease",
            "manual_clock",
            "observer",
            "obstacle",
            "readiness",
            "reads",
            "receipts",
            "state",
            "stats",
            "status",
            "traits",
        ],
    ),
    ("auditor", &["audit", "events", "shared", "threads", "traits"]),
    (
        "checkpoint",
        &["audit", "auditor", "error", "events", "host", "machines", "shared", "state", "stats", "threads", "traits"],
    ),
    ("rescue", &["checkpoint", "events", "halt", "shared", "traits"]),
    ("workers", &["checkpoint", "events", "halt", "receipts", "shared", "state", "threads", "traits"]),
    ("peers", &["config", "events", "obstacle", "shared", "state", "status", "threads", "traits"]),
    (
        "event_loop",
        &[
            "checkpoint",
            "config",
            "error",
            "events",
            "host",
            "lock",
            "obstacle",
            "peers",
            "readiness",
            "reads",
            "receipts",
            "rescue",
            "shared",
            "state",
            "stats",
            "traits",
            "workers",
        ],
    ),
    (
        "handle",
        &[
            "audit",
            "auditor",
            "changes",
            "checkpoint",
            "config",
            "error",
            "event_loop",
            "events",
            "halt",
            "host",
            "lock",
            "obstacle",
            "peers",
            "readiness",
            "reads",
            "receipts",
            "rescue",
            "shared",
            "state",
            "stats",
            "status",
            "traits",
        ],
    ),
    (
        "start",
        &[
            "auditor",
            "checkpoint",
            "config",
            "error",
            "event_loop",
            "events",
            "halt",
            "handle",
            "host",
            "lock",
            "machines",
            "peers",
            "reads",
            "receipts",
            "rescue",
            "shared",
            "state",
            "status",
            "threads",
            "traits",
            "workers",
        ],
    ),
    ("test_util", &["state", "traits"]),
];

/// The names after each `prefix` in `code`.
fn names_after<'a>(code: &'a str, prefix: &str) -> Vec<&'a str> {
    let name = |rest: &'a str| rest.split(|c: char| !c.is_alphanumeric() && c != '_').next().unwrap_or("");
    code.split(prefix).skip(1).map(name).collect()
}

#[test]
fn the_driver_has_no_circles() {
    let driver = root().join("kv-repl/src/driver");
    for (row, (part, uses)) in DRIVER.iter().enumerate() {
        let is_above = |used: &&str| DRIVER[..row].iter().any(|(above, _)| above == used);
        assert!(uses.iter().all(is_above), "the row of {part} names a part that is not above it");
    }
    let mut files = Vec::new();
    rust_files(&driver, &mut files);
    // Tests may use everything.
    for path in files.iter().filter(|path| **path != driver.join("mod.rs") && !path.ends_with("tests.rs")) {
        let inside = path.strip_prefix(&driver).expect("below the driver");
        let part = inside.iter().next().expect("a file or folder").to_string_lossy();
        let part = part.trim_end_matches(".rs");
        let (_, allowed) = DRIVER.iter().find(|(name, _)| *name == part).expect("each part of the driver has a row");
        let text = std::fs::read_to_string(path).expect("utf-8 source");
        let code: String = without_tests(&text).lines().filter(|line| !line.trim_start().starts_with("//")).collect();
        // How this file could name other parts of the driver without `crate::`.
        let is_top = inside.iter().count() == 1 || path.ends_with("mod.rs");
        let upwards = if is_top { "super::" } else { "super::super::" };
        for used in names_after(&code, "crate::driver::").into_iter().chain(names_after(&code, upwards)) {
            let is_allowed = used == part || allowed.contains(&used);
            assert!(is_allowed, "{}: {part} must not import {used:?} of the driver", path.display());
        }
    }
}

/// The modules in these folders, from the bottom up. Each may import only those before it. So the
/// services of a node, which come before `Node`, get what they need and not the whole node.
const LAYERS: [(&str, &str); 4] = [
    ("kv-store/src", "base storage outcome keyspace types op collections persist testing"),
    (
        "kv-repl/src",
        "planted types message codec raft transport driver groups store collections json blocking concurrency testing",
    ),
    (
        "kv-node/src",
        "util resp rdb backend spec auth script archive monitor node command executor server http embedded testing cli",
    ),
    (
        "kv-node/src/node",
        "options calls process ownership replication clients access jobs pubsub blocking eviction sentinel shards export \
         Node client status",
    ),
];

/// The first names of the paths after each `prefix` in `code`, also of those within braces.
fn roots_after<'a>(code: &'a str, prefix: &str) -> Vec<&'a str> {
    let mut roots = names_after(code, prefix);
    for group in code.split(prefix).skip(1).filter(|rest| rest.starts_with('{')) {
        let mut depth = 0;
        for (at, c) in group.char_indices() {
            depth += i32::from(c == '{') - i32::from(c == '}');
            match (depth, c) {
                (0, _) => break,
                (1, '{' | ',') => roots.extend(group[at + 1..].trim_start().split([':', ',', '}', ' ']).next()),
                _ => {}
            }
        }
    }
    roots.retain(|root| !root.is_empty());
    roots
}

/// The module from which `root` exports `name` again, or else `name` itself.
fn origin<'a>(root: &'a str, name: &'a str) -> &'a str {
    let words = |text: &'a str| text.split(|c: char| !c.is_alphanumeric() && c != '_');
    let exports = root.split(';').filter_map(|statement| statement.split_once(" use ")).map(|(_, path)| path);
    let mut exports = exports.filter(|path| words(path.rsplit("::").next().unwrap_or("")).any(|word| word == name));
    exports.next().and_then(|path| words(path).next()).unwrap_or(name)
}

#[test]
fn the_modules_of_each_crate_are_layers() {
    let mut upward = Vec::new();
    for (folder, layers) in LAYERS {
        let (source, layers) = (root().join(folder), layers.split(' ').collect::<Vec<_>>());
        let (_, inner) = folder.split_once("/src").expect("a folder of sources");
        let (prefix, top) =
            (format!("crate{}::", inner.replace('/', "::")), if inner.is_empty() { "lib.rs" } else { "mod.rs" });
        let exports = std::fs::read_to_string(source.join(top)).expect("the root of the modules");
        let mut files = Vec::new();
        rust_files(&source, &mut files);
        // Tests may use everything, and so may the parts of the driver that only they run.
        let is_exempt = |path: &Path| {
            path == source.join(top)
                || ["main.rs", "simulated.rs", "test_util.rs"].iter().any(|name| path.ends_with(name))
        };
        for path in files.iter().filter(|path| !is_exempt(path) && !is_test(path)) {
            let inside = path.strip_prefix(&source).expect("below the sources");
            let module = inside.iter().next().expect("a file or folder").to_string_lossy();
            let layer = layers.iter().position(|name| *name == module.trim_end_matches(".rs"));
            let layer = layer.unwrap_or_else(|| panic!("add {module} to the layers of {folder}"));
            let text = std::fs::read_to_string(path).expect("utf-8 source");
            let code: String =
                without_tests(&text).lines().filter(|line| !line.trim_start().starts_with("//")).collect();
            // How this file could name the root without `crate::`.
            let upwards = "super::".repeat(inside.iter().count() - usize::from(path.ends_with("mod.rs")));
            for used in roots_after(&code, &prefix).into_iter().chain(roots_after(&code, &upwards)) {
                if layers[layer + 1..].iter().any(|above| [used, origin(&exports, used)].contains(above)) {
                    upward.push(format!("{}: {used}", path.display()));
                }
            }
        }
    }
    assert!(upward.is_empty(), "imports from a higher layer:\n{}", upward.join("\n"));
}

/// Dependencies between crates go one way: kv-node -> kv-repl -> (kv-store, kv-wal); kv-store ->
/// kv-wal.
#[test]
fn crates_depend_downwards_only() {
    let forbidden = [
        ("kv-wal", &["kv-store", "kv-repl", "kv-node", "tokio"][..]),
        ("kv-store", &["kv-repl", "kv-node", "tokio"][..]),
        ("kv-repl", &["kv-node"][..]),
    ];
    for (name, above) in forbidden {
        let manifest = std::fs::read_to_string(root().join(name).join("Cargo.toml")).expect("manifest");
        for other in above {
            let depends = manifest.lines().any(|line| line.starts_with(other) && line.contains('='));
            assert!(!depends, "{name} must not depend on {other}");
        }
    }
}

/// `unsafe` is in one file of kv-wal, and every other crate forbids it. The benchmarks of other
/// products, which are never built with the crates, may use it.
#[test]
fn unsafe_is_in_one_file() {
    for path in sources() {
        let text = std::fs::read_to_string(&path).expect("utf-8 source");
        let uses = text.lines().any(|line| {
            let code = line.split("//").next().unwrap_or("");
            code.contains("unsafe {") || code.contains("unsafe fn") || code.contains("unsafe impl")
        });
        let measures = path.starts_with(root().join("benches/peers"));
        let allowed = measures || path.ends_with("kv-wal/src/map.rs") || path.ends_with("tests/tidy.rs");
        assert!(allowed || !uses, "{}: unsafe outside kv-wal/src/map.rs", path.display());
    }
    for name in ["kv-store", "kv-repl", "kv-node"] {
        let lib = std::fs::read_to_string(root().join(name).join("src/lib.rs")).expect("lib.rs");
        assert!(lib.contains("#![forbid(unsafe_code)]"), "{name} must forbid unsafe code");
    }
}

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
    ("kv-node/src/executor/log_end.rs", "awaited, or its clients learn that no answer comes"),
    ("kv-node/src/node/export/backups.rs", "without it, an idle backup ends with its connection"),
    ("kv-node/src/node/replication/preparation.rs", "it only frees memory"),
    ("kv-node/src/node/access/reset.rs", "awaited"),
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
    ("kv-node/src/command/kv/admin.rs", "awaited"),
    ("kv-node/src/command/kv/backup.rs", "awaited"),
    ("kv-node/src/command/kv/rehash.rs", "awaited"),
    ("kv-node/src/command/server/saving.rs", "awaited"),
    ("kv-node/src/http/disk.rs", "awaited"),
    ("kv-node/src/node/shards/moves/transfer.rs", "awaited"),
    ("kv-node/src/executor/mod.rs", "the clients that wait for it panic, and the server ends"),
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

/// Whether `text` has the words of a quoted message in order. `...` and upper-case words stand for
/// its variable parts.
fn has_message(text: &str, quoted: &str) -> bool {
    let is_variable = |word: &str| word == "..." || word.chars().all(|c| c.is_ascii_uppercase());
    let mut rest = text;
    quoted.split_whitespace().map(|word| word.trim_matches([':', ',', ';'])).filter(|word| !is_variable(word)).all(
        |word| {
            let found = rest.find(word.trim_matches('.'));
            rest = &rest[found.unwrap_or(0)..];
            found.is_some()
        },
    )
}

/// Operators search the manual for the text of a message.
#[test]
fn the_messages_in_the_manual_exist() {
    let read =
        |path: &PathBuf| without_tests(&std::fs::read_to_string(path).expect("utf-8 source")).replace("\\\n", "");
    let code: String = sources().iter().filter(|path| !is_test(path)).map(read).collect();
    let lines: Vec<&str> =
        code.lines().filter(|line| line.contains('"') && !line.trim_start().starts_with("//")).collect();
    let page = std::fs::read_to_string(root().join("docs/troubleshooting.md")).expect("the page");
    let tables = page.split("\n\n").filter(|paragraph| paragraph.starts_with("| message | action |"));
    let cells = tables.flat_map(str::lines).filter_map(|row| row.split(" | ").next());
    let quoted: Vec<&str> = cells.flat_map(|cell| cell.split('`').skip(1).step_by(2)).collect();
    assert!(quoted.len() > 20, "only {} messages were found on the page", quoted.len());
    let unknown: Vec<&str> =
        quoted.into_iter().filter(|quoted| !lines.iter().any(|line| has_message(line, quoted))).collect();
    assert!(unknown.is_empty(), "docs/troubleshooting.md quotes messages that no code has: {unknown:#?}");
}

/// Programs that use the crates do not inherit these settings, so tests must not depend on them.
#[test]
fn tests_have_the_assertions_of_a_default_debug_build() {
    let manifest = std::fs::read_to_string(root().join("Cargo.toml")).expect("the manifest");
    let is_for_tests = |table: &&str| table.starts_with("profile.dev") || table.starts_with("profile.test");
    for table in manifest.split("\n[").filter(is_for_tests) {
        assert!(!table.contains("debug-assertions") && !table.contains("overflow-checks"), "[{table}");
    }
}
