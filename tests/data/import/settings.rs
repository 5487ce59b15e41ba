//! The users and the configuration of Redis come along.

use std::fs;

use super::server::Redis;
use super::{connect, import, one_node};
use crate::cluster::resp::several;
use crate::cluster::run_kv_node;

fn utf_16(text: &str) -> Vec<u8> {
    format!("\u{feff}{}", text.replace('\n', "\r\n")).encode_utf16().flat_map(u16::to_le_bytes).collect()
}

#[test]
fn users_are_imported_from_a_server_and_from_files() {
    let (redis, cluster) = (Redis::start(""), one_node());
    let address = cluster.address(1);
    let may_only_get = |login: &str| {
        let replies = connect(&cluster, 1).ask_all(&several(&format!("AUTH {login}; GET a:1; GET b; SET a:1 v")));
        assert_eq!(
            replies.iter().map(|reply| reply.is_error()).collect::<Vec<_>>(),
            [false, false, true, true],
            "{login}"
        );
    };
    redis.connect().ask("ACL SETUSER ada on >first ~a:* +get");
    import(&address, &["--from", &redis.url(), "--users"], 0, "imported 1 users");
    may_only_get("ada first");

    let (file, text) = (redis.path("users.acl").display().to_string(), "user bob on >second ~a:* +get +my.get\n");
    fs::write(&file, "user ada on\nuser\u{a0}bob on >second\n").expect("written");
    import(&address, &[&file, "--users"], 1, "line 2 has a no-break space");
    fs::write(&file, utf_16(text)).expect("written");
    import(&address, &[&file, "--users"], 1, "\"+my.get\" is for unknown commands");
    assert!(connect(&cluster, 1).ask("AUTH bob second").is_error());
    import(&address, &[&file, "--users", "--skip-unsupported"], 0, "imported 1 users");
    may_only_get("bob second");
}

#[test]
fn a_redis_conf_becomes_a_valid_file_of_settings() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let path = |name: &str| dir.path().join(name).display().to_string();
    let convert = |bytes: &[u8]| {
        drop(fs::remove_file(path("kv-node.toml")));
        fs::write(path("redis.conf"), bytes).expect("written");
        let output = run_kv_node(&["config", "check", &path("redis.conf"), "--to", &path("kv-node.toml")]);
        assert!(output.status.success(), "{output:?}");
        (String::from_utf8_lossy(&output.stdout).into_owned(), fs::read_to_string(path("kv-node.toml")).expect("text"))
    };
    let plain = "bind 127.0.0.1 -::1\nport 1\nport 7000\nmaxmemory 2g\nMaxmemory-Policy allkeys-lfu\ndatabases 4\n\
                 notify-keyspace-events \"Ex\"\nlua-time-limit 100\ncluster-enabled yes\n";
    let limits =
        "client-output-buffer-limit pubsub 1 1 1\nclient-output-buffer-limit pubsub 1gb 8mb 60 replica 1 1 1\n";
    let plain = &format!("{plain}{limits}");
    let (_, toml) = convert(plain.as_bytes());
    assert!(toml.contains("client-output-buffer-limit = \"pubsub 1gb 8mb 60\"\n"), "{toml}");
    for line in
        [r#"listen = "127.0.0.1:7000""#, "max-memory = 2000000000", r#""allkeys-lfu""#, "databases = 4", r#""xE""#]
    {
        assert!(toml.contains(line) && !toml.contains("script-timeout"), "{line} in\n{toml}");
    }
    let checked = run_kv_node(&["config", "check", &path("kv-node.toml")]);
    assert!(checked.status.success(), "{checked:?}");
    assert_eq!(convert(&utf_16(plain)).1, toml);
    assert_eq!(convert(format!("\u{feff}{plain}").as_bytes()).1, toml);

    let tls = "tls-port 7001\ntls-cert-file /a.pem\ntls-ca-cert-file /ca.pem\nrequirepass hidden\n";
    assert!(convert(tls.as_bytes()).1.contains("client-authority = \"/ca.pem\""));
    let (advice, toml) = convert(format!("{tls}tls-auth-clients no\n").as_bytes());
    assert!(!advice.contains("use the setting client-authority") && !toml.contains("client-authority"), "{advice}");
    assert!(toml.contains("password-file") && !toml.contains("hidden") && toml.contains("0.0.0.0:7001"), "{toml}");
}

#[test]
fn flags_of_redis_server_are_refused_with_their_equivalents() {
    let refusal = |line: &str| {
        let output = run_kv_node(&line.split(' ').collect::<Vec<_>>());
        assert!(!output.status.success(), "{line}");
        String::from_utf8_lossy(&output.stderr).into_owned()
    };
    for start in ["", "serve ", "redis-server ", "/usr/bin/valkey-server /etc/valkey.conf "] {
        let printed = refusal(&format!("{start}--appendonly yes --requirepass s3cret --maxmemory 1gb"));
        for tip in [
            "--appendonly is a flag of redis-server: not needed: every write is on disk",
            "--requirepass is a flag of redis-server: use the setting password-file",
        ] {
            assert!(printed.contains(tip), "{printed}");
        }
        assert!(!printed.contains("s3cret") && !printed.contains("--maxmemory is a flag of redis"), "{printed}");
    }
    assert!(refusal("redis-sentinel /etc/sentinel.conf").contains("sentinel-listen"));
    assert!(refusal("/etc/redis.conf").contains("config check"));
    assert!(!refusal("status --port 1").contains("redis-server"));
}
