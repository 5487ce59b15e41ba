//! Imports of RDB files and AOFs.

use std::fs;
use std::process::{Command, Stdio};

use super::data::{Streams, expect_equal, fill, write_randomly};
use super::server::Redis;
use super::{connect, import, one_node};
use crate::cluster::resp::{Request, encode_all, several, words};
use crate::cluster::{eventually, kv_node};

#[test]
fn an_rdb_file_of_random_data_is_imported() {
    let (redis, cluster) = (Redis::start(""), one_node());
    let (mut source, mut node, address) = (redis.connect(), connect(&cluster, 1), cluster.address(1));
    fill(&mut source, 1);
    write_randomly(&mut source, 1, 200);
    let file = &redis.save();
    import(&address, &[file, "--dry-run"], 0, "everything fits");
    node.ask_all(&several("SELECT 2; SET own 1; RPUSH list:20 old"));
    import(&address, &[file], 1, "the cluster has 2 keys; nothing was written");
    import(&address, &[file, "--merge"], 0, "imported");
    assert_eq!(node.ask("DEL own").integer(), Some(1));
    expect_equal(&mut source, &mut node, Streams::Exactly);
    node.ask("SET own 1");
    import(&address, &[file, "--flush"], 0, "imported");
    expect_equal(&mut source, &mut node, Streams::Exactly);
    import(&address, &["--finish"], 1, "no unfinished import");
}

#[test]
fn an_aof_is_replayed_without_losing_keys_whose_ttl_was_renewed() {
    let cluster = one_node();
    for (seed, preamble) in [(2, "yes"), (3, "no")] {
        let redis = Redis::start(&format!(
            "--appendonly yes --aof-use-rdb-preamble {preamble} --aof-timestamp-enabled yes --enable-debug-command yes"
        ));
        let mut source = redis.connect();
        write_randomly(&mut source, seed, 100);
        source.ask_all(&several("SELECT 0; RPUSH base a; EXPIRE base 9000; BGREWRITEAOF"));
        redis.await_info("persistence", &["aof_rewrite_in_progress:0", "aof_rewrite_scheduled:0"]);
        // An AOF without a preamble lacks the pending entries that were removed from their stream.
        assert!(!source.ask("DEBUG LOADAOF").is_error());
        if preamble == "yes" {
            fill(&mut source, seed);
            write_randomly(&mut source, seed + 10, 200);
        }
        source.ask_all(&several(
            "SELECT 3; MULTI; SET renewed 1 PX 300; EXPIRE renewed 9000; HSET h f 1 g 2; HPEXPIRE h 300 FIELDS 1 f; \
             HINCRBYFLOAT h f 1.5; HPERSIST h FIELDS 1 f; RPUSH kept a; PEXPIRE kept 300; RENAME kept moved; \
             PERSIST moved; SET gone 1 PX 300; EXEC",
        ));
        source.ask("SET gone 1 PX 300");
        eventually("the first deadlines pass", || {
            source.ask("EXISTS gone").integer().filter(|n| *n == 0).ok_or("not yet")
        });
        let dir = redis.path("appendonlydir").display().to_string();
        import(&cluster.address(1), &[&dir, "--merge"], 1, "--merge needs an RDB file");
        import(&cluster.address(1), &[&dir, "--flush"], 0, " commands in ");
        expect_equal(&mut source, &mut connect(&cluster, 1), Streams::AsReplicated);
    }
}

#[test]
fn damage_and_what_does_not_fit_are_found_before_the_first_write() {
    let (redis, cluster) = (Redis::start("--databases 20 --proto-max-bulk-len 32mb"), one_node());
    let (mut source, mut node, address) = (redis.connect(), connect(&cluster, 1), cluster.address(1));
    source.ask("SET fits some-value");
    let (bytes, damaged) = (fs::read(redis.save()).expect("read"), redis.path("damaged").display().to_string());
    let value_at = bytes.windows(4).position(|window| window == b"some").expect("the value");
    let flipped = [&bytes[..value_at], b"S", &bytes[value_at + 1..]].concat();
    let set = &b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$1\r\nv\r\n"[..];
    for (content, expected) in [
        (&bytes[..value_at], format!("truncated at offset {value_at}")),
        (&flipped, format!("corrupt at offset {}: invalid checksum", bytes.len())),
        (&aof_of(&several("SET k v; BITOP NAND a k k")), "\"BITOP\" \"NAND\" has a form that is not supported".into()),
        (&aof_of(&several("SET k v; SHUTDOWN")), "the command \"SHUTDOWN\" is not supported".into()),
        (b"BZh91AY&SY", "it is compressed with bzip2".into()),
        (&[&bytes[..], set, b"\0\0"].concat(), format!("corrupt at offset {}", bytes.len() + 27)),
        (&[set, b"*1\r\n$6\r\nBF.ADD\r\n"].concat(), "the command \"BF.ADD\" is not supported".into()),
    ] {
        fs::write(&damaged, content).expect("written");
        assert!(import(&address, &[&damaged], 1, &expected).contains("nothing was written"));
    }
    let long_element = [words("RPUSH list"), vec![vec![b'x'; 99]; 2000], vec![vec![0; (16 << 20) + 1]]].concat();
    source.ask_all(&[long_element, words("SELECT 17"), words("SET far 1")]);
    let file = &redis.save();
    let listed = import(&address, &[file, "--dry-run"], 1, "key \"list\" in database 0: value of 16777217 bytes");
    assert!(listed.contains("database 17: the cluster has only 16") && listed.contains("2 items"), "{listed}");
    node.ask("CONFIG SET maxmemory 10");
    import(&address, &[file, "--skip-unsupported"], 1, "maxmemory is 10 B; nothing was written");
    node.ask("CONFIG SET maxmemory-policy allkeys-lru");
    import(&address, &[file, "--skip-unsupported"], 1, "CONFIG SET maxmemory-policy noeviction");
    node.ask("CONFIG SET maxmemory 0");
    assert_eq!(node.ask("DBSIZE").integer(), Some(0));
    import(&address, &[file, "--skip-unsupported"], 0, "imported 1 keys");
    assert_eq!(format!("{:?}", node.ask("KEYS *")), r#"*[$"fits"]"#);
    node.ask("SET list own");
    import(&format!("{address},{address}"), &[file, "--merge", "--skip-unsupported"], 0, "imported 1 keys");
    assert_eq!(node.ask("GET list").text().as_deref(), Some("own"));

    fs::write(&damaged, [set, b"*2\r\n$4\r\nINCR\r\n$1\r\nk\r\n"].concat()).expect("written");
    import(&address, &[&damaged, "--flush"], 1, "the command \"INCR\" \"k\" has failed");
    import(&address, &["--finish"], 0, "A command had failed");
}

#[test]
fn a_command_with_an_oversized_argument_can_be_skipped() {
    let (cluster, dir) = (one_node(), tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory"));
    let (file, address) = (&dir.path().join("appendonly.aof").display().to_string(), cluster.address(1));
    let large = [words("SET large"), vec![vec![b'x'; 17 << 20]]].concat();
    fs::write(file, aof_of(&[words("SET a 1"), large, words("INCR a")])).expect("written");
    import(&address, &[file], 1, "the command \"SET\" \"large\" has an argument of 17825792 bytes");
    import(&address, &[file, "--skip-unsupported"], 0, "imported");
    assert_eq!(connect(&cluster, 1).ask("GET a").text().as_deref(), Some("2"));
}

/// An AOF has its commands as a client sends them.
pub(super) fn aof_of(requests: &[Request]) -> Vec<u8> {
    encode_all(requests)
}

#[test]
fn commands_that_exceed_the_limits_of_a_transaction_are_applied_apart_or_skipped() {
    let (cluster, dir) = (one_node(), tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory"));
    let (mut node, address) = (connect(&cluster, 1), cluster.address(1));
    let file = &dir.path().join("appendonly.aof").display().to_string();
    // These few bytes write 96 MiB.
    let grow = |number| several(&format!("SELECT 1; SETRANGE k{number} 12582911 x; SELECT 2; INCR count"));
    let requests: Vec<Request> = (0..8).flat_map(grow).collect();
    fs::write(file, aof_of(&requests)).expect("written");
    import(&address, &[file], 0, "16 commands");
    let replies = node.ask_all(&several("SELECT 1; DBSIZE; STRLEN k7; SELECT 2; GET count"));
    assert_eq!(format!("{replies:?}"), r#"[+OK, :8, :12582912, +OK, $"8"]"#);

    fs::write(file, aof_of(&several("SELECT 2; SETRANGE k 16777215 x; INCR count; APPEND k x; INCR count")))
        .expect("written");
    import(&address, &[file, "--flush"], 1, "the command \"APPEND\" \"k\" has failed");
    import(&address, &[file, "--flush", "--skip-unsupported"], 0, "the command \"APPEND\" \"k\" has failed");
    assert_eq!(format!("{:?}", node.ask_all(&several("GET count; STRLEN k"))), r#"[$"2", :16777216]"#);

    let long = "k".repeat((64 << 10) + 1);
    fs::write(file, aof_of(&several(&format!("MSET a 1 b 2; SET {long} 3; DEL {long} a")))).expect("written");
    assert!(import(&address, &[file, "--dry-run"], 1, "of 65537 bytes").contains("1 items"));
    import(&address, &[file, "--flush", "--skip-unsupported"], 0, "imported");
    assert_eq!(format!("{:?}", node.ask_all(&several("SELECT 0; KEYS *"))), r#"[+OK, *[$"b"]]"#);
}

#[test]
fn a_truncated_aof_loads_as_in_redis() {
    let (cluster, dir) = (one_node(), tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory"));
    let (file, first) = (dir.path().join("appendonly.aof").display().to_string(), aof_of(&several("INCR n")));
    for rest in [&first[..9], &aof_of(&several("MULTI; INCR n"))] {
        fs::write(&file, [&first[..], rest].concat()).expect("written");
        let printed = import(&cluster.address(1), &[&file, "--flush"], 0, "imported");
        assert_eq!(printed.matches("warning: ").count(), 1, "{printed}");
        assert_eq!(connect(&cluster, 1).ask("GET n").text().as_deref(), Some("1"));
    }
    fs::write(dir.path().join("later.aof"), &first).expect("written");
    fs::write(dir.path().join("a.manifest"), "file appendonly.aof type b\nfile later.aof type i\n").expect("written");
    import(&cluster.address(1), &[&dir.path().display().to_string(), "--flush"], 1, "nothing was written");
}

#[test]
fn compressed_files_are_read_also_from_standard_input() {
    let (redis, cluster) = (Redis::start(""), one_node());
    let (mut source, mut node, address) = (redis.connect(), connect(&cluster, 1), cluster.address(1));
    fill(&mut source, 8);
    let (dump, file) = (fs::read(redis.save()).expect("read"), redis.path("packed").display().to_string());
    // Parallel compressors write several members or frames.
    let gzip = |part: &[u8]| {
        let mut packed = Vec::new();
        std::io::copy(&mut flate2::read::GzEncoder::new(part, Default::default()), &mut packed).map(|_| packed)
    };
    for compress in [gzip, |part: &[u8]| zstd::encode_all(part, 1)] {
        let packed = [compress(&dump[..100]).expect("packed"), compress(&dump[100..]).expect("packed")].concat();
        fs::write(&file, &packed).expect("written");
        let mut piped = Command::new(kv_node());
        piped
            .args(["import", "-", "--flush", "--addr", &address])
            .stdin(Stdio::from(fs::File::open(&file).expect("open")));
        assert!(piped.output().expect("it runs").status.success());
        expect_equal(&mut source, &mut node, Streams::Exactly);
        fs::write(&file, &packed[..packed.len() - 20]).expect("written");
        import(&address, &[&file, "--flush"], 1, "nothing was written");
    }
    fs::write(&file, gzip(&[&[b'a'; 257][..], b"ustar"].concat()).expect("packed")).expect("written");
    import(&address, &[&file, "--flush"], 1, "it is a tar archive");
}

#[test]
fn an_interrupted_import_of_a_file_is_resumed() {
    let (cluster, dir) = (one_node(), tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory"));
    let (mut node, address) = (connect(&cluster, 1), cluster.address(1));
    let [file, other] = ["a.aof", "b.aof"].map(|name| dir.path().join(name).display().to_string());
    let requests: Vec<_> =
        (0..2000).flat_map(|key| several(&format!("SET {key} {key:01000} EX 9000; INCR n"))).collect();
    fs::write(&file, aof_of(&requests)).expect("written");
    fs::write(&other, aof_of(&requests[1..])).expect("written");
    node.ask("CONFIG SET maxmemory 1mb");
    let printed = import(&address, &[&file], 1, "The cluster may have a part of the data");
    assert!(!printed.contains("nothing was written"), "{printed}");
    assert_eq!(cluster.ask(1).expect("it answers")["import"]["state"], "loading");
    node.ask("CONFIG SET maxmemory 0");
    import(&address, &[&other], 1, "and an unfinished import");
    import(&address, &[&file], 0, "resuming");
    assert_eq!(format!("{:?}", node.ask_all(&several("GET n; DBSIZE"))), r#"[$"2000", :2001]"#);
    assert!(node.ask("TTL 0").integer() <= Some(9000));
}
