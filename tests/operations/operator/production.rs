//! `kv-node doctor --production` judges a whole cluster, and `kv-node cert` tells the truth about
//! an old CA.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use serde_json::Value;

use super::{findings, json, text};
use crate::cluster::shards::run_shards;
use crate::cluster::{Cluster, Setup, eventually, find_clock_library, kv_node, missing, run_kv_node};

/// Runs the doctor with the settings of node 1, and returns its exit code and its report.
fn doctor(cluster: &Cluster, more: &[&str]) -> (Option<i32>, Value) {
    let own: Vec<&str> = cluster.arguments(1)[1..].iter().map(String::as_str).collect();
    let output = run_kv_node(&[&["doctor", "--json"], &own[..], more].concat());
    (output.status.code(), json(&output))
}

fn has(report: &Value, check: &str, start: &str) -> bool {
    findings(report, check).iter().any(|finding| finding.starts_with(start))
}

/// Waits until `--production` fails with these findings, each a check and the start of its text.
fn expect_problems(cluster: &Cluster, more: &[&str], expected: &[(&str, &str)]) -> Value {
    let (code, report) = eventually("the findings", || {
        let (code, report) = doctor(cluster, &[more, &["--production"]].concat());
        match expected.iter().find(|(check, start)| !has(&report, check, &format!("problem: {start}"))) {
            Some(lacking) => Err(format!("{lacking:?} is not in {report:#}")),
            None => Ok((code, report)),
        }
    });
    assert_eq!((code, &report["production_ready"]), (Some(1), &Value::Bool(false)), "{report:#}");
    report
}

/// Runs `kv-node cert` as it would have run so many days ago, and returns what it prints.
fn make_certificate(dir: &Path, name: &str, age_days: u32) -> Result<String, String> {
    let mut command = Command::new(kv_node());
    command.args(["cert", "--name", name, "--dir"]).arg(dir);
    if age_days > 0 {
        command.env("LD_PRELOAD", find_clock_library().unwrap_or_else(|| missing("libfaketime")));
        command.env("FAKETIME", format!("-{age_days}d"));
    }
    let output = command.output().expect("kv-node runs");
    if output.status.success() { Ok(text(&output)) } else { Err(text(&output)) }
}

fn set_mode(path: &Path, mode: u32) {
    fs::set_permissions(path, fs::Permissions::from_mode(mode)).expect("it is ours");
}

#[test]
fn undone_protections_are_found_with_only_an_address() {
    // The directories above those of the build may be closed to other accounts.
    let home = tempfile::tempdir_in("/tmp").expect("temporary directory");
    let file = home.path().join("password");
    fs::write(&file, "secret").expect("written");
    set_mode(&file, 0o644);
    set_mode(home.path(), 0o700);
    let login = format!("--password-file={}", file.display());
    let mut cluster = Cluster::prepare_one();
    cluster.run_with(1, &[&login, "--ignore-other-clusters"]);
    let address = cluster.address(1);
    let doctor = || run_kv_node(&["doctor", "--production", "--json", "--addr", &address, &login]);

    eventually("a user without a password, and too high a limit", || {
        let mut client = redis::Client::open(format!("redis://:secret@{address}"))?.get_connection()?;
        redis::cmd("ACL").arg(&["SETUSER", "idle", "on", "nopass"]).exec(&mut client)?;
        redis::cmd("ACL").arg(&["SETUSER", "trial", "on", "nopass", "+get", "~*"]).exec(&mut client)?;
        redis::cmd("CONFIG").arg(&["SET", "maxmemory", "100000gb"]).exec(&mut client)
    });
    assert_eq!(findings(&json(&doctor()), "secrets"), [""; 0], "the directory is closed");

    set_mode(home.path(), 0o755);
    let expected = [
        ("machine", "skipped: the disks, ports"),
        ("voters", "problem: node 1: there are fewer than three voters"),
        ("access", "problem: node 1: any password logs in as trial, with"),
        ("maxmemory", "problem: node 1: the limit of"),
        ("secrets", "problem: node 1: other accounts on the machine can read"),
        ("settings", "problem: node 1: --ignore-other-clusters is still set"),
    ];
    eventually("all findings", || {
        let report = json(&doctor());
        if expected.iter().all(|(check, start)| has(&report, check, start)) { Ok(()) } else { Err(report) }
    });
    assert_eq!(doctor().status.code(), Some(1));
}

#[test]
fn a_secured_cluster_passes_until_a_node_differs_or_is_down() {
    let home = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("temporary directory");
    let dir = home.path().display();
    make_certificate(home.path(), "node", 0).expect("a certificate");
    let settings = format!(
        "cluster-key-file = '{dir}/key'\npassword-file = '{dir}/password'\nmax-memory = '10mb'\n\
         archive = '{dir}/archive'\nserver-cert = '{dir}/node.pem'\nserver-key = '{dir}/node.key'\n\
         client-authority = '{dir}/authority.pem'"
    );
    for (name, contents) in [("node.toml", &*settings), ("key", &"1".repeat(64)), ("password", "secret")] {
        fs::write(home.path().join(name), contents).expect("written");
        set_mode(&home.path().join(name), 0o600);
    }
    let mut cluster =
        Cluster::prepare(Setup { arguments: vec![format!("--config={dir}/node.toml")], ..Setup::default() });
    (1..=3).for_each(|id| cluster.run(id));

    let report = eventually("the cluster passes", || match doctor(&cluster, &["--production"]) {
        (Some(0), report) => Ok(report),
        (_, report) => Err(format!("{report:#}")),
    });
    assert_eq!(report["production_ready"], true);
    for check in ["peer port", "access", "maxmemory", "differences"] {
        assert!(has(&report, check, "ok: nodes 1, 2, 3: "), "{check}: {report:#}");
    }
    assert!(has(&report, "backup", "warning: nodes 1, 2, 3: only one disk has the archive"), "{report:#}");

    cluster.kill(3);
    let report = expect_problems(&cluster, &[], &[("nodes", &format!("node 3 ({}) cannot be", cluster.address(3)))]);
    assert!(has(&report, "peer port", "ok: nodes 1, 2: "), "{report:#}");

    cluster.run_with(3, &["--peer-transition", "--hold-upgrade", "--databases=4", &format!("--archive={dir}")]);
    let expected = [
        ("peer port", "node 3: --peer-transition is set"),
        ("upgrade", "node 3: --hold-upgrade is set"),
        ("differences", r#"databases is "16" on nodes 1, 2, but "4" on node 3"#),
        ("backup", "nodes 1, 2, 3: the archive is a local directory"),
    ];
    expect_problems(&cluster, &[], &expected);
}

#[test]
fn open_shards_fail_only_with_the_option() {
    let mut shards = [(); 2].map(|()| Cluster::prepare_one());
    run_shards(&mut shards);
    let sharding = crate::cluster::shards::shard_arguments(&shards, 0);
    let sharding = [&*sharding[0], &*sharding[1]];
    let checks = ["peer port", "access", "maxmemory", "backup"];

    let (code, report) = doctor(&shards[0], &sharding);
    assert_eq!((code, &report["works"]), (Some(0), &Value::Bool(true)), "{report:#}");
    let nodes = "node 1 of shard 1 and node 1 of shard 2: ";
    assert!(checks.iter().all(|check| has(&report, check, &format!("warning: {nodes}"))), "{report:#}");

    let both = checks.map(|check| (check, nodes));
    let report = expect_problems(&shards[0], &sharding, &both);
    let all = report["findings"].as_array().expect("findings");
    assert!(all.iter().all(|finding| finding["level"] == "ok" || finding["advice"].is_string()), "{report:#}");

    shards[1].kill(1);
    expect_problems(&shards[0], &sharding, &[("nodes", "shard 2 cannot be judged"), ("shards", "shard 2 is unav")]);
    shards[0].kill(1);
    expect_problems(&shards[0], &sharding, &[("nodes", "no node has answered")]);
}

#[test]
fn the_end_of_a_ca_is_the_end_of_its_certificates() {
    let home = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("temporary directory");
    let first = make_certificate(home.path(), "old", 360).expect("a certificate");
    assert!(first.contains("valid for 365 days") && !first.contains("warning"), "{first}");
    let renewed = make_certificate(home.path(), "new", 0).expect("a certificate");
    assert!(renewed.contains("valid for 5 days") && renewed.contains("warning: the CA expires in 5 days"), "{renewed}");

    let files = [("cert", "new.pem"), ("key", "new.key"), ("authority", "authority.pem")];
    let options = files.map(|(option, name)| format!("--peer-{option}={}", home.path().join(name).display()));
    let options = options.each_ref().map(String::as_str);
    let mut cluster = Cluster::prepare_one();
    cluster.run_with(1, &options);
    expect_problems(&cluster, &options, &[("certificates", "a CA of --peer-cert of node 1 expires in 4d 23h")]);

    let expired = home.path().join("expired");
    make_certificate(&expired, "old", 400).expect("a certificate");
    let refusal = make_certificate(&expired, "new", 0).expect_err("the CA has expired");
    assert!(refusal.contains("(it has expired): choose another --dir"), "{refusal}");
}
