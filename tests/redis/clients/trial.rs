//! `kv-node cert`, and a cluster that uses its files. The commands that both print are run as they
//! stand: a user pastes them.

use std::io::{BufRead, BufReader};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Command, Output, Stdio};

use crate::cluster::{Process, Timeouts, eventually, free_port_block, kv_node, require};

/// Makes certificates in a directory whose name needs quotes.
fn cert(home: &Path, arguments: &[&str]) -> Output {
    let mut command = Command::new(kv_node());
    command.arg("cert").args(arguments).current_dir(home).stdin(Stdio::null());
    command.args(["--dir", "my certs"]).output().expect("it runs")
}

fn text(output: &[u8]) -> String {
    String::from_utf8_lossy(output).into_owned()
}

/// The printed command that has these words.
fn printed<'a>(lines: &'a [String], words: &str) -> &'a str {
    let found = lines.iter().find(|line| line.starts_with("  ") && line.contains(words));
    found.unwrap_or_else(|| panic!("no command with {words:?} in {lines:#?}")).trim()
}

/// `kv-node cluster`, and what it prints until its last line.
struct Trial {
    child: Process,
    lines: Vec<String>,
}

impl Trial {
    /// Runs a printed command, with other ports and variables that several nodes cannot share.
    fn start(home: &Path, command: &str) -> Trial {
        let port = free_port_block();
        let mut shell = Command::new("sh");
        Timeouts::Long.apply(&mut shell, 3);
        shell.args(["-c", &format!("exec {command} --dir data --port {port}")]).current_dir(home);
        shell.envs([("KV_HTTP", "127.0.0.1:1"), ("KV_JOIN", "true"), ("KV_ADVERTISE", "nowhere:1")]);
        shell.env("KV_HTTP_LISTEN", "127.0.0.1:1");
        shell.env("KV_CONFIG", "missing.toml").stdin(Stdio::null()).stdout(Stdio::piped());
        let mut child = Process::start_supervisor(&mut shell);
        let output = BufReader::new(child.stdout.take().expect("piped"));
        let mut trial = Trial { child, lines: Vec::new() };
        for line in output.lines().map_while(Result::ok) {
            let is_last = line.starts_with("Ctrl-C");
            trial.lines.push(line);
            if is_last {
                return trial;
            }
        }
        panic!("the cluster ended before it had a leader: {:#?}", trial.lines);
    }
}

/// Everybody on a machine can read the arguments of all processes.
fn expect_no_secret_in_process_list(cluster: u32) {
    let nodes = std::fs::read_to_string(format!("/proc/{cluster}/task/{cluster}/children")).expect("a list");
    let lines = nodes.split_whitespace().map(|node| std::fs::read_to_string(format!("/proc/{node}/cmdline")));
    let lines: Vec<String> = lines.map(|line| line.expect("it runs")).collect();
    assert_eq!(lines.len(), 3, "{lines:?}");
    assert!(lines.iter().all(|line| line.contains("--password-file") && !line.contains("secret")), "{lines:?}");
}

#[test]
fn a_trial_with_tls_works_with_the_printed_commands() {
    let home = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("temporary directory");
    let made = cert(home.path(), &["Db1.example.org", "[2001:db8::1]"]);
    assert!(made.status.success(), "{}", text(&made.stderr));
    let lines: Vec<String> = text(&made.stdout).lines().map(str::to_owned).collect();
    assert!(lines[0].contains("localhost, 127.0.0.1, ::1, db1.example.org, 2001:db8::1"), "{lines:?}");
    for key in ["authority.key", "node.key"] {
        let mode = std::fs::metadata(home.path().join("my certs").join(key)).expect("it is there").permissions().mode();
        assert_eq!(mode & 0o777, 0o600, "{key}");
    }

    std::fs::write(home.path().join("password"), "secret\n").expect("written");
    let command = printed(&lines, " cluster ");
    let trial = Trial::start(
        home.path(),
        &format!("{command} --client-authority 'my certs/authority.pem' --password-file password"),
    );
    let run = |words: &str| {
        let output = Command::new("sh").args(["-c", printed(&trial.lines, words)]).current_dir(home.path()).output();
        let output = output.expect("it runs");
        if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr)) }
    };
    for command in ["status", "verify"] {
        eventually(command, || run(&format!(" {command} ")));
    }
    expect_no_secret_in_process_list(trial.child.id());
    require(&["redis-cli"]);
    eventually("a write", || run("set greeting").and_then(|out| if out == "OK\n" { Ok(()) } else { Err(out) }));
    assert_eq!(run("get greeting").as_deref(), Ok("hello\n"));
}

#[test]
fn certificates_are_never_overwritten() {
    let home = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("temporary directory");
    let (first, files) = (cert(home.path(), &[]), home.path().join("my certs"));
    assert!(first.status.success(), "{}", text(&first.stderr));
    let read = |name: &str| std::fs::read_to_string(files.join(name)).expect("readable");
    let names = ["authority.pem", "authority.key", "node.pem", "node.key"];
    let before = names.map(read);
    let again = cert(home.path(), &[]);
    assert!(
        !again.status.success() && text(&again.stderr).contains("node.pem already exists"),
        "{}",
        text(&again.stderr)
    );
    let other = cert(home.path(), &["--name", "client"]);
    assert!(other.status.success(), "the authority issues another one: {}", text(&other.stderr));
    assert_eq!(names.map(read), before);

    std::fs::remove_file(files.join("authority.pem")).expect("removed");
    let half = cert(home.path(), &["--name", "third"]);
    assert!(text(&half.stderr).contains("authority.key exists without"), "{}", text(&half.stderr));
    assert!(!files.join("third.key").exists());
}

/// Python's strictest checks are those that newer releases make by default.
#[test]
fn strict_clients_accept_the_certificates() {
    require(&["python3"]);
    let home = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("temporary directory");
    assert!(cert(home.path(), &["db1.example.org"]).status.success());
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/redis/clients/strict_tls.py");
    let output = Command::new("python3").arg(script).arg(home.path().join("my certs")).output().expect("it runs");
    assert!(output.status.success(), "{}", text(&output.stderr));
}
