//! Each call of a replicated store has a row in its benchmark.

use super::root;

/// The lines of an item in the list of a crate's API.
fn api_of(crate_name: &str, item: &str) -> Vec<String> {
    let list = std::fs::read_to_string(root().join(crate_name).join("api.txt")).expect("a readable list");
    let lines = list.lines().skip_while(|line| *line != item).take_while(|line| !line.is_empty());
    lines.map(|line| line.trim().to_owned()).collect()
}

fn name_in(signature: &str) -> &str {
    signature.split(['(', '<']).next().and_then(|start| start.rsplit(' ').next()).expect("a function has a name")
}

#[test]
fn every_call_of_a_replicated_store_has_a_row() {
    let source = std::fs::read_to_string(root().join("benches/store_calls.rs")).expect("a readable benchmark");
    let rows: Vec<_> = source.split("rows.add(\"").skip(1).filter_map(|rest| rest.split('"').next()).collect();
    let has_row = |prefix: &str, name: &str| {
        let calls = rows.iter().filter_map(|row| row.strip_prefix(prefix));
        calls.flat_map(|calls| calls.split('+')).any(|call| call == name)
    };

    let mut calls = Vec::new();
    for line in api_of("kv-repl", "kv_repl::ReplicatedStore") {
        if line.starts_with("pub async fn") && line.contains("(&self") {
            calls.push(("", name_in(&line).to_owned()));
        }
    }
    for (prefix, kind) in [
        ("document.", "Document"),
        ("hash.", "Hash"),
        ("list.", "List"),
        ("queue.", "Queue"),
        ("set.", "Set"),
        ("sorted_set.", "SortedSet"),
        ("stream.", "Stream"),
    ] {
        let lines = api_of("kv-store", &format!("kv_store::collections::{kind}"));
        assert!(!lines.is_empty(), "{kind} is not listed");
        let names = lines.iter().filter(|line| line.contains("S::Output")).map(|line| name_in(line));
        // It reads the length, as `len` does.
        calls.extend(names.filter(|name| *name != "is_empty").map(|name| (prefix, name.to_owned())));
    }

    assert!(calls.len() > 60, "the lists have only {} calls", calls.len());
    calls.retain(|(prefix, name)| !has_row(prefix, name));
    assert_eq!(calls, [], "add their rows to benches/store_calls.rs");
}
