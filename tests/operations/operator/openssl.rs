//! Certificates as people make them with `openssl`. They work, or the error says what to do.

use std::path::Path;
use std::process::Command;

use super::text;
use crate::cluster::{Cluster, Setup, eventually, require, run_kv_node};

/// `NAME.pem` and `NAME.key` for each name. `forger` has the name of `ca`, and another key.
const MAKE: &str = r#"set -e
key() { echo "-newkey ec -pkeyopt ec_paramgen_curve:${2:-P-256} -nodes -keyout $1.key -subj /CN=${3:-$1}"; }
names="-addext subjectAltName=IP:127.0.0.1"
# Without extensions, OpenSSL before 3.2 makes version 1.
sign() { openssl req -new $(key $1) | openssl x509 -req -CA $2.pem -CAkey $2.key -days ${3:-30} -out $1.pem; }
for name in ca self-signed stranger; do openssl req -x509 $(key $name) $names -out $name.pem; done
openssl req -x509 $(key forger P-256 ca) -out forger.pem
openssl req -x509 $(key p-521 P-521) $names -out p-521.pem
openssl req -x509 -newkey rsa-pss -nodes -keyout pss.key -subj /CN=pss $names -out pss.pem
sign plain ca; sign forged forger; sign expired ca -1
cp ca.pem encrypted.pem; openssl pkey -in ca.key -aes256 -passout pass:secret -out encrypted.key
"#;

fn make() -> tempfile::TempDir {
    require(&["openssl"]);
    let files = tempfile::tempdir().expect("temporary directory");
    let made = Command::new("sh").args(["-c", MAKE]).current_dir(&files).output().expect("it runs");
    assert!(made.status.success(), "{}", text(&made));
    files
}

/// The options `--PORT-cert`, `--PORT-key` and `--PORT-authority`.
fn options(files: &Path, port: &str, own: &str, authority: &str) -> Vec<String> {
    let named = [("cert", own, "pem"), ("key", own, "key"), ("authority", authority, "pem")];
    named.map(|(option, name, end)| format!("--{port}-{option}={}/{name}.{end}", files.display())).into()
}

fn strs(words: &[String]) -> Vec<&str> {
    words.iter().map(String::as_str).collect()
}

#[test]
fn one_self_signed_certificate_serves_for_everything() {
    let files = make();
    let arguments = ["peer", "client"].map(|port| options(files.path(), port, "self-signed", "self-signed")).concat();
    let mut cluster = Cluster::prepare(Setup { arguments, ..Setup::default() });
    (1..=3).for_each(|id| cluster.run(id));
    let status = |address: &str, own, trusted| {
        let access = options(files.path(), "tls", own, trusted);
        let output = run_kv_node(&[&["status", "--check", "--addr", address], &strs(&access)[..]].concat());
        if output.status.success() { Ok(()) } else { Err(text(&output)) }
    };
    let address = cluster.address(1);
    eventually("a healthy cluster", || status(&address, "self-signed", "self-signed"));
    assert!(status(&address, "stranger", "self-signed").is_err());
    assert!(status(&address, "self-signed", "stranger").unwrap_err().contains("not signed by the CA"));
    let other_name = address.replace("127.0.0.1", "localhost");
    assert!(status(&other_name, "self-signed", "self-signed").unwrap_err().contains("not valid for name"));
}

#[test]
fn a_certificate_without_extensions_works_for_clients_if_the_ca_has_signed_it() {
    let (files, mut cluster) = (make(), Cluster::prepare_one());
    cluster.run_with(1, &strs(&options(files.path(), "client", "plain", "ca")));
    let address = cluster.address(1);
    for version in ["-tls1_2", "-tls1_3"] {
        let ping = |name: &str| {
            let client =
                format!("openssl s_client -quiet {version} -connect {address} -cert {name}.pem -key {name}.key");
            let line = format!("printf 'PING\\r\\nQUIT\\r\\n' | {client} -CAfile ca.pem -verify_return_error");
            let output = Command::new("sh").args(["-c", &line]).current_dir(&files).output().expect("it runs");
            if text(&output).contains("+PONG") { Ok(()) } else { Err(text(&output)) }
        };
        eventually("an answer", || ping("plain"));
        for name in ["forged", "expired", "stranger"] {
            assert!(ping(name).is_err(), "{name} with {version}");
        }
    }
}

#[test]
fn what_cannot_work_is_refused_at_the_start_with_a_command() {
    let (files, cluster) = (make(), Cluster::prepare(Setup::default()));
    for (port, own, authority, advice) in [
        ("client", "p-521", "ca", "openssl genpkey"),
        ("client", "pss", "ca", "openssl genpkey"),
        ("client", "ca", "p-521", "the CA's key is of an unsupported type"),
        ("client", "encrypted", "ca", "openssl pkey -in"),
        ("peer", "plain", "ca", "-addext subjectAltName"),
    ] {
        let output = run_kv_node(&strs(&[cluster.arguments(1), &options(files.path(), port, own, authority)].concat()));
        assert!(output.status.code() == Some(1) && text(&output).contains(advice), "{own}: {}", text(&output));
    }
}
