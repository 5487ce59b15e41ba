//! Where the data types are named. Code that copies or compares values reads their description, so
//! a new type needs no change there.

use std::collections::BTreeSet;

use crate::{is_test, root, sources, without_tests};

/// The folders that name no type.
const WITHOUT_TYPES: [&str; 6] = [
    "kv-node/src/cli/restore/",
    "kv-node/src/cli/import/",
    "kv-node/server/src/shards/",
    "kv-node/server/src/monitor/status/",
    "kv-node/server/src/export/",
    "kv-node/server/src/jobs/executor/",
];
/// The module that rewrites the commands of Redis has to know them.
const REWRITING: &str = "kv-node/src/cli/import/rewrite";
/// The most files that name hashes.
const HASH_FILES_COUNT_MAX: usize = 20;

/// The families of commands that belong to no type. The system keeps its own data in strings.
const GENERAL_FAMILIES: [&str; 9] =
    ["strings", "keys, expiry", "transactions", "scripts", "connection", "server", "cluster", "pub/sub", "search"];
/// The variants of `Edit` that every type has.
const GENERAL_EDITS: [&str; 5] = ["Replaced", "Removed", "Expired", "Copied", "Expiry"];
/// What belongs to one type, but does not begin with its name.
const PARTS_OF_TYPES: [&str; 3] = ["GroupOp", "GroupEdit", "HyperLogLogOp"];

fn read(name: &str) -> String {
    std::fs::read_to_string(root().join(name)).expect("a readable file")
}

/// The variants of kv-store's `Kind`.
fn kinds() -> Vec<String> {
    let text = read("kv-store/src/base/kind.rs");
    let (_, rest) = text.split_once("pub enum Kind {").expect("the enum");
    let lines = rest.lines().take_while(|line| *line != "}").map(str::trim).filter(|line| !line.starts_with("//"));
    let kinds: Vec<String> = lines.filter_map(|line| line.strip_suffix(',')).map(str::to_owned).collect();
    assert!(kinds.iter().any(|kind| kind == "Hash"), "the kinds were not found: {kinds:?}");
    kinds
}

/// The commands of some families, from the table that is made from the server's.
fn commands(is_chosen: impl Fn(&str) -> bool) -> BTreeSet<String> {
    let page = read("docs/commands.md");
    let rows = page.lines().skip_while(|line| *line != "| family | commands |").take_while(|line| !line.is_empty());
    let rows = rows.filter_map(|row| row.strip_prefix("| ")?.split_once(" | ")).filter(|(family, _)| is_chosen(family));
    // Subcommands are in parentheses.
    let cells = rows.flat_map(|(_, cell)| cell.split(['(', ')']).step_by(2));
    let commands: BTreeSet<String> =
        cells.flat_map(|cell| cell.split('`').skip(1).step_by(2)).map(str::to_owned).collect();
    assert!(commands.contains("HSET"), "the commands were not found: {commands:?}");
    commands
}

/// A file of the product, without its unit tests, comments and re-exports.
struct Code {
    name: String,
    text: String,
}

fn product() -> Vec<Code> {
    let mut all = Vec::new();
    for path in sources().iter().filter(|path| !is_test(path)) {
        let name = path.strip_prefix(root()).expect("below the root").to_string_lossy().into_owned();
        if !name.starts_with("benches/") {
            all.push(Code::new(&name, &read(&name)));
        }
    }
    all.sort_by(|one, other| one.name.cmp(&other.name));
    all
}

impl Code {
    fn new(name: &str, source: &str) -> Code {
        let mut text = String::new();
        let mut is_export = false;
        for line in without_tests(source).lines().map(str::trim).filter(|line| !line.starts_with("//")) {
            is_export |= line.starts_with("pub use ");
            if !is_export {
                text.extend([line.split(" // ").next().unwrap_or(line), "\n"]);
            }
            is_export &= !line.ends_with(';');
        }
        Code { name: name.to_owned(), text }
    }

    /// Each name, and each two names that `::` joins.
    fn names(&self) -> impl Iterator<Item = (&str, &str)> {
        let paths = self.text.split(|c: char| !c.is_alphanumeric() && c != '_' && c != ':');
        paths.flat_map(|path| {
            let names = || path.split("::").map(|name| name.trim_matches(':'));
            std::iter::once("").chain(names()).zip(names())
        })
    }

    /// How it names these kinds. Other enums are called `Kind` and `Value` too.
    fn names_of_kinds(&self, kinds: &[String]) -> BTreeSet<String> {
        let is_kind = |name: &str| kinds.iter().any(|kind| kind == name);
        let has_store_kind = self.name.starts_with("kv-store/") || !self.text.contains("enum Kind ");
        let has_json_value = self.text.contains("serde_json");
        let mut found = BTreeSet::new();
        for (before, name) in self.names() {
            let is_enum_of_kinds = match before {
                "Kind" => has_store_kind,
                "Value" => name != "String" || !has_json_value,
                "Piece" | "Group" => name != "String",
                other => ["kind", "CollectionOp"].contains(&other),
            };
            if is_enum_of_kinds && is_kind(name) {
                found.insert(format!("{before}::{name}"));
            }
            if ["Ref", "Op", "Edit", "Piece"].iter().any(|end| name.strip_suffix(end).is_some_and(is_kind)) {
                found.insert(name.to_owned());
            }
        }
        found
    }

    /// Which of these commands it has: in capitals, or as a whole literal.
    fn commands_among(&self, commands: &BTreeSet<String>) -> BTreeSet<String> {
        let literals = self.text.split('"').map(str::to_ascii_uppercase);
        self.names().map(|(_, name)| name.to_owned()).chain(literals).filter(|word| commands.contains(word)).collect()
    }

    /// How it names any type.
    fn names_of_types(&self, kinds: &[String], commands: &BTreeSet<String>) -> BTreeSet<String> {
        let mut found = self.names_of_kinds(kinds);
        found.extend(self.commands_among(commands));
        for (before, name) in self.names() {
            if before == "Edit" && name.starts_with(char::is_uppercase) && !GENERAL_EDITS.contains(&name) {
                found.insert(format!("Edit::{name}"));
            }
            if PARTS_OF_TYPES.contains(&name) {
                found.insert(name.to_owned());
            }
        }
        found
    }
}

/// A line for each file in which `find` finds something.
fn listed<'a>(files: impl Iterator<Item = &'a Code>, find: impl Fn(&Code) -> BTreeSet<String>) -> Vec<String> {
    let found = files.map(|code| (code, Vec::from_iter(find(code)))).filter(|(_, names)| !names.is_empty());
    found.map(|(code, names)| format!("{}: {}", code.name, names.join(" "))).collect()
}

#[test]
fn what_copies_values_names_no_type() {
    let product = product();
    for folder in WITHOUT_TYPES {
        assert!(product.iter().any(|code| code.name.starts_with(folder)), "{folder} has no files");
    }
    let kinds = kinds();
    let commands = commands(|family| !GENERAL_FAMILIES.contains(&family));
    let is_checked = |code: &&Code| WITHOUT_TYPES.iter().any(|folder| code.name.starts_with(folder));
    let files = product.iter().filter(is_checked).filter(|code| !code.name.starts_with(REWRITING));
    let naming = listed(files, |code| code.names_of_types(&kinds, &commands));
    assert!(naming.is_empty(), "these files must read the description, and name no type:\n{}", naming.join("\n"));
}

#[test]
fn few_files_name_hashes() {
    let kinds = ["Hash".to_owned()];
    let commands = commands(|family| family == "hashes");
    let naming = listed(product().iter(), |code| &code.names_of_kinds(&kinds) | &code.commands_among(&commands));
    let count = naming.len();
    assert!(count <= HASH_FILES_COUNT_MAX, "{count} files, limit {HASH_FILES_COUNT_MAX}:\n{}", naming.join("\n"));
}

#[test]
fn the_names_of_types_are_told_from_others() {
    let kinds = kinds();
    let commands = commands(|family| !GENERAL_FAMILIES.contains(&family));
    for (source, expected) in [
        ("use kv_store::{HashRef, Op};", "HashRef"),
        ("kind == kv_store::Kind::String", "Kind::String"),
        ("Value::String(_) | Value::SortedSet(_)", "Value::SortedSet Value::String"),
        ("Edit::Scores(_) | Edit::Removed => Edit::bytes(GroupOp::Destroy)", "Edit::Scores GroupOp"),
        (r#"call(&["KV.XADD", "zadd", "SET", "XGROUP CREATE"])"#, "XADD XGROUP ZADD"),
        ("use serde_json::Value;\nValue::String(_) | ErrorKind::Set | Op::Put", ""),
        ("enum Kind { List }\nKind::List", ""),
        ("// HashRef\nlet a = 1; // HSET\npub use store::{\nSetOp,\n};\nmod tests {\nListOp", ""),
    ] {
        let found = Code::new("kv-node/src/example.rs", source).names_of_types(&kinds, &commands);
        assert_eq!(Vec::from_iter(found).join(" "), expected, "{source}");
    }
}
