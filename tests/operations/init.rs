//! The files that `kv-node init` writes, and what it refuses. `manual/setup.rs` runs their cluster.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use crate::cluster::{kv_node, require};

const FLAGS: &str = "--max-memory 1gb --archive s3://bucket/kv";

/// Runs a program in `dir`, without a terminal, and returns what it prints.
fn run(dir: &Path, program: impl AsRef<Path>, line: &str) -> Result<String, String> {
    let mut command = Command::new(program.as_ref());
    let output = command.args(line.split(' ')).current_dir(dir).stdin(Stdio::null()).output().expect("it runs");
    let printed = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    if output.status.success() { Ok(printed) } else { Err(printed) }
}

fn init(dir: &Path, line: &str) -> Result<String, String> {
    run(dir, kv_node(), &format!("init {line}"))
}

/// All files below `dir`, with their contents.
fn files(dir: &Path) -> BTreeMap<PathBuf, String> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(dir).expect("a directory") {
        let path = entry.expect("an entry").path();
        if path.is_dir() {
            found.extend(files(&path));
        } else {
            found.insert(path.clone(), fs::read_to_string(path).expect("text"));
        }
    }
    found
}

fn expect_lines(path: &Path, lines: &[&str]) {
    let text = fs::read_to_string(path).expect("text");
    for line in lines {
        assert!(text.lines().any(|found| found.trim() == *line), "{line} is not in\n{text}");
    }
}

/// Sets up two clusters, and moves their folders to `moved 0` and `moved 1`, where they must work.
fn init_every_kind_of_host(home: &Path) -> [PathBuf; 2] {
    // HAProxy would look up any other name than localhost.
    let clusters = ["10.0.0.1:6379,2001:DB8::2 [2001:db8::3]:7005", "localhost localhost:7002 [::1]:7003"];
    [0, 1].map(|number| {
        let hosts = clusters[number];
        init(home, &format!("{hosts} {FLAGS} --load-balancer [2001:db8::9]:6380 --dir {number}")).expect("valid");
        let moved = home.join(format!("moved {number}"));
        fs::rename(home.join(number.to_string()), &moved).expect("moved");
        moved
    })
}

#[test]
#[ignore = "needs Prometheus"]
fn prometheus_accepts_its_files_for_every_kind_of_host() {
    require(&["promtool"]);
    let home = tempfile::tempdir().expect("temporary directory");
    for moved in init_every_kind_of_host(home.path()) {
        run(&moved, "promtool", "check config prometheus/prometheus.yml").expect("valid");
    }
}

#[test]
fn haproxy_and_the_nodes_accept_the_files_for_every_kind_of_host() {
    require(&["haproxy"]);
    let home = tempfile::tempdir().expect("temporary directory");
    for moved in init_every_kind_of_host(home.path()) {
        let checked = run(&moved, "haproxy", "-c -f haproxy/haproxy.cfg").expect("valid");
        assert!(!checked.contains("WARNING"), "{checked}");

        let configurations: Vec<_> = files(&moved).into_keys().filter(|path| path.ends_with("kv-node.toml")).collect();
        assert_eq!(configurations.len(), 3);
        for path in configurations {
            let path = path.strip_prefix(&moved).expect("below it").display();
            let checked = run(&moved, kv_node(), &format!("config check {path}")).expect("valid");
            assert!(!checked.contains("warning"), "{checked}");
        }
    }

    let peers = r#"peers = ["1=10.0.0.1:6479", "2=[2001:db8::2]:7101", "3=[2001:db8::3]:7105"]"#;
    let third = home.path().join("moved 0/kv-node-2001_db8__3/kv-node.toml");
    expect_lines(&third, &["id = 3", "listen = \"[2001:db8::3]:7005\"", "dir = \"/var/lib/kv\"", peers]);
    let addresses = "KV_ADDR=10.0.0.1:6379,[2001:db8::2]:7001,[2001:db8::3]:7005";
    expect_lines(&home.path().join("moved 0/proxy/proxy.env"), &[addresses]);
    let beside_others = home.path().join("moved 1/kv-node-localhost-7002/kv-node.toml");
    expect_lines(&beside_others, &["dir = \"{config-dir}/data\""]);
}

#[test]
fn secrets_are_private_new_and_only_where_they_are_needed() {
    let home = tempfile::tempdir().expect("temporary directory");
    fs::write(home.path().join("s3"), "AWS_ACCESS_KEY_ID=id\nexport AWS_SECRET_ACCESS_KEY='hidden'\n")
        .expect("written");
    let printed = init(home.path(), &format!("db1 db2 db3 {FLAGS} --archive-env-file s3")).expect("valid");
    assert!(!printed.contains("warning") && !printed.contains("hidden"), "{printed}");
    init(home.path(), &format!("db1 db2 db3 {FLAGS} --dir other")).expect("valid");

    let setup = home.path().join("kv-setup");
    let mode = |path: &Path| fs::metadata(path).expect("it exists").permissions().mode() & 0o777;
    assert_eq!([mode(&setup), mode(&setup.join("kv-node-db1"))], [0o700; 2]);
    let all = files(home.path());
    for (name, copies_count) in [
        ("kv-node-db1/cluster.key", 3),
        ("kv-node-db1/archive.env", 3),
        ("kv-node-db1/server.key", 1),
        ("clients/password", 4),
        ("prometheus/kv-password", 1),
        ("proxy/proxy-password", 1),
        ("authority/authority.key", 1),
    ] {
        let secret = all[&setup.join(name)].trim();
        let copies: Vec<_> = all.iter().filter(|(_, text)| text.contains(secret)).map(|(path, _)| path).collect();
        assert_eq!(copies.len(), copies_count, "{copies:?}");
        assert!(copies.iter().all(|path| mode(path) == 0o600) && !printed.contains(secret), "{name}");
    }
    // A machine may resolve its own name to a loopback address.
    expect_lines(&setup.join("kv-node-db2/kv-node.toml"), &["listen = 7001", "peer-listen = 7101", "http = 7201"]);
}

#[test]
fn the_proxy_gets_the_ca_a_login_and_a_job_of_prometheus() {
    let home = tempfile::tempdir().expect("temporary directory");
    let printed = init(home.path(), &format!("db1 db2 db3 {FLAGS} --proxy App1,2001:db8::7")).expect("valid");
    assert!(printed.contains("kv-node proxy") && printed.contains("[2001:db8::7]:kv-proxy-setup"), "{printed}");

    let setup = home.path().join("kv-setup");
    let all = files(&setup);
    assert_eq!(files(&setup.join("proxy")).len(), 5);
    assert_eq!(all[&setup.join("proxy/kv-authority.pem")], all[&setup.join("clients/authority.pem")]);

    let lines = all[&setup.join("proxy/proxy.env")].lines();
    let variables: Vec<&str> = lines.filter(|line| !line.is_empty() && !line.starts_with('#')).collect();
    let expected = [
        "KV_ADDR=db1:7001,db2:7001,db3:7001",
        "KV_TLS_AUTHORITY=/etc/kv-node/kv-authority.pem",
        "KV_USER=proxy",
        "KV_PASSWORD_FILE=/etc/kv-node/proxy-password",
        r#"PROXY_OPTIONS="--http=9101 --shard-ports=6380""#,
    ];
    assert_eq!(variables, expected);
    let targets = r#"- targets: ["app1:9101", "[2001:db8::7]:9101"]"#;
    expect_lines(&setup.join("prometheus/prometheus.yml"), &["- job_name: kv_proxy", targets]);
}

#[test]
fn a_refused_command_names_the_cause_and_changes_nothing() {
    let home = tempfile::tempdir().expect("temporary directory");
    init(home.path(), &format!("db1 db2 db3 {FLAGS}")).expect("valid");
    fs::remove_file(home.path().join("kv-setup/authority/authority.key")).expect("removed");
    let before = files(home.path());

    for (line, cause) in [
        ("a b c FLAGS", "already exists"),
        ("a b c --dir new", "add --max-memory SIZE and --archive ADDRESS"),
        ("a b A FLAGS --dir new", "nodes 1 and 3 would both listen on a:7001"),
        ("a b c d e f g h FLAGS --dir new", "at most 7 voters"),
        ("a a:7002 FLAGS --data-dir /data --dir new", "cannot share a --data-dir"),
        ("a --max-memory 4 --archive none --dir new", "with a unit"),
        ("a --max-memory 1gb --archive backups --dir new", "an absolute path"),
        ("a --max-memory 1gb --archive /var/lib/kv/old --dir new", "outside the data directory"),
        ("a FLAGS --archive-env-file absent --dir new", "cannot use absent"),
        ("a FLAGS --dir kv-setup/clients/password/new", "cannot use kv-setup/clients/password/new"),
        ("--add DB2", "kv-node-db2 is already the folder of that node"),
        ("--add db2:7002", "db2 already has a node"),
        ("--add db4 --dir .", "has no folder of a node"),
        ("--add db4 --max-memory 1gb", "cannot be used with"),
        ("--add db4", "authority.key is missing"),
        ("--replace db1 db4", "authority.key is missing"),
        ("--replace db1", "2 values required"),
        ("--remove-shard 1", "is the only one"),
        ("--remove-shard 2", "node of shard 2"),
        ("--renew", "authority.key is missing"),
        ("--renew db4", "cannot be used with"),
    ] {
        let printed = init(home.path(), &line.replace("FLAGS", FLAGS)).expect_err(line);
        assert!(printed.contains(cause), "{line}: {printed}");
        assert!(files(home.path()) == before && !home.path().join("new").exists(), "{line}");
    }
}

#[test]
fn a_new_node_inherits_what_the_operator_has_changed() {
    require(&["openssl"]);
    let home = tempfile::tempdir().expect("temporary directory");
    init(home.path(), &format!("db1:6379 db2:6379 db3:6379 {FLAGS} --load-balancer kv.example")).expect("valid");
    let setup = home.path().join("kv-setup");
    let newest = setup.join("kv-node-db3/kv-node.toml");
    let changed = fs::read_to_string(&newest).expect("text") + "maxclients = 50\nadvertise = 'db3.example'\n";
    fs::write(&newest, changed).expect("written");
    fs::remove_dir_all(setup.join("kv-node-db1")).expect("removed");
    let before = files(&setup);

    let printed = init(home.path(), "--add db4").expect("valid");
    assert!(
        printed.contains("member add 4=db4:6479") && printed.contains("server node4 db4:6379 port 6579"),
        "{printed}"
    );
    assert!(printed.contains("proxy.env") && printed.contains(" ,db4:6379\n"), "{printed}");
    let after = files(&setup);
    assert!(before.iter().all(|(path, text)| after[path] == *text));

    let new = setup.join("kv-node-db4");
    let peers = r#"peers = ["2=db2:6479", "3=db3:6479", "4=db4:6479"]"#;
    expect_lines(&new.join("kv-node.toml"), &["id = 4", "join = true", "max-clients = 50", peers]);
    assert!(!after[&new.join("kv-node.toml")].contains("advertise"));
    assert_eq!(after[&new.join("cluster.key")], before[&setup.join("kv-node-db2/cluster.key")]);
    for host in ["db4", "kv.example"] {
        let line = format!("verify -CAfile ../clients/authority.pem -x509_strict -verify_hostname {host} server.pem");
        run(&new, "openssl", &line).expect(host);
    }
}

#[test]
fn a_new_node_joins_only_the_shard_that_is_named() {
    let home = tempfile::tempdir().expect("temporary directory");
    init(home.path(), &format!("db1 db2 db3 {FLAGS}")).expect("valid");
    let config = |host: &str| home.path().join(format!("kv-setup/kv-node-{host}/kv-node.toml"));
    for (host, shard) in [("db1", 1), ("db2", 1), ("db3", 2)] {
        let text = fs::read_to_string(config(host)).expect("text");
        fs::write(config(host), format!("{text}shard = {shard}\nshard-peers = '1=db1:7101,2=db3:7101'\n"))
            .expect("written");
    }

    assert!(init(home.path(), "--add db4").is_err_and(|refusal| refusal.contains("choose one with --shard")));
    assert!(init(home.path(), "--add db4 --shard 3").is_err_and(|refusal| refusal.contains("node of shard 3")));
    init(home.path(), "--add db4 --shard 1").expect("valid");
    expect_lines(&config("db4"), &["id = 4", "shard = 1", r#"peers = ["1=db1:7101", "2=db2:7101", "4=db4:7101"]"#]);
}

#[test]
fn retired_machines_and_shards_leave_the_files() {
    let home = tempfile::tempdir().expect("a directory");
    let setup = home.path().join("kv-setup");
    init(home.path(), &format!("db1 db2 db3 {FLAGS} --shards 3")).expect("valid");
    let untouched = files(&setup);
    for (line, cause) in [
        ("--replace db9 db4", "no folder is that of db9"),
        ("--replace db1 db2", "already the folder of that node"),
        ("--replace db1 db1", "already the folder of that node"),
    ] {
        assert!(init(home.path(), line).is_err_and(|printed| printed.contains(cause)), "{line}");
        assert!(files(&setup) == untouched, "{line}");
    }

    init(home.path(), "--remove-shard 2").expect("valid");
    let printed = init(home.path(), "--replace db3 db4").expect("valid");
    assert!(printed.contains("member replace db3 db4:7001 --config /etc/kv/shard-1.toml"), "{printed}");
    assert!(!setup.join("kv-node-db3").exists() && !setup.join("kv-node-db1/shard-2.toml").exists());

    let shard_peers =
        r#"shard-peers = ["1=db1:7101", "1=db2:7101", "1=db4:7101", "3=db1:7103", "3=db2:7103", "3=db4:7102"]"#;
    let peers = r#"peers = ["7=db1:7103", "8=db2:7103", "11=db4:7102"]"#;
    expect_lines(&setup.join("kv-node-db4/shard-3.toml"), &["join = true", "leader-priority = 1", peers, shard_peers]);
    // A restored shard looks for the others at these addresses.
    expect_lines(&setup.join("kv-node-db1/shard-1.toml"), &[&shard_peers.replace("1=db4", "1=db3")]);
    for host in ["db1", "db4"] {
        expect_lines(&setup.join(format!("kv-node-{host}/install.sh")), &["units='kv-node@1 kv-node@3'"]);
    }
    expect_lines(&setup.join("proxy/proxy.env"), &["KV_ADDR=db1:7001,db2:7001,db1:7003,db2:7003,db4:7001,db4:7002"]);
}

#[test]
fn a_shard_is_added_beside_the_nodes_of_others_and_changes_only_their_list_of_shards() {
    let home = tempfile::tempdir().expect("a directory");
    let setup = home.path().join("kv-setup");
    init(home.path(), &format!("db1 db2 db3 {FLAGS} --data-dir /srv/kv")).expect("valid");
    let config = setup.join("kv-node-db1/kv-node.toml");
    let before = fs::read_to_string(&config).expect("text") + "# The operator's remark.\n";
    fs::write(&config, &before).expect("written");

    let untouched = files(&setup);
    for (line, cause) in [
        ("--add-shard db1 db2 db4", "/srv/kv is the data directory of a node on db1: set another --data-dir"),
        ("--add-shard db4 db4", "would both listen on db4:7001"),
        ("--add-shard db1:7101 --data-dir /srv/shards", "would both listen on db1:7101"),
        ("--add-shard", "HOST"),
    ] {
        assert!(init(home.path(), line).is_err_and(|printed| printed.contains(cause)), "{line}");
        assert!(files(&setup) == untouched, "{line}");
    }

    // Release 0.1.6 has written no ports for an unsharded cluster.
    fs::write(setup.join("proxy/proxy.env"), "PROXY_OPTIONS=--http=9101\n").expect("written");
    let printed = init(home.path(), "--add-shard db1 db2 db4 --data-dir /srv/shards").expect("valid");
    assert!(printed.contains("restart each proxy"), "{printed}");
    init(home.path(), "--add-shard db1 db2 db4").expect("valid");
    let peers = r#"shard-peers = ["1=db1:7101", "1=db2:7101", "1=db3:7101", "2=db1:7102", "2=db2:7102", "2=db4:7101", "3=db1:7103", "3=db2:7103", "3=db4:7102"]"#;
    assert_eq!(fs::read_to_string(&config).expect("text"), format!("{before}shard = 1\n{peers}\n"));
    let third = ["id = 8", "shard = 3", peers, "leader-priority = 1", r#"dir = "/srv/shards/shard-3""#];
    expect_lines(&setup.join("kv-node-db2/shard-3.toml"), &third);
    expect_lines(&setup.join("kv-node-db2/install.sh"), &["units='kv-node kv-node@2 kv-node@3'"]);
    expect_lines(&setup.join("proxy/proxy.env"), &[r#"PROXY_OPTIONS="--http=9101 --shard-ports=6380""#]);

    // A new machine gets only its own node, and one with a folder keeps that.
    let printed = init(home.path(), "--add db5 --shard 1").expect("valid");
    assert!(printed.contains("job kv/shard-1") && !setup.join("kv-node-db5/shard-2.toml").exists(), "{printed}");
    init(home.path(), "--add db3 --shard 3").expect("valid");
    expect_lines(&setup.join("kv-node-db3/shard-3.toml"), &["id = 11", "listen = 7002", "join = true"]);
}
