//! The result of `kv-node usage`, for people and as JSON.

use kv_node_util::text::show_key;
use kv_node_util::units::show_bytes;
use serde_json::{Value, json};

use super::Key;
use super::tree::{Database, Prefix, Sum};

/// A longer key is cut on the terminal.
const KEY_CHARS_MAX: usize = 100;

pub(super) fn text(databases: &[Database]) -> String {
    if databases.is_empty() {
        return "there are no keys".to_owned();
    }

    let mut lines = Vec::new();
    for Database { number, all, largest } in databases {
        lines.push(format!("{:>10}  {:>5}  {:>11}  {:>8}", "memory", "share", "keys", "with TTL"));
        lines.push(row(all.sum, all, &format!("database {number}")));
        add_children(&mut lines, all, all, 1);
        if !largest.is_empty() {
            lines.push(format!("\nthe largest keys of database {number}:"));
            lines.extend(largest.iter().map(key_row));
        }
        lines.push(String::new());
    }
    lines.join("\n").trim_end().to_owned()
}

fn add_children(lines: &mut Vec<String>, prefix: &Prefix, all: &Prefix, depth: usize) {
    let indent = "  ".repeat(depth);
    for child in &prefix.children {
        lines.push(row(child.sum, all, &format!("{indent}{}*", show_key(&child.text))));
        add_children(lines, child, all, depth + 1);
    }

    let rest = prefix.rest();
    if !prefix.children.is_empty() && rest.keys_count > 0 {
        lines.push(row(rest, all, &format!("{indent}(others)")));
    }
}

fn row(Sum { bytes, keys_count, with_ttl_count }: Sum, all: &Prefix, name: &str) -> String {
    let share = percent(bytes, all.sum.bytes);
    let with_ttl = percent(with_ttl_count, keys_count);
    format!("{:>10}  {share:>5}  {keys_count:>11}  {with_ttl:>8}  {name}", show_bytes(bytes))
}

/// Only none is 0%, and only all is 100%: a few keys without a TTL are what a reader looks for.
fn percent(part: u64, whole: u64) -> String {
    match (100.0 * part as f64 / whole as f64).round() {
        0.0 if part > 0 => "<1%".to_owned(),
        100.0 if part < whole => ">99%".to_owned(),
        percent => format!("{percent}%"),
    }
}

fn key_row(Key { name, kind, bytes, has_ttl, .. }: &Key) -> String {
    let mut name = show_key(name);
    if let Some((end, _)) = name.char_indices().nth(KEY_CHARS_MAX) {
        name.replace_range(end.., "...");
    }
    let ttl = if *has_ttl { "TTL" } else { "" };
    format!("{:>10}  {:<13}  {ttl:<3}  {name}", show_bytes(*bytes), show_key(kind))
}

pub(super) fn json(databases: &[Database]) -> String {
    let key = |Key { name, kind, bytes, has_ttl, .. }: &Key| {
        json!({
            "key": String::from_utf8_lossy(name),
            "type": String::from_utf8_lossy(kind),
            "bytes": bytes,
            "has_ttl": has_ttl,
        })
    };
    let database = |Database { number, all, largest }: &Database| {
        let mut database = prefix_json(all);
        database["database"] = (*number).into();
        database["largest"] = largest.iter().map(key).collect();
        database
    };
    json!({ "databases": databases.iter().map(database).collect::<Value>() }).to_string()
}

fn prefix_json(Prefix { text, sum, children }: &Prefix) -> Value {
    json!({
        "prefix": String::from_utf8_lossy(text),
        "bytes": sum.bytes,
        "keys": sum.keys_count,
        "keys_with_ttl": sum.with_ttl_count,
        "children": children.iter().map(prefix_json).collect::<Value>(),
    })
}
