//! Compares the tables with the documented methods in the sources, as rustfmt writes them.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use super::{opening, table};

const SOURCES: [&str; 6] = ["driver/handle", "driver/start", "store", "json", "concurrency", "groups"];
/// Types that are hidden or have no node, and files that only wrap or simulate the calls.
const OTHER_TYPES: [&str; 9] =
    ["Applied", "Feed", "Json", "LogLock", "OwnedCommand", "RecoverOptions", "SavedState", "Tail", "TypedTransaction"];
const OTHER_FILES: [&str; 2] = ["blocking.rs", "protocol"];

fn add_documented(path: &Path, methods: &mut BTreeSet<String>) {
    if OTHER_FILES.iter().any(|name| path.ends_with(name)) {
        return;
    }
    if path.is_dir() {
        for entry in fs::read_dir(path).expect("readable") {
            add_documented(&entry.expect("readable").path(), methods);
        }
        return;
    }

    let mut owner = "";
    let source = fs::read_to_string(path).expect("readable");
    let source = source.replace("    kv_store::collection_accessors!();", &accessors());
    for line in source.lines() {
        if let Some(rest) = line.strip_prefix("impl") {
            let name = if rest.starts_with('<') { rest.split_once("> ").map_or(rest, |(_, name)| name) } else { rest };
            owner = first_word(name.trim_start().trim_start_matches("crate::"));
        }
        if let Some((_, name)) = line.strip_prefix("    pub ").and_then(|item| item.split_once("fn "))
            && !OTHER_TYPES.contains(&owner)
        {
            methods.insert(format!("{owner}::{}", first_word(name)));
        }
    }
}

/// The source of the macro, with its methods indented as in an `impl`.
fn accessors() -> String {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../kv-store/src/collections/accessors.rs");
    fs::read_to_string(path).expect("readable").replace("\n    ", "\n")
}

fn first_word(code: &str) -> &str {
    code.split(['<', '(', ' ']).next().unwrap_or(code)
}

#[test]
fn the_tables_miss_no_documented_call() {
    let mut documented = BTreeSet::new();
    for folder in SOURCES {
        add_documented(&Path::new(env!("CARGO_MANIFEST_DIR")).join("src").join(folder), &mut documented);
    }

    let mut called = BTreeSet::new();
    let rows = table::rows().into_iter().chain(table::ending_rows()).map(|row| row.names);
    for names in rows.chain(opening::names()).flat_map(|names| names.split(", ")) {
        let (owner, methods) = names.split_once("::").expect("a type and its methods");
        called.extend(methods.split(' ').map(|method| format!("{owner}::{method}")));
    }

    let differences: Vec<_> = documented.symmetric_difference(&called).collect();
    assert!(differences.is_empty(), "add or remove the rows of {differences:?}");
}
