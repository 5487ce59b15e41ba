//! The direction of imports, between crates and within them.

use std::collections::BTreeMap;
use std::path::Path;

use crate::{is_test, root, rust_files, without_tests};

/// The files and folders of kv-repl's driver, each with those that it may import. A row names only
/// rows above it, so that there are no circles. To read the driver, read it in this order.
const DRIVER: [(&str, &[&str]); 37] = [
    ("audit", &[]),
    ("caller", &[]),
    ("traits", &["audit"]),
    ("obstacle", &[]),
    ("lease", &[]),
    ("reads", &[]),
    ("ownership", &[]),
    ("kept_notes", &["ownership", "traits"]),
    ("receipts", &["kept_notes", "ownership"]),
    ("lock", &["receipts"]),
    ("stats", &[]),
    ("status", &["obstacle"]),
    ("readiness", &["obstacle", "status"]),
    ("manual_clock", &[]),
    ("config", &["manual_clock", "traits"]),
    ("host", &["config", "traits"]),
    ("machines", &["traits"]),
    ("state", &["machines", "ownership", "traits"]),
    ("error", &["config", "obstacle", "state"]),
    ("changes", &["error", "reads", "state"]),
    ("observer", &["state", "traits"]),
    ("events", &["error", "lock", "state"]),
    ("intake", &["events"]),
    ("threads", &["events"]),
    ("halt", &["changes", "state", "traits"]),
    (
        "shared",
        &[
            "changes",
            "halt",
            "intake",
            "kept_notes",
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
    ("floor", &["shared", "traits"]),
    ("auditor", &["audit", "events", "shared", "threads", "traits"]),
    (
        "checkpoint",
        &["audit", "auditor", "error", "events", "host", "machines", "shared", "state", "stats", "threads", "traits"],
    ),
    ("rescue", &["checkpoint", "events", "halt", "shared", "traits"]),
    (
        "workers",
        &[
            "audit",
            "auditor",
            "checkpoint",
            "events",
            "halt",
            "machines",
            "receipts",
            "shared",
            "state",
            "threads",
            "traits",
        ],
    ),
    ("transfer_call", &["events", "shared", "traits"]),
    ("peers", &["config", "events", "obstacle", "shared", "state", "status", "threads", "traits"]),
    (
        "event_loop",
        &[
            "caller",
            "checkpoint",
            "config",
            "error",
            "events",
            "floor",
            "host",
            "intake",
            "lock",
            "obstacle",
            "ownership",
            "peers",
            "readiness",
            "reads",
            "receipts",
            "rescue",
            "shared",
            "state",
            "stats",
            "traits",
            "transfer_call",
            "workers",
        ],
    ),
    (
        "handle",
        &[
            "audit",
            "auditor",
            "caller",
            "changes",
            "checkpoint",
            "config",
            "error",
            "event_loop",
            "events",
            "halt",
            "host",
            "intake",
            "kept_notes",
            "lock",
            "obstacle",
            "ownership",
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
            "transfer_call",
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
            "floor",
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
const LAYERS: [(&str, &str); 3] = [
    (
        "kv-store/src",
        "system defrag base storage outcome keyspace types op description collections persist topics testing \
         unstable guides",
    ),
    (
        "kv-repl/src",
        "backoff planted system text types message codec raft transport driver groups store topics collections \
         json blocking concurrency testing unstable guides",
    ),
    (
        "kv-node/server/src",
        "system planted backend spec auth monitor options calls process ownership replication clients access jobs \
         indexes pubsub blocking eviction sentinel shards export node status command executor assemble session server \
         http embedded testing simulated unstable",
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
        let exports = std::fs::read_to_string(source.join("lib.rs")).expect("the root of the modules");
        let mut origins = BTreeMap::new();
        let mut files = Vec::new();
        rust_files(&source, &mut files);
        // Tests may use everything, and so may the parts of the driver that only they run.
        let is_exempt = |path: &Path| {
            path == source.join("lib.rs")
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
            for used in roots_after(&code, "crate::").into_iter().chain(roots_after(&code, &upwards)) {
                // A node holds the state of its reports, which in turn read the whole node.
                let is_held = inside == Path::new("node/mod.rs") && used == "status";
                let origin = origins.entry(used.to_owned()).or_insert_with(|| origin(&exports, used).to_owned());
                if !is_held && layers[layer + 1..].iter().any(|above| [used, origin.as_str()].contains(above)) {
                    upward.push(format!("{}: {used}", path.display()));
                }
            }
        }
    }
    assert!(upward.is_empty(), "imports from a higher layer:\n{}", upward.join("\n"));
}

/// The published crates, each with its folder and the others that it may depend on. A row names
/// only rows above it, so that dependencies go one way.
pub(crate) const CRATES: [(&str, &str, &str); 13] = [
    ("kv-wal", "kv-wal", ""),
    ("kv-store", "kv-store", "kv-wal"),
    ("kv-repl", "kv-repl", "kv-wal kv-store"),
    ("kv-node-allocator", "kv-node/allocator", ""),
    ("kv-node-util", "kv-node/util", "kv-wal"),
    ("kv-node-resp", "kv-node/resp", "kv-store kv-node-util"),
    ("kv-node-rdb", "kv-node/rdb", "kv-store kv-node-util kv-node-resp"),
    ("kv-node-lua", "kv-node/lua", "kv-store kv-node-util kv-node-resp"),
    ("kv-node-search", "kv-node/search", "kv-store kv-node-util kv-node-resp"),
    ("kv-node-proxy", "kv-node/proxy", ""),
    ("kv-node-archive", "kv-node/archive", "kv-wal kv-store kv-repl kv-node-util"),
    (
        "kv-server",
        "kv-node/server",
        "kv-wal kv-store kv-repl kv-node-util kv-node-resp kv-node-rdb kv-node-lua kv-node-search kv-node-archive \
         kv-node-proxy",
    ),
    (
        "kv-node",
        "kv-node",
        "kv-wal kv-store kv-repl kv-node-util kv-node-resp kv-node-rdb kv-node-lua kv-node-search kv-node-archive \
         kv-node-proxy kv-node-allocator kv-server",
    ),
];

fn read(folder: &str, file: &str) -> String {
    std::fs::read_to_string(root().join(folder).join(file)).unwrap_or_else(|error| panic!("{folder}/{file}: {error}"))
}

/// The names of all dependencies in a manifest, including those of tests.
fn dependencies(manifest: &str) -> Vec<&str> {
    let tables = manifest.split("\n[").filter_map(|table| table.split_once("]\n"));
    let lines = tables.filter(|(name, _)| name.ends_with("dependencies")).flat_map(|(_, body)| body.lines());
    lines.filter_map(|line| line.split([' ', '.']).next()).collect()
}

#[test]
fn crates_depend_downwards_only() {
    for (row, (name, folder, allowed)) in CRATES.into_iter().enumerate() {
        let allowed: Vec<&str> = allowed.split_whitespace().collect();
        let is_above = |used: &&str| CRATES[..row].iter().any(|(above, ..)| above == used);
        assert!(allowed.iter().all(is_above), "the row of {name} names a crate that is not above it");
        let manifest = read(folder, "Cargo.toml");
        let used = dependencies(&manifest);
        assert!(!used.is_empty(), "no dependencies of {name} were found");
        for other in used.iter().filter(|other| other.starts_with("kv-") && **other != name) {
            assert!(allowed.contains(other), "{name} must not depend on {other}");
        }
        if ["kv-wal", "kv-store"].contains(&name) {
            assert!(!used.iter().any(|other| other.starts_with("tokio")), "{name} must not depend on tokio");
        }
    }
}

/// The crates use each other's modules `unstable`, which any release may change.
#[test]
fn crates_are_pinned_exactly() {
    let workspace = read(".", "Cargo.toml");
    let version = workspace.lines().find_map(|line| line.strip_prefix("version = \"")).expect("the version");
    let pin = format!("version = \"={version}");
    let ours: Vec<&str> = workspace.lines().filter(|line| line.contains(" = { path = ")).collect();
    assert_eq!(ours.len(), CRATES.len(), "each crate needs a row in CRATES, and a line in Cargo.toml");
    for line in ours {
        assert!(line.contains(&pin), "Cargo.toml needs {pin} in: {line}");
    }
}

#[test]
fn internal_crates_say_so() {
    for (name, folder, _) in CRATES.into_iter().filter(|(name, ..)| name.starts_with("kv-node-")) {
        let description = "description = \"Internal to kv-node, without a stable API";
        assert!(read(folder, "Cargo.toml").contains(description), "the manifest of {name} needs: {description}");
        let notice = "This crate is internal to kv-node. Any release may change or remove any of its items.";
        for file in ["README.md", "src/lib.rs"] {
            assert!(read(folder, file).contains(notice), "{folder}/{file} needs: {notice}");
        }
    }
}
