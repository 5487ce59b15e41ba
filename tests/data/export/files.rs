//! RDB files: from a running node, from a backup, and through `redis-cli --rdb`.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::Command;

use kv_store::backup::Backup;
use kv_store::{EntryId, Index, Op, Space, Store, Term};

use super::{Redis, Workload, connect, is_valkey, run, temporary_directory};
use crate::cluster::{Cluster, PATIENCE, require, run_kv_node};

#[track_caller]
pub(super) fn backup(arguments: &[&str], to: &Path) -> String {
    let output =
        run_kv_node(&[&["backup"], arguments, &["--force", "--to", to.to_str().expect("a plain path")]].concat());
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// The file that a client gets which knows no end mark.
fn sync(address: &str) -> Vec<u8> {
    let mut stream = TcpStream::connect(address).expect("the node listens");
    stream.set_read_timeout(Some(PATIENCE)).expect("a timeout can be set");
    stream.write_all(b"SYNC\r\n").expect("sent");
    let mut input = BufReader::new(stream);
    let line =
        input.by_ref().lines().map(|line| line.expect("a line")).find(|line| !line.is_empty()).expect("a length");
    let mut file = vec![0; line[1..].parse().expect("a length")];
    input.read_exact(&mut file).expect("the whole file");
    file
}

#[test]
fn redis_loads_the_files_of_random_data() {
    require(&["redis-cli"]);
    let (cluster, dir) = (Cluster::start_one(), temporary_directory());
    let (address, file, own) = (cluster.address(1), dir.path().join("dump.rdb"), dir.path().join("backup.kvb"));
    let mut workload = Workload::new(connect(&cluster, 1), Redis::start().has_field_ttls());
    let format = if is_valkey() { "valkey-rdb" } else { "rdb" };
    for _ in 0..2 {
        workload.write(4);
        workload.write_edges();
        backup(&["--addr", &address, "--format", format], &file);
        workload.expect_copy(&Redis::load(&file), &mut connect(&cluster, 1));
    }

    let saved = std::fs::read(&file).expect("the file");
    backup(&["--addr", &address], &own);
    backup(&["convert", own.to_str().expect("a plain path"), "--format", format], &file);
    assert!(std::fs::read(&file).expect("the file") == saved, "a converted backup differs");

    backup(&["--addr", &address, "--format", "rdb", "--stale"], &file);
    let saved = std::fs::read(&file).expect("the file");
    assert!(sync(&address) == saved, "the file of SYNC differs");
    std::fs::remove_file(&file).expect("removed");
    let cli = Command::new("redis-cli").args(["-u", &format!("redis://{address}"), "--rdb"]).arg(&file).output();
    assert!(cli.as_ref().is_ok_and(|cli| cli.status.success()), "{cli:?}");
    assert!(std::fs::read(&file).expect("the file") == saved, "the file of redis-cli differs");
}

#[test]
fn random_data_of_a_server_goes_in_and_out_again() {
    let (cluster, dir, source) = (Cluster::start_one(), temporary_directory(), Redis::start());
    let (address, file) = (cluster.address(1), dir.path().join("dump.rdb"));
    let mut workload = Workload::new(source.connect(), source.has_field_ttls());
    workload.write(4);
    workload.write_edges();
    run(&mut source.connect(), "SAVE");
    let saved = source.dir.path().join("dump.rdb");
    connect(&cluster, 1);
    let imported = run_kv_node(&["import", saved.to_str().expect("a plain path"), "--addr", &address]);
    assert!(imported.status.success(), "{imported:?}");
    backup(&["--addr", &address, "--format", if is_valkey() { "valkey-rdb" } else { "rdb" }], &file);
    let digest = source.connect().ask("DEBUG DIGEST");
    assert!(digest.text().is_some_and(|digest| digest.len() == 40 && digest != "0".repeat(40)), "{digest:?}");
    assert_eq!(Redis::load(&file).connect().ask("DEBUG DIGEST"), digest);
}

#[test]
fn a_file_has_the_oldest_version_that_holds_its_data() {
    let (cluster, dir) = (Cluster::start_one(), temporary_directory());
    let (mut node, file) = (connect(&cluster, 1), dir.path().join("dump.rdb"));
    for (requests, format, magic) in [
        ("PING", "rdb", "REDIS0007"),
        ("SET a 1 EX 900; HSET h f v; RPUSH l 1; SADD s 1; EXPIRE h 900", "rdb", "REDIS0007"),
        ("ZADD z 1 m", "rdb", "REDIS0008"),
        ("XADD x * f v", "valkey-rdb", "REDIS0010"),
        ("HEXPIRE h 9000 FIELDS 1 f", "rdb", "REDIS0012"),
        ("PING", "valkey-rdb", "VALKEY080"),
        ("HPERSIST h FIELDS 1 f", "rdb", "REDIS0010"),
    ] {
        run(&mut node, requests);
        backup(&["--addr", &cluster.address(1), "--format", format], &file);
        assert_eq!(&std::fs::read(&file).expect("the file")[..9], magic.as_bytes(), "after {requests}");
    }
}

#[test]
fn a_backup_is_converted_with_its_functions_unless_it_is_damaged() {
    let mut store = Store::new([7; 32]);
    store.set_level(Store::LEVEL_MAX);
    let source = b"#!lua name=shop\nredis.register_function('answer', function() return 42 end)";
    for (key, value) in [(&b"function:shop"[..], &source[..]), (b"something else", b"return 1")] {
        store.apply(Index::new(1), 0, &Op::Append { key, value }.in_space(Space::SYSTEM).encode().expect("valid"));
    }
    let bytes: Vec<u8> =
        Backup::new(store.view(), EntryId::new(Term::new(1), Index::new(1)), [0; 32]).flatten().collect();
    let dir = temporary_directory();
    let [own, file] = ["backup.kvb", "dump.rdb"].map(|name| dir.path().join(name).display().to_string());

    std::fs::write(&own, &bytes[..bytes.len() - 1]).expect("written");
    let refused = run_kv_node(&["backup", "convert", &own, "--to", &file]);
    assert!(String::from_utf8_lossy(&refused.stderr).contains("the backup is incomplete"), "{refused:?}");
    assert!(!refused.status.success() && !Path::new(&file).exists());

    std::fs::write(&own, bytes).expect("written");
    assert!(backup(&["convert", &own], Path::new(&file)).contains("RDB 10, for Redis 7.0 and later"));
    let redis = Redis::load(Path::new(&file));
    assert_eq!(format!("{:?}", run(&mut redis.connect(), "FCALL answer 0; DBSIZE")), "[:42, :0]");
}
