//! Object stores and mounts as they really are: with missing features, errors and slow links.

use std::collections::BTreeMap;
use std::process::Command;
use std::sync::Arc;

use redis::Commands;
use rustls::ServerConfig;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use serde_json::Value;

use super::bucket::{Bucket, Fault, Request};
use super::{OPTIONS, archived, expect_equal, json, refusal, restore, start_one, state, sub_dir};
use crate::cluster::certificates::{Authority, Validity};
use crate::cluster::{Cluster, eventually, free_port};

const ARCHIVE: &str = "s3://archive/kv";

type Variables = Vec<(String, String)>;

/// Archives a value of this size. Returns the running cluster and its state.
fn fill(archive: &str, more: &[&str], variables: &Variables, value_bytes: usize) -> (Cluster, Value) {
    let cluster = start_one(&[&["--archive", archive], &OPTIONS[..], more].concat(), variables);
    archived(&cluster, &[1], &Value::from(1));
    let value: Vec<u8> = std::iter::repeat_with(|| fastrand::u8(..)).take(value_bytes).collect();
    let () = cluster.client(1).set("key", value).expect("confirmed");
    let state = state(&cluster, 1);
    archived(&cluster, &[1], &state["index"]);
    (cluster, state)
}

fn expect_restored(archive: &str, variables: &Variables, state: &Value) {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("temporary directory");
    expect_equal(&restore(archive, &dir.path().join("new"), &[], variables), state);
}

fn with(mut variables: Variables, name: &str, value: &str) -> Variables {
    variables.push((name.to_owned(), value.to_owned()));
    variables
}

#[test]
fn each_server_gets_a_put_that_it_accepts() {
    const LOCKED: Fault = Fault::Refuse(400, "InvalidRequest");
    const LACKING: Fault = Fault::Refuse(501, "NotImplemented");
    // What a server does, given whether a PUT has a checksum and whether it has a condition.
    let servers: [fn(bool, bool) -> Option<Fault>; 4] = [
        |checksum, _| (!checksum).then_some(LOCKED),
        |_, condition| condition.then_some(LACKING),
        |checksum, condition| condition.then_some(LACKING).or((!checksum).then_some(LOCKED)),
        |checksum, _| checksum.then_some(Fault::Refuse(400, "InvalidArgument")),
    ];
    for server in servers {
        let bucket = Bucket::start();
        let fault = move |request: &Request| {
            let has = |header| request.headers.contains_key(header);
            server(has("x-amz-checksum-sha256"), has("if-none-match")).filter(|_| request.method == "PUT")
        };
        bucket.set_rule(fault);
        let (_cluster, state) = fill(ARCHIVE, &[], &bucket.variables(), 10);
        expect_restored(ARCHIVE, &bucket.variables(), &state);
        let last =
            bucket.state().requests.iter().filter(|request| request.method == "PUT").rev().take(2).find_map(fault);
        assert!(last.is_none(), "the form that works is not remembered");
    }
}

#[test]
fn retention_works_without_bulk_delete() {
    for fault in [Fault::Refuse(501, "NotImplemented"), Fault::Refuse(404, "NoSuchKey")] {
        let bucket = Bucket::start();
        bucket.set_rule(move |request| (request.method == "POST").then_some(fault));
        let options = ["--archive-copy-interval=1ms", "--archive-keep=1ms"];
        let (cluster, _) = fill(ARCHIVE, &options, &bucket.variables(), 10);
        let first = bucket.state().objects.keys().find(|key| key.contains("/copies/")).cloned().expect("a copy");
        eventually("the first copy is removed", || {
            let _: u64 = cluster.client(1).incr("count", 1).expect("confirmed");
            if bucket.state().objects.contains_key(&first) { Err(&first) } else { Ok(()) }
        });
    }
}

#[test]
fn a_directory_needs_no_hard_links() {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("temporary directory");
    let [source, library, archive] = ["a.c", "a.so", "archive"].map(|name| dir.path().join(name).display().to_string());
    let refusing = "#include <errno.h>\nint link() { errno = EPERM; return -1; }\nint linkat() { return link(); }\n";
    std::fs::write(&source, refusing).expect("written");
    assert!(
        Command::new("cc").args(["-shared", "-fPIC", "-o", &library, &source]).status().expect("cc runs").success()
    );
    let (_cluster, state) = fill(&archive, &[], &with(Vec::new(), "LD_PRELOAD", &library), 10);
    expect_restored(&archive, &Vec::new(), &state);
}

#[test]
fn a_restore_retries_and_resumes() {
    let bucket = Bucket::start();
    let state = fill(ARCHIVE, &[], &bucket.variables(), 200_000).1;
    // Each page of a listing and each object is refused a few times, too.
    let mut attempts = BTreeMap::<_, u32>::new();
    bucket.set_rule(move |request| {
        let attempt = attempts.entry((request.key.clone(), request.query.clone())).or_default();
        *attempt += 1;
        match *attempt {
            1..=3 => Some(Fault::Refuse(503, "SlowDown")),
            4 if request.key.is_empty() => Some(Fault::Cut(10)),
            _ if request.key.is_empty() => None,
            5 => Some(Fault::Stall(1000)),
            // The large object never arrives in one piece.
            _ => Some(Fault::Cut(30_000)),
        }
    });
    expect_restored(ARCHIVE, &with(bucket.variables(), "AWS_READ_TIMEOUT", "1s"), &state);
}

#[test]
fn a_transfer_may_take_longer_than_the_timeout_while_it_makes_progress() {
    let bucket = Bucket::start();
    bucket.set_rule(|_| Some(Fault::Slow));
    let variables = with(bucket.variables(), "AWS_READ_TIMEOUT", "2s");
    let (cluster, state) = fill(ARCHIVE, &[], &variables, 500_000);
    let mut uploads = bucket.state().requests.clone();
    uploads.retain(|request| request.headers.get("content-length").is_some_and(|bytes| bytes.len() > 5));
    assert_eq!(uploads.len(), 1, "the large upload was repeated");
    assert!(!cluster.log(1).contains("cannot be written"), "{}", cluster.log(1));
    expect_restored(ARCHIVE, &variables, &state);
}

#[test]
fn a_private_ca_is_trusted_if_aws_ca_bundle_has_it() {
    let (dir, authority) = (tempfile::tempdir().expect("temporary directory"), Authority::new());
    let [certificate, key] = authority.issue(&dir.path().join("server.pem"), Validity::Valid);
    let chain = vec![CertificateDer::from_pem_file(certificate).expect("a certificate")];
    let key = PrivateKeyDer::from_pem_file(key).expect("a key");
    #[expect(deprecated, reason = "as in the server")]
    let builder = ServerConfig::builder();
    let tls = builder.with_no_client_auth().with_single_cert(chain, key).expect("they match");
    let bucket = Bucket::start_with(Some(Arc::new(tls)));
    let trusting = |authority: &Authority| {
        with(bucket.variables(), "AWS_CA_BUNDLE", &authority.write(&dir.path().join("bundle.pem")))
    };
    let variables = trusting(&authority);
    expect_restored(ARCHIVE, &variables, &fill(ARCHIVE, &[], &variables, 10).1);
    let said = refusal(&["backup", "inspect", ARCHIVE], &trusting(&Authority::named("other")));
    assert!(said.contains("invalid peer certificate"), "{said}");
}

#[test]
fn a_wrong_endpoint_fails_soon_and_with_its_cause() {
    let variables = with(Bucket::start().variables(), "AWS_ENDPOINT_URL", &format!("http://127.0.0.1:{}", free_port()));
    let said = refusal(&["backup", "inspect", ARCHIVE], &variables);
    assert!(said.contains("Connection refused") && !said.contains("retrying"), "{said}");
}

#[test]
fn a_prefix_is_kept_as_written_and_an_encoded_one_goes_on() {
    let (bucket, archive) = (Bucket::start(), "s3://archive/~kv/größe");
    let (literal, encoded, variables) = ("~kv/größe/", "%7Ekv/gr%C3%B6%C3%9Fe/", bucket.variables());
    let is_all_under = |prefix| bucket.state().objects.keys().all(|key: &String| key.starts_with(prefix));
    let (mut cluster, before) = fill(archive, &[], &variables, 10);
    cluster.stop(1);
    assert!(is_all_under(literal));
    expect_restored(archive, &variables, &before);

    // As release 18e0686 names them.
    let objects = std::mem::take(&mut bucket.state().objects);
    bucket.state().objects = objects.into_iter().map(|(key, object)| (key.replace(literal, encoded), object)).collect();
    cluster.run(1);
    cluster.leader_among(&[1]);
    let () = cluster.client(1).set("later", 1).expect("confirmed");
    let after = state(&cluster, 1);
    archived(&cluster, &[1], &after["index"]);
    assert!(is_all_under(encoded));
    expect_restored(archive, &variables, &after);
    let index = before["index"].to_string();
    expect_equal(&restore(archive, &sub_dir(&cluster, "before"), &["--to-index", &index], &variables), &before);
}

#[test]
fn foreign_objects_are_ignored() {
    let bucket = Bucket::start();
    let (mut cluster, state) = fill(ARCHIVE, &[], &bucket.variables(), 10);
    cluster.kill(1);
    let own = format!("kv/{}", state["cluster_id"].as_str().expect("text"));
    let folders = ["kv", &own, &format!("{own}/1/entries"), &format!("{own}/1/copies")];
    let foreign = folders.map(|folder| ["/a", "a//b", "../a", "a\tb", ""].map(|name| format!("{folder}/{name}")));
    bucket.state().objects.extend(foreign.into_iter().flatten().map(|key| (key, Vec::new())));
    json(&["backup", "verify", ARCHIVE], &bucket.variables());
    cluster.run(1);
    archived(&cluster, &[1], &state["index"]);
    expect_restored(ARCHIVE, &bucket.variables(), &state);
}

#[test]
fn a_quiet_cluster_leaves_one_delete_marker_in_a_versioned_bucket() {
    let bucket = Bucket::start();
    bucket.state().version_id = Some("1");
    bucket.state().is_versioned = true;
    let _cluster = start_one(&[&["--archive", ARCHIVE], &OPTIONS[..]].concat(), &bucket.variables());

    // In other buckets, each record from the third on deletes one.
    eventually("four records of the quiet time", || {
        let count = bucket.state().objects.keys().filter(|name| name.contains("/quiet/")).count();
        if count >= 4 { Ok(()) } else { Err(count) }
    });
    let deletes = |request: &&Request| matches!(&*request.method, "DELETE" | "POST");
    assert_eq!(bucket.state().requests.iter().filter(deletes).count(), 1);
}

#[test]
fn the_id_of_a_version_alone_does_not_make_a_bucket_versioned() {
    // Cloudflare R2, and a bucket whose versioning is suspended.
    let started = [("7e0123456789abcd", false), ("null", true)].map(|(id, leaves_markers)| {
        let bucket = Bucket::start();
        bucket.state().version_id = Some(id);
        bucket.state().is_versioned = leaves_markers;
        (start_one(&[&["--archive", ARCHIVE], &OPTIONS[..]].concat(), &bucket.variables()), bucket)
    });
    for (_, bucket) in &started {
        eventually("two deletions of records", || {
            let count = bucket.state().requests.iter().filter(|request| request.method == "POST").count();
            if count >= 2 { Ok(()) } else { Err(count) }
        });
    }
}
