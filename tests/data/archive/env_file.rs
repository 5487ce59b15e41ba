//! The variables of S3 can come from a file, which a node's configuration names.

use std::fs;

use super::bucket::Bucket;
use super::{OPTIONS, archived, expect_equal, json, refusal, start_one, state};

#[test]
fn the_node_and_the_tools_take_the_credentials_from_the_file_alone() {
    let bucket = Bucket::start();
    let home = tempfile::tempdir().expect("temporary directory");
    let env_file = home.path().join("archive.env");
    let lines: Vec<String> = bucket.variables().iter().map(|(name, value)| format!("{name}={value}")).collect();
    fs::write(&env_file, lines.join("\n")).expect("written");
    let of_another_account = [("AWS_SESSION_TOKEN".to_owned(), "other".to_owned())];

    let option = format!("--archive-env-file={}", env_file.display());
    let cluster = start_one(&["--archive=s3://archive/kv", &option, OPTIONS[0], OPTIONS[1]], &of_another_account);
    redis::cmd("SET").arg("key").arg("value").exec(&mut cluster.client(1)).expect("written");
    let original = state(&cluster, 1);
    archived(&cluster, &[1], &original["index"]);

    let config = home.path().join("kv-node.toml");
    let settings =
        "archive = 's3://archive/kv'\narchive-env-file = '{config-dir}/archive.env'\ndir = '{config-dir}/data'";
    fs::write(&config, settings).expect("written");
    let config = format!("--config={}", config.display());
    json(&["backup", "verify", &config], &of_another_account);
    expect_equal(&json(&["restore", &config], &of_another_account), &original);
    assert!(home.path().join("data/log").is_dir());
    assert!(bucket.state().requests.iter().all(|request| !request.headers.contains_key("x-amz-security-token")));

    fs::remove_file(&env_file).expect("removed");
    let said = refusal(&["backup", "inspect", &config], &bucket.variables());
    assert!(said.contains("cannot read the credentials in") && said.contains("archive.env"), "{said}");
}
