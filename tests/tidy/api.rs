//! What rustdoc shows of the libraries: few names in one list, and no hidden name in an example.
//!
//! These checks read the sources as rustfmt writes them. `docs/check-rustdoc` checks the pages.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use crate::{root, rust_files, without_tests};

const CRATES: [&str; 3] = ["kv-wal", "kv-store", "kv-repl"];
/// The most documented names at the root of a crate, with modules and all features.
const ROOT_NAMES_MAX: usize = 50;
/// The most documented methods of `Replica`.
const REPLICA_METHODS_MAX: usize = 30;

/// A name that a `pub` item defines or re-exports.
struct Name {
    name: String,
    /// The type whose method it is, or empty.
    owner: String,
    is_hidden: bool,
    is_reexport: bool,
}

fn read(path: &Path) -> String {
    std::fs::read_to_string(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

fn files_in(folder: &str) -> Vec<PathBuf> {
    let mut files = Vec::new();
    rust_files(&root().join(folder), &mut files);
    files
}

fn pages_in(folder: &str) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(root().join(folder)).expect("readable directory");
    let paths = entries.map(|entry| entry.expect("readable entry").path());
    paths.filter(|path| path.extension().is_some_and(|extension| extension == "md")).collect()
}

fn is_in_word(c: char) -> bool {
    c.is_alphanumeric() || c == '_'
}

/// Each word of `code`, with the text before and after it.
fn words(code: &str) -> impl Iterator<Item = (&str, &str, &str)> {
    let starts = code.char_indices().filter(|(at, c)| is_in_word(*c) && !code[..*at].ends_with(is_in_word));
    starts.map(|(at, _)| {
        let (before, rest) = code.split_at(at);
        let (word, after) = rest.split_at(rest.find(|c| !is_in_word(c)).unwrap_or(rest.len()));
        (before, word, after)
    })
}

fn last_word(code: &str) -> &str {
    words(code).last().map_or("", |(_, word, _)| word)
}

/// The type of an inherent `impl` block that begins with this line.
fn owner_of(line: &str) -> Option<&str> {
    let is_outside_generics = |before: &str| before.matches('<').count() == before.matches('>').count();
    let outer = words(line).filter(|(before, _, _)| is_outside_generics(before));
    let outer: Vec<&str> = outer.map(|(_, word, _)| word).collect();
    if outer.first() != Some(&"impl") || outer.contains(&"for") {
        return None;
    }
    outer.last().copied()
}

/// The public names at the top level of a file, and the public methods.
fn names_in(source: &str) -> Vec<Name> {
    let lines: Vec<&str> = without_tests(source).lines().collect();
    let mut names = Vec::new();
    let mut owner = "";
    for (at, line) in lines.iter().enumerate() {
        if line.starts_with(['i', '}']) {
            owner = owner_of(line).unwrap_or("");
        }
        let Some(item) = line.strip_prefix(if owner.is_empty() { "pub " } else { "    pub " }) else { continue };
        let above = lines[..at].iter().rev().map(|line| line.trim());
        let is_hidden = above.take_while(|line| line.starts_with(['#', '/'])).any(|line| line == "#[doc(hidden)]");
        let is_reexport = item.starts_with("use ");
        let mut add = |name: &str| {
            names.push(Name { name: name.to_owned(), owner: owner.to_owned(), is_hidden, is_reexport });
        };
        if is_reexport {
            let length = lines[at..].iter().position(|line| line.ends_with(';')).expect("the end of the statement");
            let statement = lines[at..=at + length].join(" ");
            assert!(!statement.contains('*'), "the names of a glob cannot be counted: {statement}");
            let leaves = words(&statement).filter(|(_, _, after)| after.trim_start().starts_with([',', '}', ';']));
            leaves.for_each(|(_, word, _)| add(word));
        } else {
            add(last_word(item.split(['<', '(', ':', '=', '{', ';']).next().expect("the first part")));
        }
    }
    names
}

fn names_at_root(name: &str) -> Vec<Name> {
    names_in(&read(&root().join(name).join("src/lib.rs")))
}

fn names_below(folder: &str) -> Vec<Name> {
    files_in(folder).iter().flat_map(|path| names_in(&read(path))).collect()
}

fn documented(names: impl IntoIterator<Item = Name>) -> BTreeSet<String> {
    names.into_iter().filter(|name| !name.is_hidden).map(|name| name.name).collect()
}

#[test]
fn the_root_of_a_crate_has_few_names() {
    for name in CRATES {
        let names = documented(names_at_root(name));
        assert!(names.len() > 20, "only {names:?} were found in {name}");
        assert!(names.len() <= ROOT_NAMES_MAX, "{name} has {} names: put some into modules: {names:?}", names.len());
    }
}

#[test]
fn a_replica_has_few_methods() {
    let blocking = root().join("kv-repl/src/blocking");
    let (blocking, others): (Vec<_>, Vec<_>) =
        files_in("kv-repl/src").into_iter().partition(|path| path.starts_with(&blocking));
    for files in [others, blocking] {
        let names = files.iter().flat_map(|path| names_in(&read(path)));
        let methods = documented(names.filter(|name| name.owner == "Replica"));
        assert!(methods.contains("open") && methods.contains("write"), "only {methods:?} were found");
        assert!(methods.len() <= REPLICA_METHODS_MAX, "{} methods: put some into handles: {methods:?}", methods.len());
    }
}

#[test]
fn new_hidden_items_are_in_one_module() {
    for (name, count_max) in [("kv-repl", 63), ("kv-store", 77)] {
        let files = files_in(&format!("{name}/src"));
        let count: usize = files.iter().map(|path| read(path).matches("#[doc(hidden)]").count()).sum();
        assert!(count <= count_max, "{name} has {count} hidden marks: put the new item into its module `internal`");
    }
}

#[test]
fn nothing_is_deprecated() {
    let files = CRATES.iter().chain(&["kv-node"]).flat_map(|name| files_in(name));
    let found: Vec<_> = files.filter(|path| read(path).contains("#[deprecated")).collect();
    assert!(found.is_empty(), "delete the old name, and put the upgrade step into the changelog: {found:?}");
}

#[test]
fn a_first_page_is_short() {
    for name in CRATES {
        let words_count = read(&root().join(name).join("README.md")).split_whitespace().count();
        assert!(words_count <= 800, "the README of {name} has {words_count} words: move details to a guide");
    }
}

/// The names that rustdoc does not show.
#[derive(Default)]
struct Hidden {
    /// As `kv_store::internal` and `Replica::dir`.
    paths: BTreeSet<String>,
    /// The methods whose names no documented function has.
    methods: BTreeSet<String>,
}

impl Hidden {
    fn find() -> Hidden {
        let mut hidden = Hidden::default();
        let all: Vec<Name> = CRATES.iter().flat_map(|name| names_below(&format!("{name}/src"))).collect();
        let is_documented = |name: &str| all.iter().any(|it| it.name == name && !it.is_hidden && !it.is_reexport);
        for of in CRATES {
            for Name { name, .. } in names_at_root(of).into_iter().filter(|name| name.is_hidden) {
                hidden.paths.insert(format!("{}::{name}", of.replace('-', "_")));
            }
        }
        for Name { name, owner, .. } in all.iter().filter(|name| name.is_hidden && !name.owner.is_empty()) {
            hidden.paths.insert(format!("{owner}::{name}"));
            if !is_documented(name) {
                hidden.methods.insert(name.clone());
            }
        }
        hidden
    }

    fn used_in<'a>(&self, code: &'a str) -> Vec<&'a str> {
        let used = words(code).filter(|(before, word, after)| self.is_hidden(before, word, after));
        used.map(|(_, word, _)| word).collect()
    }

    fn is_hidden(&self, before: &str, word: &str, after: &str) -> bool {
        if let Some(receiver) = before.strip_suffix('.') {
            // A handle and the core have methods of the same names. Examples call a replica `node`.
            let is_on_node = receiver.ends_with("node") && self.paths.contains(&format!("Replica::{word}"));
            return after.starts_with('(') && (is_on_node || self.methods.contains(word));
        }
        self.paths.contains(&format!("{}::{word}", parent_in_path(before)))
    }
}

/// The name before a word in its path: `a` after `a::`, `a::<T>::` and `a::{b::{c}, `.
fn parent_in_path(before: &str) -> &str {
    if let Some(path) = before.strip_suffix("::") {
        return last_word(path.rsplit_once("::<").filter(|_| path.ends_with('>')).map_or(path, |(path, _)| path));
    }
    let mut depth = 0;
    for (at, c) in before.char_indices().rev() {
        match c {
            '{' if depth == 0 => return before[..at].strip_suffix("::").map_or("", last_word),
            '{' => depth -= 1,
            '}' => depth += 1,
            ';' => break,
            _ => {}
        }
    }
    ""
}

/// The code blocks in the documentation of a source file, except for those of hidden items.
fn examples_in(source: &str) -> String {
    let names = names_in(source);
    let is_hidden_type = |owner: &str| names.iter().any(|name| name.name == owner && name.is_hidden);
    let mut examples = String::new();
    let mut pending = String::new();
    let mut is_code = false;
    let mut is_in_hidden_type = false;
    for line in source.lines() {
        if line.starts_with(['i', '}']) {
            is_in_hidden_type = owner_of(line).is_some_and(is_hidden_type);
        }
        let line = line.trim_start();
        if let Some(comment) = line.strip_prefix("///").or(line.strip_prefix("//!")) {
            is_code ^= comment.starts_with(" ```");
            if is_code && !is_in_hidden_type {
                pending += comment;
                pending.push('\n');
            }
        } else if line == "#[doc(hidden)]" {
            pending.clear();
        } else if line.starts_with('#') {
            is_code |= line.contains("doc = \"```");
        } else {
            examples += &std::mem::take(&mut pending);
        }
    }
    examples + &pending
}

/// The Rust blocks of a page, and the paths and method names in its text.
fn code_in(page: &str) -> String {
    let mut code = String::new();
    for (nth, part) in page.split("```").enumerate() {
        if nth % 2 == 1 {
            code += part.strip_prefix("rust").unwrap_or("");
            continue;
        }
        for span in part.split('`').skip(1).step_by(2) {
            if span.contains("::") {
                code += &format!("{span};\n");
            } else if span.contains('_') && span.chars().all(is_in_word) {
                code += &format!(".{span}();\n");
            }
        }
    }
    code
}

#[test]
fn no_example_or_guide_uses_a_hidden_name() {
    let hidden = Hidden::find();
    let mut texts: Vec<(PathBuf, String)> = Vec::new();
    let mut add = |paths: Vec<PathBuf>, code_of: fn(&str) -> String| {
        texts.extend(paths.into_iter().map(|path| (path.clone(), code_of(&read(&path)))));
    };
    for name in CRATES {
        let mut files = files_in(&format!("{name}/src"));
        for module in names_at_root(name).iter().filter(|name| name.is_hidden && !name.is_reexport) {
            files.retain(|path| !path.ends_with(format!("src/{}.rs", module.name)));
        }
        add(files, examples_in);
    }
    for name in CRATES.iter().chain(&["kv-node"]) {
        add(files_in(&format!("{name}/examples")), str::to_owned);
        add(vec![root().join(name).join("README.md")], code_in);
    }
    let parts = pages_in("kv-repl/src/doc").into_iter().filter(|path| !path.ends_with("README.md"));
    add(parts.collect(), str::to_owned);
    add(pages_in("kv-repl/guides"), code_in);
    add(pages_in("kv-store/guides"), code_in);
    add(pages_in("docs"), code_in);
    add(vec![root().join("README.md")], code_in);

    let mut found = BTreeSet::new();
    for (path, code) in &texts {
        found.extend(hidden.used_in(code).iter().map(|name| format!("{}: {name}", path.display())));
    }
    assert!(found.is_empty(), "use the documented paths and the handles: {found:#?}");
}

/// The README of kv-repl is a doc test, so its code compiles and runs.
#[test]
fn the_code_on_the_front_page_is_part_of_a_doc_test() {
    let example = |page: &str| {
        let text = read(&root().join(page));
        let block = text.split("```").find_map(|part| part.strip_prefix("rust\n")).expect("an example");
        block.lines().map(str::trim).collect::<Vec<_>>().join("\n")
    };
    let shown = example("README.md");
    assert!(example("kv-repl/README.md").contains(&shown), "the first example of kv-repl/README.md lacks:\n{shown}");
}

#[test]
fn hidden_names_are_recognized() {
    let hidden = Hidden::find();
    let cases: [(&str, &[&str]); 6] = [
        ("use kv_store::{Op, internal, values::{End}, defrag};", &["internal", "defrag"]),
        ("use kv_store::values::hash::{HashOp, HashRef};", &[]),
        ("node.durable().await", &["durable"]),
        ("Replica::<Ledger>::read_secret(dir, cluster)", &["read_secret"]),
        ("ReplicatedStore::restore(dir, 1, file)", &[]),
        ("store.lock_log(hold_max)", &["lock_log"]),
    ];
    for (code, expected) in cases {
        assert_eq!(hidden.used_in(code), expected, "{code}");
    }
    let page = "Call `lock_log`.\n```rust\nstore.is_clock_held();\n```\n```sh\nstore.log_end()\n```\n";
    assert_eq!(hidden.used_in(&code_in(page)), ["lock_log", "is_clock_held"]);
    let item = "/// Like store.log_end().\n/// ```\n/// store.is_clock_held();\n/// ```\n";
    assert_eq!(hidden.used_in(&examples_in(&format!("{item}pub fn f() {{}}"))), ["is_clock_held"]);
    assert_eq!(examples_in(&format!("{item}#[doc(hidden)]\npub fn f() {{}}")), "");
}
