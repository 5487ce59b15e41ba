//! Only apply and the formats know old feature levels (decision 56).

use std::path::Path;

use crate::plain::{code_of, product_files};
use crate::{root, without_tests};

/// The only files that define constants of levels.
const TABLES: [&str; 2] = ["kv-store/src/base/levels.rs", "kv-repl/src/types/levels.rs"];
/// Apply and the formats, which may use these constants.
const READERS: [&str; 4] =
    ["kv-store/", "kv-repl/src/driver/state/", "kv-repl/src/driver/start/", "kv-repl/src/store/machine.rs"];
const COMPARISONS: [&str; 6] = ["<", "<=", ">", ">=", "==", "!="];

fn is_in_name(c: char) -> bool {
    c.is_alphanumeric() || c == '_'
}

/// Whether an expression ends in a level, as `store.level()` and `levels.machine` do.
fn is_level(expression: &str) -> bool {
    let name = expression.rsplit(|c| !is_in_name(c)).find(|name| !name.is_empty()).unwrap_or("");
    ["level", "replication", "machine"].contains(&name) || name.ends_with("_level")
}

/// Whether a word is the number of a level. 0 is none: it stands for a level that is not known.
fn is_number(word: &str) -> bool {
    word.trim_matches(|c| !is_in_name(c)).parse::<u16>().is_ok_and(|number| number > 0)
}

/// What is wrong with a line of product code in this file, if anything.
fn mistake(file: &str, line: &str) -> Option<&'static str> {
    if TABLES.contains(&file) {
        return None;
    }

    let names: Vec<&str> = line.split(|c| !is_in_name(c)).filter(|name| !name.is_empty()).collect();
    if names.windows(2).any(|pair| pair[0] == "const" && pair[1].ends_with("_SINCE")) {
        return Some("move this constant into a table of levels");
    }
    if names.iter().any(|name| name.ends_with("_SINCE")) && !READERS.iter().any(|reader| file.starts_with(reader)) {
        return Some("only apply and the formats may know an old level");
    }

    // rustfmt puts blanks around each operator.
    let words: Vec<&str> = line.split_whitespace().collect();
    let has_literal = words
        .windows(3)
        .filter(|three| COMPARISONS.contains(&three[1]))
        .any(|three| is_level(three[0]) && is_number(three[2]) || is_number(three[0]) && is_level(three[2]));
    (has_literal && !file.starts_with("kv-store/")).then_some("do not compare a level with a number")
}

#[test]
fn only_apply_and_the_formats_know_old_levels() {
    for table in TABLES {
        assert!(root().join(table).is_file(), "{table} is missing");
    }

    let mut found = Vec::new();
    for path in product_files() {
        let file = path.strip_prefix(root()).ok().and_then(Path::to_str).expect("a plain path below the root");
        let text = std::fs::read_to_string(&path).expect("utf-8 source");
        for (number, line) in (1..).zip(code_of(without_tests(&text)).lines()) {
            found.extend(mistake(file, line).map(|advice| format!("{file}:{number}: {advice}")));
        }
    }
    assert!(found.is_empty(), "{}", found.join("\n"));
}

#[test]
fn the_rule_finds_its_mistakes_and_nothing_else() {
    let server = "kv-node/server/src/node/mod.rs";
    let store = "kv-store/src/keyspace/store.rs";
    let state = "kv-repl/src/driver/state/replicated.rs";
    let cases = [
        (TABLES[0], "pub const CHUNKED_SINCE: u16 = 4;", false),
        (store, "const CHUNKED_SINCE: u16 = 4;", true),
        (store, "if self.level >= CHUNKED_SINCE {", false),
        (state, "if levels.replication >= EPOCHS_SINCE {", false),
        ("kv-repl/src/raft/grant.rs", "if levels.replication >= GRANTS_SINCE {", true),
        (server, "use kv_store::internal::CHUNKED_SINCE;", true),
        (server, "if replica.local(|store, _| store.level() == 1) {", true),
        (server, "let is_old = 5 > status.store_level;", true),
        (state, "if levels.machine < 6 {", true),
        (store, "if level < 6 {", false),
        (server, "let is_away = levels.replication == 0;", false),
        (server, "if store.level() == Store::LEVEL_MAX && count > 1 {", false),
    ];
    for (file, line, is_wrong) in cases {
        assert_eq!(mistake(file, line).is_some(), is_wrong, "{file}: {line}");
    }
}
