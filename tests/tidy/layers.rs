//! The direction of imports, between crates and within them.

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
///
/// A topic can have parts in several layers: the longest path counts. Modules that are joined by
/// `+` are one layer.
const LAYERS: [(&str, &str); 3] = [
    (
        "kv-store/src",
        "system defrag base storage outcome keyspace types op description collections persist topics testing \
         unstable guides",
    ),
    (
        "kv-repl/src",
        "planted system text types message codec raft transport driver groups store topics collections \
         json blocking concurrency testing unstable guides",
    ),
    (
        "kv-node/server/src",
        "system planted replication/backend command/spec users/acl+users/passwords+users/tls monitor node/options \
         node/calls node/process shards/ownership replication+node/startup+proxy/recall+proxy/succession \
         memory/headroom proxy/registry clients+proxy/attachment users jobs command/search/indexes \
         pubsub+proxy/messages blocking memory/eviction monitor/sentinel shards export monitor/history \
         monitor/board node node/startup/bootstrap+node/startup/edited_options memory monitor/status node/answers \
         command+proxy/planning jobs/executor node/assemble session+proxy server monitor/http \
         embedded testing simulated unstable",
    ),
];

/// The paths that the start of `text` names, such as `a::{b, c::d}`, and the rest of the text.
fn paths_at(text: &str) -> (Vec<Vec<&str>>, &str) {
    if let Some(mut rest) = text.strip_prefix('{') {
        let mut paths = Vec::new();
        while !rest.starts_with('}') {
            let (found, behind) = paths_at(rest.trim_start_matches(',').trim_start());
            paths.extend(found);
            rest = behind.trim_start_matches(|c| c != ',' && c != '}');
        }
        return (paths, &rest[1..]);
    }

    let rest = text.trim_start_matches(|c: char| c.is_alphanumeric() || c == '_');
    let name = &text[..text.len() - rest.len()];
    let (tails, rest) = rest.strip_prefix("::").map_or((vec![Vec::new()], rest), paths_at);
    let paths = tails.into_iter().map(|tail| [vec![name], tail].concat());
    (paths.filter(|_| !name.is_empty()).collect(), rest)
}

/// The items that the code of a module names with `crate::` or `super::`, as paths from the root.
fn imports<'a>(code: &'a str, module: &[&'a str]) -> Vec<Vec<&'a str>> {
    let mut imports = Vec::new();
    for (at, start) in code.match_indices("crate::").chain(code.match_indices("super::")) {
        if code[..at].ends_with("::") || code[..at].ends_with("(in ") {
            continue;
        }
        for path in paths_at(&code[at..]).0 {
            let ups = path.iter().take_while(|name| **name == "super").count();
            let (base, rest) =
                if start == "crate::" { (&[][..], &path[1..]) } else { (&module[..module.len() - ups], &path[ups..]) };
            imports.push([base, rest].concat());
        }
    }
    imports
}

/// The position of the layer that has this module or item.
fn layer_of(layers: &str, path: &[&str]) -> Option<usize> {
    let parts = layers.split(' ').enumerate().flat_map(|(at, layer)| layer.split('+').map(move |part| (at, part)));
    let around = parts.filter(|(_, part)| path.starts_with(&part.split('/').collect::<Vec<_>>()));
    around.max_by_key(|(_, part)| part.len()).map(|(at, _)| at)
}

/// The path from which `root` exports `name` again; empty if it does not.
fn origin<'a>(root: &'a str, name: &str) -> Vec<&'a str> {
    let mut exports = root.split(" use ").skip(1).flat_map(|rest| paths_at(rest.trim_start_matches("crate::")).0);
    exports.find(|path| path.last() == Some(&name)).unwrap_or_default()
}

#[test]
fn the_modules_of_each_crate_are_layers() {
    let mut upward = Vec::new();
    for (folder, layers) in LAYERS {
        let source = root().join(folder);
        let exports = std::fs::read_to_string(source.join("lib.rs")).expect("the root of the modules");
        let mut files = Vec::new();
        rust_files(&source, &mut files);
        // Tests may use everything, and so may the parts of the driver that only they run.
        let is_exempt = |path: &Path| {
            path == source.join("lib.rs")
                || ["main.rs", "simulated.rs", "test_util.rs"].iter().any(|name| path.ends_with(name))
        };
        for path in files.iter().filter(|path| !is_exempt(path) && !is_test(path)) {
            let inside = path.strip_prefix(&source).expect("below the sources").to_string_lossy();
            let module: Vec<&str> = inside.trim_end_matches(".rs").trim_end_matches("/mod").split('/').collect();
            let layer = layer_of(layers, &module).unwrap_or_else(|| panic!("add {inside} to the layers of {folder}"));
            let text = std::fs::read_to_string(path).expect("utf-8 source");
            let code: String =
                without_tests(&text).lines().filter(|line| !line.trim_start().starts_with("//")).collect();
            for used in imports(&code, &module) {
                let used_layer = layer_of(layers, &used).or_else(|| layer_of(layers, &origin(&exports, used.first()?)));
                if used_layer > Some(layer) {
                    upward.push(format!("{}: {}", path.display(), used.join("::")));
                }
            }
        }
    }
    assert!(upward.is_empty(), "imports from a higher layer:\n{}", upward.join("\n"));
}

#[test]
fn few_files_of_the_server_use_the_proxy() {
    const FILES_COUNT_MAX: usize = 30;

    let source = root().join("kv-node/server/src");
    let mut files = Vec::new();
    rust_files(&source, &mut files);
    files.retain(|path| {
        let text = std::fs::read_to_string(path).expect("utf-8 source");
        let is_outside = !is_test(path) && !path.starts_with(source.join("proxy"));
        is_outside && without_tests(&text).contains("use crate::proxy")
    });
    assert!((1..=FILES_COUNT_MAX).contains(&files.len()), "move what concerns the proxy into its folder: {files:#?}");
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
