//! `kv-node config check` knows every directive of Redis.

use super::Redis;
use crate::cluster::run_kv_node;

fn check(text: &str) -> (bool, String) {
    let dir = tempfile::tempdir().expect("temporary directory");
    let path = dir.path().join("redis.conf");
    std::fs::write(&path, text).expect("written");
    let output = run_kv_node(&["config", "check", path.to_str().expect("a plain path")]);
    (output.status.success(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
}

#[test]
fn every_directive_of_redis_is_explained() {
    let settings = Redis::start().connect().ask("CONFIG GET *");
    let names: Vec<String> = settings.items().iter().step_by(2).filter_map(|name| name.text()).collect();
    let (is_valid, report) = check(&names.iter().map(|name| format!("{name} secret\r\n")).collect::<String>());
    assert!(!is_valid && !report.contains("secret") && !report.contains("not a directive"), "{report}");
    assert_eq!(report.lines().filter(|line| line.starts_with("line ")).count(), names.len());

    let example = include_str!("../../../docs/kv-node.toml");
    for setting in report.lines().filter_map(|line| line.split_once("use the setting ")?.1.split(' ').next()) {
        assert!(example.contains(&format!("{setting} = ")), "{setting} is no setting");
    }
}

#[test]
fn a_redis_conf_is_told_from_a_wrong_file_of_settings() {
    let (_, report) =
        check("# Cache\nPort 6379\nsave 60 1\nsave 900 9\nmaxmemory-policy allkeys-lru\ntimeout 5\nprot 1\n");
    let expected = "line 2: port: use the setting listen (HOST:PORT)\n\
                    line 3: save: not needed: every write is on disk before it is acknowledged\n\
                    line 5: maxmemory-policy: use the setting maxmemory-policy (later CONFIG SET)\n\
                    line 6: timeout: use CONFIG SET, once for the cluster\n\
                    line 7: prot: no equivalent: not a directive of Redis 7.4\n";
    assert!(report.starts_with(expected), "{report}");
    let (is_valid, report) = check("id = 1\ndir /data\n");
    assert!(!is_valid && report.contains("line 2") && !report.contains("Redis"), "{report}");
}
