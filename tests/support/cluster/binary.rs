//! The programs under test. Cargo gives a test only the binaries of its own package, so the others
//! are built here, once.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

use serde_json::Value;

/// Path of the `kv-node` binary, built with the profile of the test. To test another one, such as
/// that of a package, name it in the environment variable `KV_NODE_BINARY`.
pub fn kv_node() -> &'static Path {
    static BINARY: OnceLock<PathBuf> = OnceLock::new();
    let is_kv_node = |(_, path): &(String, PathBuf)| path.file_stem().is_some_and(|name| name == "kv-node");
    BINARY.get_or_init(|| match std::env::var_os("KV_NODE_BINARY") {
        Some(path) => std::path::absolute(path).expect("a path"),
        None => build("--test=binary").into_iter().find(is_kv_node).expect("cargo names the binary").1,
    })
}

/// Names and paths of all benches, built with the profile of the test.
pub fn benches() -> Vec<(String, PathBuf)> {
    build("--bench=*")
}

/// Cargo, as if it were run by hand. The variables that cargo and `.ci/timed` set for a test would
/// make it run build scripts again, and then rebuild many crates.
pub fn cargo() -> Command {
    let mut command = Command::new(env!("CARGO"));
    for (name, _) in std::env::vars_os() {
        let is_of_package = |name: &str| name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_");
        if name.to_str().is_some_and(|name| is_of_package(name) || ["OUT_DIR", "RUSTC_BOOTSTRAP"].contains(&name)) {
            command.env_remove(name);
        }
    }
    command
}

/// Builds the targets that `option` selects. Returns names and paths of all executables.
fn build(option: &str) -> Vec<(String, PathBuf)> {
    let mut command = cargo();
    // The same packages and profile as `cargo test`, so that its crates are used. Other packages
    // could compile all dependencies again, with other features.
    command.current_dir(env!("CARGO_MANIFEST_DIR"));
    command.args(["test", "--no-run", "--quiet", "--message-format=json", option]);
    // A program can tell its profile by the debug assertions.
    if !cfg!(debug_assertions) {
        command.arg("--release");
    }
    let output = command.output().expect("cargo runs");
    assert!(output.status.success(), "{option} does not build:\n{}", String::from_utf8_lossy(&output.stderr));
    let messages = String::from_utf8_lossy(&output.stdout).into_owned();
    let messages = messages.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    let executable = |message: Value| {
        let path = PathBuf::from(message["executable"].as_str()?);
        Some((message["target"]["name"].as_str()?.to_owned(), path))
    };
    messages.filter_map(executable).collect()
}
