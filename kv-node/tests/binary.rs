//! Tests the `kv-node` binary. The whole-system tests use the same binary, which cargo builds for
//! this test: see `tests/support/cluster/binary.rs` in the root package.

use std::process::Command;

/// What it prints.
fn run(arguments: &[&str]) -> String {
    let output = Command::new(env!("CARGO_BIN_EXE_kv-node")).args(arguments).output().expect("it runs");
    assert!(output.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).expect("text")
}

/// The commit follows, where it is known.
#[test]
fn it_prints_its_version() {
    let text = run(&["--version"]);
    let rest = text.trim_end().strip_prefix(concat!("kv-node ", env!("CARGO_PKG_VERSION")));
    let is_commit = |rest: &str| rest.is_empty() || rest.starts_with(" (") && rest.ends_with(')');
    assert!(rest.is_some_and(is_commit), "{text}");
}

#[test]
fn shells_and_manuals_know_its_commands() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let completions = dir.path().join("kv-node.bash");
    std::fs::write(&completions, run(&["completions", "bash"])).expect("written");
    let words = r#"source "$0"; known=$(complete -p kv-node); known=${known#*-F }; COMP_WORDS=(kv-node stat); COMP_CWORD=1
                   ${known%% *} kv-node stat kv-node; echo "${COMPREPLY[@]}""#;
    let output = Command::new("bash").args(["-c", words]).arg(&completions).output().expect("bash runs");
    assert_eq!(String::from_utf8_lossy(&output.stdout), "status\n", "{}", String::from_utf8_lossy(&output.stderr));

    run(&["man", "--to", dir.path().to_str().expect("a plain path")]);
    let page = std::fs::read_to_string(dir.path().join("kv-node-serve.1")).expect("a page for each command");
    for text in [r"\-\-listen", "PASSWORDS AND TLS", r"also named \-\-server\-cert"] {
        assert!(page.contains(text), "{text} is not in\n{page}");
    }
}

#[test]
fn the_help_is_brief_or_complete_and_needs_no_file() {
    assert!(run(&["--help"]).contains("Commands to inspect a cluster:\n  status "));
    let brief = run(&["serve", "--config", "missing.toml", "-h"]);
    assert!(brief.lines().count() <= 24 && brief.contains("--peers") && !brief.contains("--archive"), "{brief}");
    let full = run(&["help", "serve"]);
    assert!(full.contains("--archive") && full.contains("[env: KV_PEERS]") && full.contains("--maxmemory]"), "{full}");
}
