//! Lists that repeat what the source has: threads, subcommands, crates, and the parts of the
//! nightly tests. Each must name all of them, and nothing else.

use std::collections::BTreeSet;
use std::path::Path;

use crate::plain::product_files;
use crate::{root, without_tests};

type Names = BTreeSet<String>;

/// The calls whose first argument names a thread, each with the prefix that it adds.
const NAMING_CALLS: [(&str, &str); 5] = [
    (".name(", ""),
    (".thread_name(", ""),
    ("threads::spawn(", "kv-"),
    ("threads::spawn_background(", "kv-"),
    ("Worker::new(", "kv-"),
];
/// The name that tokio gives its threads.
const TOKIO_THREAD: &str = "tokio-rt-worker";

fn read(path: &str) -> String {
    std::fs::read_to_string(root().join(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
}

/// The code spans in the first column of the table that begins with `head`.
fn first_column(page: &str, head: &str) -> Names {
    let page = read(page);
    let rows = page.lines().skip_while(|line| !line.starts_with(head)).skip(2).take_while(|line| line.starts_with('|'));
    let cells = rows.filter_map(|row| row.split('|').nth(1));
    cells.flat_map(|cell| cell.split('`').skip(1).step_by(2)).map(str::to_owned).collect()
}

fn expect_same(place: &str, listed: &Names, actual: &Names) {
    assert!(actual.len() > 10, "too few names were found in the source: {actual:?}");
    let missing: Vec<_> = actual.difference(listed).collect();
    assert!(missing.is_empty(), "add to {place}: {missing:?}");
    let gone: Vec<_> = listed.difference(actual).collect();
    assert!(gone.is_empty(), "remove from {place}: {gone:?}");
}

/// The names that the code gives to threads.
fn threads_of(text: &str) -> Names {
    let code: String = text.lines().map(str::trim).filter(|line| !line.starts_with("//")).collect();
    let mut names = Names::new();
    for (call, prefix) in NAMING_CALLS {
        let literals = code.split(call).skip(1).filter_map(|rest| rest.strip_prefix('"')?.split('"').next());
        names.extend(literals.map(|name| format!("{prefix}{name}")).filter(|name| name.starts_with("kv-")));
    }
    names
}

#[test]
fn the_architecture_lists_every_named_thread() {
    let mut threads = Names::from([TOKIO_THREAD.to_owned()]);
    for path in product_files() {
        threads.extend(threads_of(without_tests(&std::fs::read_to_string(path).expect("utf-8 source"))));
    }
    expect_same("the threads in ARCHITECTURE.md", &first_column("ARCHITECTURE.md", "| thread |"), &threads);
}

#[test]
fn every_way_to_name_a_thread_is_found() {
    for code in [
        "Builder::new()\n    .name(\"kv-one\".to_owned())",
        "runtime.thread_name(\"kv-one\")",
        "threads::spawn(\n    \"one\",\n    core,\n)",
        "threads::spawn_background(\"one\", core, work)",
        "Worker::new(\"one\", core)",
    ] {
        assert_eq!(threads_of(code), Names::from(["kv-one".to_owned()]), "{code}");
    }
    assert_eq!(threads_of("// .name(\"kv-one\")\nout.name(\"field\"); out.name(name)"), Names::new());
}

/// The name that clap makes of a variant: `skip-entry` of `SkipEntry`.
fn in_kebab_case(variant: &str) -> String {
    let mut name = String::new();
    for letter in variant.chars() {
        if letter.is_uppercase() && !name.is_empty() {
            name.push('-');
        }
        name.push(letter.to_ascii_lowercase());
    }
    name
}

/// The variants of the file's `Subcommand`, if it has one.
fn subcommands_of(text: &str) -> Vec<String> {
    let is_derive = |line: &str| line.starts_with("#[derive(") && line.contains("Subcommand");
    let body = text.lines().skip_while(|line| !is_derive(line)).take_while(|line| *line != "}");
    let variants =
        body.filter_map(|line| line.strip_prefix("    ")).filter(|line| line.starts_with(char::is_uppercase));
    variants.filter_map(|line| line.split(['(', ' ', ',']).next()).map(in_kebab_case).collect()
}

#[test]
fn the_readme_of_kv_node_lists_every_subcommand() {
    let mut commands = Names::new();
    for command in subcommands_of(&read("kv-node/src/cli/mod.rs")) {
        let module = format!("kv-node/src/cli/{}", command.replace('-', "_"));
        let file = if root().join(format!("{module}.rs")).exists() { ".rs" } else { "/mod.rs" };
        let source = read(&format!("{module}{file}"));
        let below = subcommands_of(&source);
        if below.is_empty() || source.contains("subcommand_negates_reqs") {
            commands.insert(command.clone());
        }
        commands.extend(below.iter().map(|name| format!("{command} {name}")));
    }
    let mut listed = first_column("kv-node/README.md", "| `kv-node` |");
    // A row may also show a command with an option.
    listed.retain(|entry| !entry.split_once(" --").is_some_and(|(command, _)| commands.contains(command)));
    expect_same("the commands in kv-node/README.md", &listed, &commands);
}

#[test]
fn the_page_on_testing_and_the_workflow_list_every_nightly_part() {
    let script = read(".ci/nightly");
    let list = script.split("\nparts=(").nth(1).and_then(|rest| rest.split(')').next()).expect("a list of parts");
    let parts: Names = list.split_whitespace().map(str::to_owned).collect();
    let functions: Names = script.lines().filter_map(|line| line.strip_suffix("() {")).map(str::to_owned).collect();
    expect_same("`parts` in .ci/nightly", &parts, &functions);
    expect_same("the nightly parts in docs/testing.md", &first_column("docs/testing.md", "| nightly part |"), &parts);

    let workflow = read(".github/workflows/ci.yml");
    let list = workflow.split(" part: [").nth(1).and_then(|rest| rest.split(']').next()).expect("a list of jobs");
    let jobs: Names = list.split(',').map(|name| name.trim().to_owned()).collect();
    expect_same("the nightly jobs in .github/workflows/ci.yml", &jobs, &parts);
}

#[test]
fn the_version_of_kv_node_depends_on_every_crate_of_the_product() {
    let script = read("kv-node/build.rs");
    let paths = script.lines().filter_map(|line| line.strip_prefix("    \"")?.strip_suffix("src\","));
    let name = |directory: &Path| directory.canonicalize().expect("it exists").display().to_string();
    let listed: Names = paths.map(|path| name(&root().join("kv-node").join(path))).collect();
    let roots = product_files().into_iter().filter(|path| path.ends_with("src/lib.rs"));
    let crates: Names = roots.filter_map(|path| Some(name(path.parent()?.parent()?))).collect();
    expect_same("`SOURCES` in kv-node/build.rs", &listed, &crates);
}

/// Lower the number when a file gets its annotations, or goes.
#[test]
fn the_list_of_untyped_python_does_not_grow() {
    let list = read(".ci/untyped.txt");
    let paths: Vec<&str> = list.lines().filter(|line| !line.starts_with('#')).collect();
    assert_eq!(paths.len(), 29, "a new Python source needs type annotations");
    for path in paths {
        assert!(root().join(path).is_file(), "remove {path} from .ci/untyped.txt");
    }
}
