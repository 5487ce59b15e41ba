//! `kv-node doctor` tests the archive.

use serde_json::Value;

use super::bucket::{Bucket, Fault};
use super::{command, refusal};
use crate::cluster::free_port;

/// The level and the text of the finding about the archive.
fn finding(options: &[&str], variables: &[(String, String)]) -> (String, String) {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("temporary directory");
    let [clients, peers] = [(); 2].map(|()| format!("127.0.0.1:{}", free_port()));
    let mut doctor = command(&["doctor", "--json", "--id=1", "--listen", &clients, "--peer-listen", &peers], variables);
    let output = doctor.arg(format!("--peers=1={peers}")).arg("--dir").arg(dir.path()).args(options).output();
    let shown: Value = serde_json::from_slice(&output.expect("kv-node runs").stdout).expect("JSON");
    let finding = shown["findings"].as_array().expect("a list").iter().find(|finding| finding["check"] == "archive");
    let text = |field: &str| finding.expect("a finding about the archive")[field].as_str().expect("text").to_owned();
    (text("level"), text("found"))
}

#[test]
fn each_missing_permission_is_named() {
    let bucket = Bucket::start();
    for (methods, of_objects, level, text) in [
        (&[][..], true, "ok", "listed, written, read and deleted"),
        (&["GET"], false, "problem", "cannot be listed: the server returned AccessDenied"),
        (&["PUT"], true, "problem", "cannot be written: the server returned AccessDenied"),
        (&["GET"], true, "problem", "cannot be read: the server returned AccessDenied"),
        (&["POST", "DELETE"], true, "warning", "cannot be deleted: the server returned AccessDenied"),
    ] {
        assert!(bucket.state().objects.is_empty(), "a test object was left");
        bucket.set_rule(move |request| {
            let is_listing = request.query.contains_key("list-type");
            (methods.contains(&&*request.method) && is_listing != of_objects)
                .then_some(Fault::Refuse(403, "AccessDenied"))
        });
        let found = finding(&["--archive=s3://archive/kv", "--archive-keep=1d"], &bucket.variables());
        assert!(found.0 == level && found.1.contains(text), "{found:?}");
    }
}

#[test]
fn a_directory_is_tested_and_left_as_it_was() {
    let dir = tempfile::tempdir().expect("temporary directory");
    std::fs::write(dir.path().join("file"), "").expect("written");
    for (name, level) in [("", "ok"), ("new", "warning"), ("file", "problem")] {
        let found = finding(&[&format!("--archive={}", dir.path().join(name).display())], &[]);
        assert_eq!(found.0, level, "{found:?}");
        assert_eq!(dir.path().read_dir().expect("listed").count(), 1);
    }
}

#[test]
fn a_mistyped_bucket_is_no_directory() {
    let said = refusal(&["doctor", "--archive", "s3:/archive"], &[]);
    assert!(said.contains("expected s3://BUCKET/PREFIX"), "{said}");
}
