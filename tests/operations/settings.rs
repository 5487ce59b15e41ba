//! The settings of a node come from flags, variables and a file.

use std::path::Path;
use std::process::{Command, Output, Stdio};

use crate::cluster::{Cluster, Setup, free_port, kv_node};

/// Runs `kv-node config`. Other variables of this process that look like settings are no matter.
fn config(arguments: &[&str], variables: &[(&str, &str)]) -> Output {
    let mut command = Command::new(kv_node());
    command.arg("config").args(arguments).envs(variables.iter().copied()).stdin(Stdio::null());
    command.output().expect("kv-node runs")
}

fn text(output: &[u8]) -> String {
    String::from_utf8_lossy(output).into_owned()
}

fn example() -> String {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("docs/kv-node.toml").display().to_string()
}

#[test]
fn flags_go_before_variables_and_variables_before_the_file() {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("temporary directory");
    let path = dir.path().join("all.toml");
    let file = "id = 1\ndir = 'd'\nlisten = 7001\npeer-listen = 7101\npeers = ['1=h:1']\n\
                max-clients = 5\nwrite-timeout-ms = '3s'\njoin = true\nhold-upgrade = false\n";
    std::fs::write(&path, file).expect("written");
    let path = path.to_str().expect("a plain path");
    let variables = [
        ("KV_CONFIG", path),
        ("KV_MAX_CLIENTS", "6"),
        ("KV_WRITE_TIMEOUT_MS", "7s"),
        ("KV_HOLD_UPGRADE", "yes"),
        ("KV_HTTP", ""),
        ("KV_PORT", "tcp://10.0.0.1:7001"),
    ];
    let printed = config(&["print", "--max-clients", "7"], &variables);
    let lines = text(&printed.stdout);
    let words: Vec<String> = lines.lines().map(|line| line.split_whitespace().collect::<Vec<_>>().join(" ")).collect();
    for expected in [
        "max-clients = 7 # --max-clients",
        "write-timeout-ms = \"7s\" # KV_WRITE_TIMEOUT_MS",
        "hold-upgrade = true # KV_HOLD_UPGRADE",
        "join = true # file",
        "peers = \"1=h:1\" # file",
        "script-timeout-ms = \"5s\" # default",
        "# http is not set",
    ] {
        assert!(words.iter().any(|line| line == expected), "{expected} is not in\n{lines}{}", text(&printed.stderr));
    }
    // What is printed is a file with the same settings.
    let again = dir.path().join("again.toml");
    std::fs::write(&again, &lines).expect("written");
    let printed = config(&["print", "--config", again.to_str().expect("a plain path")], &[]);
    let values = |lines: &str| lines.lines().map(|line| line.split('#').next().map(str::to_owned)).collect::<Vec<_>>();
    assert_eq!(values(&text(&printed.stdout)), values(&lines), "{}", text(&printed.stderr));
}

/// Runs `kv-node config print` with a file that has the required settings and `more`. Returns its
/// output with single spaces, or its error.
fn print(more: &str, flags: &[&str], variables: &[(&str, &str)]) -> Result<String, String> {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("temporary directory");
    let path = dir.path().join("node.toml");
    let file = format!("id = 1\ndir = 'd'\nlisten = 7001\npeer-listen = 7101\npeers = ['1=h:1']\n{more}");
    std::fs::write(&path, file).expect("written");
    let output = config(&[&["print", "--config", path.to_str().expect("a plain path")], flags].concat(), variables);
    if !output.status.success() {
        return Err(text(&output.stderr));
    }
    Ok(text(&output.stdout).split_whitespace().collect::<Vec<_>>().join(" "))
}

#[test]
fn an_alias_is_the_same_setting_as_a_flag_a_variable_and_a_key() {
    for (first, alias, others) in [
        ("client-cert", "server-cert", "client-key = 'k'"),
        ("client-key", "server-key", "server-cert = 'c'"),
        ("max-memory", "maxmemory", ""),
        ("max-clients", "maxclients", ""),
        ("write-timeout-ms", "request-timeout-ms", ""),
        ("http", "http-listen", ""),
        ("sentinel-name", "sentinel-master-name", ""),
    ] {
        let variable = |name: &str| format!("KV_{}", name.to_uppercase().replace('-', "_"));
        let expect = |keys: String, flags: &[&str], variables: &[(&str, &str)], source: &str| {
            let printed = print(&format!("{others}\n{keys}"), flags, variables).expect("the settings are valid");
            assert!(printed.contains(&format!(" {first} = 5 # {source} ")), "{first} from {source}: {printed}");
        };
        expect(format!("{alias} = 5"), &[], &[], "file");
        for (upper, lower) in [(alias, first), (first, alias)] {
            let flag = format!("--{upper}");
            expect(format!("{lower} = 6"), &[], &[(&variable(upper), "5"), (&variable(lower), "")], &variable(upper));
            expect(format!("{lower} = 6"), &[&flag, "5"], &[(&variable(lower), "7")], &flag);
        }
    }
}

#[test]
fn both_names_of_a_setting_must_have_the_same_value() {
    let with_both = |value: &str| {
        [
            (print(&format!("max-memory = 5\nmaxmemory = {value}"), &[], &[]), "line 7: max-memory and maxmemory"),
            (print("", &["--max-memory=5", "--maxmemory", value], &[]), "--max-memory and --maxmemory"),
            (print("", &[], &[("KV_MAX_MEMORY", "5"), ("KV_MAXMEMORY", value)]), "KV_MAX_MEMORY and KV_MAXMEMORY"),
        ]
    };
    for (printed, names) in with_both("5") {
        assert!(printed.expect(names).contains(" max-memory = 5 # "), "{names}");
    }
    for (printed, names) in with_both("6") {
        let error = printed.expect_err(names);
        let cause = format!("{names} are two names of one setting, but have the different values \"5\" and \"6\"");
        assert!(error.contains(&cause), "{error}");
    }
    let error = print("", &[], &[("KV_MAXCLIENTS", "0")]).expect_err("it is too low");
    assert!(error.contains("variable KV_MAXCLIENTS"), "{error}");
    let error = print("server-cert = 'c'", &[], &[]).expect_err("the key is missing");
    assert!(error.contains("--client-key is also named --server-key"), "{error}");
}

#[test]
fn drop_in_turns_on_the_settings_that_are_not_set() {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("temporary directory");
    let path = dir.path().join("node.toml");
    let file = "id = 1\ndir = 'd'\nlisten = 7001\npeer-listen = 7101\npeers = ['1=h:1']\n\
                drop-in = true\nhide-cluster = false\n";
    std::fs::write(&path, file).expect("written");
    let arguments = ["print", "--at-least-once-pops=no", "--config", path.to_str().expect("a plain path")];
    let printed = text(&config(&arguments, &[("KV_LIST_ALL_CLIENTS", "0")]).stdout);
    let printed = printed.split_whitespace().collect::<Vec<_>>().join(" ");
    let expected = "drop-in = true # file announce-as-redis = true # file \
                    list-all-clients = false # KV_LIST_ALL_CLIENTS disconnect-when-unavailable = true # file \
                    hide-cluster = false # file at-least-once-pops = false # --at-least-once-pops";
    assert!(printed.contains(expected), "{printed}");
}

/// Kubernetes sets `KV_PORT` for a Service named kv.
#[test]
fn unknown_variables_are_reported_and_ignored() {
    let variables = [("KV_PORT", "tcp://10.0.0.1:7001"), ("KV_MAXCLIENTS", "100")];
    let variables = variables.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
    let cluster = Cluster::start_with(Setup { variables, ..Setup::default() });
    assert!(cluster.log(1).contains("KV_PORT"), "{}", cluster.log(1));
    assert!(!cluster.log(1).contains("KV_MAXCLIENTS"), "an alias is known: {}", cluster.log(1));
}

#[test]
fn mistakes_are_named() {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("temporary directory");
    let text_of_example = std::fs::read_to_string(example()).expect("readable");
    let tabbed = text_of_example.replace(" = ", "\t=\t");
    let utf_16 = "\u{feff}".encode_utf16().chain(tabbed.encode_utf16()).flat_map(u16::to_le_bytes).collect();
    for saved in [text_of_example.into_bytes(), tabbed.into_bytes(), utf_16] {
        let path = dir.path().join("saved.toml");
        std::fs::write(&path, saved).expect("written");
        let checked = config(&["check", path.to_str().expect("a plain path")], &[]);
        assert!(checked.status.success(), "{}", text(&checked.stderr));
    }
    let path = dir.path().join("wrong.toml");
    std::fs::write(&path, "id = 1\nmax-client = 2\n").expect("written");
    let path = path.to_str().expect("a plain path");
    for arguments in [&["check", path][..], &["print", "--config", path]] {
        let refused = config(arguments, &[]);
        let error = text(&refused.stderr);
        assert_eq!(refused.status.code(), Some(1), "{error}");
        assert!(error.contains("wrong.toml, line 2: ") && error.contains("did you mean max-clients?"), "{error}");
    }
    let missing = text(&config(&["print", "--id", "1"], &[]).stderr);
    assert!(missing.contains("--dir <DIR>"), "{missing}");
    let wrong = text(&config(&["print"], &[("KV_ID", "0")]).stderr);
    assert!(wrong.contains("invalid value '0' for '--id <ID>'") && wrong.contains("variable KV_ID"), "{wrong}");
}

#[test]
fn a_node_runs_with_a_file_alone() {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("temporary directory");
    let (port, peer_port, http_port) = (free_port(), free_port(), free_port());
    let path = dir.path().join("node.toml");
    let home = dir.path().join("node");
    let file = format!(
        "\u{feff}id = 1\r\ndir = \"{}\"\r\nlisten = \u{201c}127.0.0.1:{port}\u{201d}\r\nhttp = \"127.0.0.1:{http_port}\"\r\n\
         peer-listen = \"127.0.0.1:{peer_port}\"\r\npeers = [\"1=127.0.0.1:{peer_port}\"]\r\nLOG_SEGMENT_BYTES = \"4MiB\"\r\n",
        home.display()
    );
    std::fs::write(&path, file).expect("written");
    let mut cluster = Cluster::prepare_one();
    cluster.use_arguments(1, port, &["serve", "--config", path.to_str().expect("a plain path")]);
    cluster.run(1);
    cluster.leader();
    assert_eq!(crate::cluster::http::get(http_port, "/livez").0, 200);
    assert!(home.join("log").is_dir());
    cluster.stop(1);
}
