//! `docs/commands.md` and `docs/differences.md` have parts that are made from the table of
//! commands.
//!
//! `KV_UPDATE=1` rewrites them.

use std::fmt::Write as _;
use std::path::Path;

use crate::command::catalog;
use crate::command::spec::Spec;

/// The families as they are called in the table of commands and on the page.
const FAMILIES: &[(&str, &str)] = &[
    ("string", "strings"),
    ("bitmap", "bitmaps"),
    ("hash", "hashes"),
    ("list", "lists"),
    ("set", "sets"),
    ("sorted-set", "sorted sets"),
    ("stream", "streams"),
    ("geo", "geo"),
    ("hyperloglog", "HyperLogLog"),
    ("json", "JSON"),
    ("search", "search"),
    ("generic", "keys, expiry"),
    ("transactions", "transactions"),
    ("scripting", "scripts"),
    ("connection", "connection"),
    ("server", "server"),
    ("cluster", "cluster"),
    ("pubsub", "pub/sub"),
];

/// The name as a client sends it.
fn shown(name: &str) -> String {
    format!("`{}`", name.to_uppercase().replace('|', " "))
}

fn is_own(command: &Spec) -> bool {
    command.name.starts_with("kv.")
}

fn supported() -> String {
    let mut text = String::from("| family | commands |\n|---|---|\n");
    for (group, title) in FAMILIES {
        let names = catalog()
            .commands()
            .iter()
            .filter(|command| command.group.name() == *group && !is_own(command))
            .map(with_subcommands);
        writeln!(text, "| {title} | {} |", names.collect::<Vec<_>>().join(" ")).unwrap();
    }
    text
}

fn with_subcommands(command: &Spec) -> String {
    let names = command.subcommands.iter().filter_map(|sub| sub.name.split('|').nth(1));
    let names: Vec<String> = names.filter(|name| *name != "help").map(shown).collect();
    if names.is_empty() { shown(command.name) } else { format!("{} ({})", shown(command.name), names.join(" ")) }
}

fn differences() -> String {
    let mut text = String::from("| command | behaviour |\n|---|---|\n");
    let mut rows: Vec<(Vec<String>, &str)> = Vec::new();
    let all = catalog().commands().iter().flat_map(|command| std::iter::once(command).chain(command.subcommands));
    for command in all.filter(|command| !command.differs.is_empty()) {
        match rows.iter_mut().find(|(_, differs)| *differs == command.differs) {
            Some((names, _)) => names.push(shown(command.name)),
            None => rows.push((vec![shown(command.name)], command.differs)),
        }
    }
    for (names, differs) in rows {
        writeln!(text, "| {} | {differs} |", names.join(" ")).unwrap();
    }
    text
}

/// Replaces what stands between the comment that begins this part and the one that ends it.
fn replace(page: &str, part: &str, text: &str) -> String {
    let (begin, end) = (format!("<!-- {part}: made from the table of commands -->\n"), "<!-- end -->");
    let (before, rest) = page.split_once(&begin).unwrap_or_else(|| panic!("the page has no line {begin}"));
    let (_, after) = rest.split_once(end).unwrap_or_else(|| panic!("the page has no line {end} after {begin}"));
    format!("{before}{begin}\n{text}\n{end}{after}")
}

#[test]
fn the_pages_are_up_to_date() {
    for (name, part, text) in
        [("commands.md", "supported", supported()), ("differences.md", "differences", differences())]
    {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs").join(name);
        let page = std::fs::read_to_string(&path).expect(name);
        let wanted = replace(&page, part, &text);
        if std::env::var_os("KV_UPDATE").is_some() {
            std::fs::write(&path, wanted).expect("the page can be written");
            continue;
        }
        let line = wanted.lines().zip(page.lines()).find(|(wanted, page)| wanted != page);
        assert!(wanted == page, "docs/{name} is outdated: KV_UPDATE=1 rewrites it. First difference:\n{line:#?}");
    }
}

/// Every command is in a family that the page has.
#[test]
fn every_family_is_on_the_page() {
    for command in catalog().commands().iter().filter(|command| !is_own(command)) {
        assert!(
            FAMILIES.iter().any(|(group, _)| *group == command.group.name()),
            "{}: {}",
            command.name,
            command.group.name()
        );
    }
}
