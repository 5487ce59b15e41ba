//! What the libraries publish: few names in one list, nothing hidden, and no unstable name in a
//! guide.
//!
//! `docs/list-api` keeps each crate's `api.txt` equal to what rustdoc shows.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use crate::{root, rust_files};

const LIBRARIES: [&str; 4] = ["kv-wal", "kv-store", "kv-repl", "kv-node/server"];
/// The most names at the root of a crate, with its modules.
const ROOT_NAMES_MAX: usize = 50;
/// The most methods of `Replica`.
const REPLICA_METHODS_MAX: usize = 30;

fn read(path: &Path) -> String {
    std::fs::read_to_string(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

fn files_in(folder: &str) -> Vec<PathBuf> {
    let mut files = Vec::new();
    if root().join(folder).is_dir() {
        rust_files(&root().join(folder), &mut files);
    }
    files
}

/// The README and the guides of a crate.
fn pages_of(folder: &str) -> Vec<PathBuf> {
    let guides = std::fs::read_dir(root().join(folder).join("guides")).into_iter().flatten();
    let guides = guides.map(|entry| entry.expect("readable entry").path());
    guides.chain([root().join(folder).join("README.md")]).collect()
}

/// The code blocks of a page that are in this language.
fn blocks<'a>(page: &'a str, language: &str) -> Vec<&'a str> {
    let all = page.split("```").skip(1).step_by(2).filter_map(|block| block.split_once('\n'));
    all.filter(|(head, _)| head.starts_with(language)).map(|(_, code)| code).collect()
}

/// The path of each public item of a crate, with the lines that describe it.
fn items_of(folder: &str) -> Vec<(String, String)> {
    let list = read(&root().join(folder).join("api.txt"));
    let items = list.split("\n\n").skip(1).filter_map(|item| item.split_once('\n'));
    items.map(|(path, lines)| (path.to_owned(), lines.to_owned())).collect()
}

#[test]
fn the_root_of_a_crate_has_few_names() {
    for folder in LIBRARIES {
        let items = items_of(folder);
        let reexports_count = items[0].1.matches("pub use").count();
        let count = reexports_count + items.iter().filter(|(path, _)| path.matches("::").count() == 1).count();
        assert!((10..=ROOT_NAMES_MAX).contains(&count), "{folder} has {count} names at its root");
    }
}

#[test]
fn a_replica_has_few_methods() {
    let items = items_of("kv-repl");
    for name in ["kv_repl::Replica", "kv_repl::blocking::Replica"] {
        let (_, lines) = items.iter().find(|(path, _)| path == name).expect("it is listed");
        let count = lines.matches(" fn ").count();
        assert!((10..=REPLICA_METHODS_MAX).contains(&count), "{name} has {count} methods: put some into handles");
    }
}

#[test]
fn nothing_is_hidden_or_deprecated() {
    for path in ["kv-wal", "kv-store", "kv-repl", "kv-node"].into_iter().flat_map(files_in) {
        let source = read(&path);
        let name = path.display();
        assert!(
            !source.replace("#[doc(hidden)]\n#[macro_export]", "").contains("doc(hidden)"),
            "{name}: make the item private, or export it from `unstable`"
        );
        assert!(!source.contains("#[deprecated"), "{name}: delete the old name, and name the step in the changelog");
    }
}

#[test]
fn a_first_page_is_short() {
    for folder in LIBRARIES {
        let words_count = read(&root().join(folder).join("README.md")).split_whitespace().count();
        assert!(words_count <= 800, "the README of {folder} has {words_count} words: move details to a guide");
    }
}

/// Examples and doc tests are built with the feature, so the compiler accepts its names there.
#[test]
fn no_example_or_guide_uses_an_unstable_name() {
    for folder in LIBRARIES.into_iter().chain(["kv-node"]) {
        for path in pages_of(folder).into_iter().chain(files_in(&format!("{folder}/examples"))) {
            let text = read(&path);
            assert!(!text.contains("unstable::") && !text.contains("::unstable"), "{}", path.display());
        }
    }
}

/// The crates of the workspace's lock file that begin a path in the Rust blocks of `page`, but are
/// not in its TOML blocks.
fn unnamed_dependencies(page: &str) -> BTreeSet<String> {
    let lock_file = read(&root().join("Cargo.lock"));
    let code = blocks(page, "rust").concat();
    let named = blocks(page, "toml").concat();
    let paths = code.split(|c: char| !c.is_alphanumeric() && c != '_' && c != ':');
    let first_names = paths.filter_map(|path| path.split_once("::")).map(|(first, _)| first.replace('_', "-"));
    let crates = first_names.filter(|name| lock_file.contains(&format!("name = \"{name}\"\n")));
    crates.filter(|name| !named.contains(&format!("\n{name} = "))).collect()
}

/// `tests/operations/deploy/readmes.py` also compiles them, which checks the features.
#[test]
fn a_page_names_the_dependencies_of_its_examples() {
    let page =
        "```rust\nuse tokio::io;\nfn f(_: bytes::Bytes) -> io::Result<()> {}\n```\n```toml\n\ntokio = \"1\"\n```";
    assert_eq!(unnamed_dependencies(page), BTreeSet::from(["bytes".to_owned()]));

    for path in LIBRARIES.into_iter().flat_map(pages_of) {
        let unnamed = unnamed_dependencies(&read(&path));
        assert!(unnamed.is_empty(), "{} does not name {unnamed:?}", path.display());
    }
}

/// The README of kv-repl is a doc test, so its code compiles and runs.
#[test]
fn the_code_on_the_front_page_is_part_of_a_doc_test() {
    let example = |page: &str| {
        let text = read(&root().join(page));
        blocks(&text, "rust")[0].lines().map(str::trim).collect::<Vec<_>>().join("\n")
    };
    let shown = example("README.md");
    assert!(example("kv-repl/README.md").contains(&shown), "the first example of kv-repl/README.md lacks:\n{shown}");
}
