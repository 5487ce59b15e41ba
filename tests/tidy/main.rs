//! Checks of the source tree that no compiler makes.

mod api;
mod benches;
mod layers;
mod levels;
mod lists;
mod plain;
mod tasks;
mod types;

use std::path::{Path, PathBuf};

/// The most lines of code in a source file. Split a longer one by topic.
const FILE_LINES_MAX: usize = 600;
/// The most lines of code in a function outside of tests.
const FUNCTION_LINES_MAX: usize = 80;
/// The most columns of a comment.
const COMMENT_COLUMNS_MAX: usize = 100;

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

fn rust_files(directory: &Path, found: &mut Vec<PathBuf>) {
    for entry in std::fs::read_dir(directory).expect("readable directory") {
        let path = entry.expect("readable entry").path();
        if path.is_dir() {
            // Skips the files of builds, and installed libraries.
            if !["target", "node_modules", "site-packages"].iter().any(|name| path.ends_with(name)) {
                rust_files(&path, found);
            }
        } else if path.extension().is_some_and(|e| e == "rs") {
            found.push(path);
        }
    }
}

fn sources() -> Vec<PathBuf> {
    let mut found = Vec::new();
    for part in ["kv-wal", "kv-store", "kv-repl", "kv-node", "benches", "tests"] {
        rust_files(&root().join(part), &mut found);
    }
    assert!(found.len() > 10, "the walk found too few files");
    found
}

/// Blank lines and comments do not count, so that no limit makes code dense.
fn code_lines_count<'a>(lines: impl Iterator<Item = &'a str>) -> usize {
    lines.map(str::trim_start).filter(|line| !line.is_empty() && !line.starts_with("//")).count()
}

#[test]
fn no_file_is_too_long() {
    for path in sources() {
        let lines = code_lines_count(std::fs::read_to_string(&path).expect("utf-8 source").lines());
        assert!(lines <= FILE_LINES_MAX, "{}: {lines} lines, limit {FILE_LINES_MAX}", path.display());
    }
}

/// Code, tables and drawings within comments may be wider.
#[test]
fn no_comment_is_too_wide() {
    let mut wide = Vec::new();
    for path in sources() {
        let text = std::fs::read_to_string(&path).expect("utf-8 source");
        let mut is_code = false;
        for (number, line) in text.lines().enumerate() {
            let Some(comment) = line.trim_start().strip_prefix("//") else {
                // An example can begin in a file of its own.
                is_code = line.contains("include_str!");
                continue;
            };
            let comment = comment.trim_start_matches(['/', '!']).trim_start();
            is_code ^= comment.starts_with("```");
            let is_prose = !is_code && !comment.starts_with('|') && !comment.contains("   ");
            if is_prose && line.chars().count() > COMMENT_COLUMNS_MAX {
                wide.push(format!("{}:{}", path.display(), number + 1));
            }
        }
    }
    assert!(wide.is_empty(), "more than {COMMENT_COLUMNS_MAX} columns:\n{}", wide.join("\n"));
}

/// The code of a file without its unit tests.
fn without_tests(text: &str) -> &str {
    text.split("\nmod tests {").next().expect("the first part")
}

fn is_test(path: &Path) -> bool {
    let name = path.strip_prefix(root()).expect("below the root").to_string_lossy();
    name.contains("/tests") || name.contains("/testing") || !name.contains("/src/")
}

/// rustfmt puts the closing brace of a function below the first column of its head.
#[test]
fn no_function_is_too_long() {
    let mut long = Vec::new();
    for path in sources().iter().filter(|path| !is_test(path)) {
        let text = std::fs::read_to_string(path).expect("utf-8 source");
        let lines: Vec<&str> = without_tests(&text).lines().collect();
        for (first, line) in lines.iter().enumerate() {
            let indent = line.len() - line.trim_start().len();
            let head = line.trim_start().strip_prefix("pub").map_or(line.trim_start(), |rest| {
                rest.strip_prefix("(crate)").or(rest.strip_prefix("(super)")).unwrap_or(rest).trim_start()
            });
            if !["fn ", "async fn ", "const fn "].iter().any(|start| head.starts_with(start)) {
                continue;
            }
            let signature = lines[first..].iter().position(|line| line.ends_with(['{', '}', ';']));
            let body = first + signature.expect("a function has an end");
            if !lines[body].ends_with('{') {
                continue;
            }
            let end = format!("{}}}", " ".repeat(indent));
            let last = first + lines[first..].iter().position(|line| *line == end).expect("a closing brace");
            let count = code_lines_count(lines[first..=last].iter().copied());
            let place = format!("{}:{}", path.display(), first + 1);
            if count > FUNCTION_LINES_MAX {
                long.push(format!("{place}: {count} lines"));
            }
        }
    }
    assert!(long.is_empty(), "more than {FUNCTION_LINES_MAX} lines:\n{}", long.join("\n"));
}

/// `unsafe` is in one file of kv-wal, and every other crate forbids it. The benchmarks of other
/// products, which are never built with the crates, may use it, and so may the simulated server's
/// clock, whose file says why.
#[test]
fn unsafe_is_in_one_file() {
    for path in sources() {
        let text = std::fs::read_to_string(&path).expect("utf-8 source");
        let uses = text.lines().any(|line| {
            let code = line.split("//").next().unwrap_or("");
            code.contains("unsafe {") || code.contains("unsafe fn") || code.contains("unsafe impl")
        });
        let measures = path.starts_with(root().join("benches/peers"));
        let files = ["kv-wal/src/map.rs", "kv-node/server/tests/simulation/system.rs", "tests/tidy/main.rs"];
        let allowed = measures || files.iter().any(|file| path.ends_with(file));
        assert!(allowed || !uses, "{}: unsafe outside kv-wal/src/map.rs", path.display());
    }
    for (name, folder, _) in layers::CRATES.into_iter().filter(|(name, ..)| *name != "kv-wal") {
        let lib = std::fs::read_to_string(root().join(folder).join("src/lib.rs")).expect("lib.rs");
        assert!(lib.contains("#![forbid(unsafe_code)]"), "{name} must forbid unsafe code");
    }
}

/// Each crate keeps what differs between operating systems in its `src/system.rs`.
#[test]
fn only_one_module_of_a_crate_knows_the_operating_system() {
    let marks = ["target_os", "target_vendor", "is_linux", "os::linux", "\"/proc", "\"/sys/"];
    // kv-wal exports its switch to the other crates.
    let is_exempt = |path: &Path| path.ends_with("src/system.rs") || path.ends_with("kv-wal/src/unstable.rs");
    for path in plain::product_files().iter().filter(|path| !is_exempt(path)) {
        let text = std::fs::read_to_string(path).expect("utf-8 source");
        for mark in marks {
            assert!(!without_tests(&text).contains(mark), "{}: move the use of {mark} to system.rs", path.display());
        }
    }
}

/// Whether `text` has the words of a quoted message in order. `...` and upper-case words stand for
/// its variable parts.
fn has_message(text: &str, quoted: &str) -> bool {
    let is_variable = |word: &str| word == "..." || word.chars().all(|c| c.is_ascii_uppercase());
    let mut rest = text;
    quoted.split_whitespace().map(|word| word.trim_matches([':', ',', ';'])).filter(|word| !is_variable(word)).all(
        |word| {
            let found = rest.find(word.trim_matches('.'));
            rest = &rest[found.unwrap_or(0)..];
            found.is_some()
        },
    )
}

/// Operators search the manual for the text of a message.
#[test]
fn the_messages_in_the_manual_exist() {
    let read =
        |path: &PathBuf| without_tests(&std::fs::read_to_string(path).expect("utf-8 source")).replace("\\\n", "");
    let code: String = sources().iter().filter(|path| !is_test(path)).map(read).collect();
    let lines: Vec<&str> =
        code.lines().filter(|line| line.contains('"') && !line.trim_start().starts_with("//")).collect();
    let page = std::fs::read_to_string(root().join("docs/troubleshooting.md")).expect("the page");
    let tables = page.split("\n\n").filter(|paragraph| paragraph.starts_with("| message | action |"));
    let cells = tables.flat_map(str::lines).filter_map(|row| row.split(" | ").next());
    let quoted: Vec<&str> = cells.flat_map(|cell| cell.split('`').skip(1).step_by(2)).collect();
    assert!(quoted.len() > 20, "only {} messages were found on the page", quoted.len());
    let unknown: Vec<&str> =
        quoted.into_iter().filter(|quoted| !lines.iter().any(|line| has_message(line, quoted))).collect();
    assert!(unknown.is_empty(), "docs/troubleshooting.md quotes messages that no code has: {unknown:#?}");
}

/// Programs that use the crates do not inherit these settings, so tests must not depend on them.
#[test]
fn tests_have_the_assertions_of_a_default_debug_build() {
    let manifest = std::fs::read_to_string(root().join("Cargo.toml")).expect("the manifest");
    let is_for_tests = |table: &&str| table.starts_with("profile.dev") || table.starts_with("profile.test");
    for table in manifest.split("\n[").filter(is_for_tests) {
        assert!(!table.contains("debug-assertions") && !table.contains("overflow-checks"), "[{table}");
    }
}
