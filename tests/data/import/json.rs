//! Imports of JSON documents. The installed servers have no JSON module, so their files and their
//! replication stream are built here.

use std::fs;
use std::io::{BufReader, Write};
use std::net::{TcpListener, TcpStream};

use tempfile::NamedTempFile;

use super::files::aof_of;
use super::importer::Importer;
use super::{connect, import, one_node};
use crate::cluster::eventually;
use crate::cluster::resp::{Connection, read_reply, several};
use crate::shards::Sharded;

const DOCUMENT: &str = r#"{"a":[1,2,3,4],"s":"text","b":true,"n":1.5}"#;
const EXPIRY_MS: u64 = 7_000_000_000_000;

/// The ids of module types: nine characters of six bits, and ten bits of a version.
const JSON_ID: u64 = 0x45e2_5238_df91_2c03;
/// `scdtype00`, the dictionaries of the search module.
const DICTIONARIES_ID: u64 = 0xb1c7_6dca_97b4_d001;

/// Changes of the document `k`, each with its result in Redis 8, Redis Stack and Valkey.
const CHANGES: [(&str, [&str; 3]); 9] = [
    ("JSON.DEL k $.*", ["", "{}", "{}"]),
    ("JSON.SET k . [1]; json.forget k [0]", ["", "[]", "[]"]),
    ("JSON.DEL k .", ["", "", ""]),
    ("JSON.SET k $ [0,1,2,3]; JSON.ARRTRIM k $ -2 2", ["[2]", "[2]", "[0,1,2]"]),
    ("JSON.SET k $ [0,1,2,3]; JSON.ARRTRIM k $ 1 -2", ["[1,2]", "[1,2]", "[]"]),
    ("JSON.SET k $ true; JSON.CLEAR k", ["true", "true", "false"]),
    (r#"JSON.SET k $ {"s":"x","n":1}; JSON.CLEAR k s; JSON.CLEAR k .n; JSON.CLEAR k $.z"#, [CLEARED, CLEARED, BLANKED]),
    (r#"JSON.SET k $ {"s":"x","n":1}; JSON.CLEAR k $.*"#, [CLEARED, CLEARED, BLANKED]),
    (r#"JSON.SET k $ [true,"x",[1],null]; JSON.CLEAR k [*]"#, [WITH_SCALARS, WITH_SCALARS, r#"[false,"",[],null]"#]),
];
const CLEARED: &str = r#"{"s":"x","n":0}"#;
const BLANKED: &str = r#"{"s":"","n":0}"#;
const WITH_SCALARS: &str = r#"[true,"x",[],null]"#;

fn short_string(text: &str) -> Vec<u8> {
    assert!(text.len() < 64);
    [&[text.len() as u8], text.as_bytes()].concat()
}

pub(super) fn module_id(id: u64) -> Vec<u8> {
    [&[0x81], &id.to_be_bytes()[..]].concat()
}

/// A file without a checksum. It has the document under each key, with an expiry time, and so many
/// dictionaries in the state of the search module.
fn snapshot([property, version]: [&str; 2], keys: &[String], json_id: u64, dictionaries_count: u8) -> Vec<u8> {
    let mut file = [b"REDIS0011\xfa".to_vec(), short_string(property), short_string(version)].concat();
    // The state is written before the keys and after them.
    file.extend([&[0xf7], &module_id(DICTIONARIES_ID)[..], &[2, 1, 0]].concat());
    for key in keys {
        file.extend([&[0xfc], &EXPIRY_MS.to_le_bytes()[..], &[7], &short_string(key)].concat());
        file.extend([module_id(json_id), vec![5], short_string(DOCUMENT), vec![0]].concat());
    }
    file.extend([&[0xf7], &module_id(DICTIONARIES_ID)[..], &[2, 2, 2, dictionaries_count, 0, 0xff], &[0; 8]].concat());
    file
}

/// A snapshot with a key for each of the changes, and their commands.
fn snapshot_and_changes(server: [&str; 2]) -> [Vec<u8>; 2] {
    let keys: Vec<String> = (0..CHANGES.len()).map(|number| number.to_string()).collect();
    let changes =
        CHANGES.iter().zip(&keys).flat_map(|((change, _), key)| several(&change.replace(" k", &format!(" {key}"))));
    [snapshot(server, &keys, JSON_ID, 0), aof_of(&changes.collect::<Vec<_>>())]
}

fn check_results(node: &mut Connection, column: usize) -> Result<(), String> {
    for (key, (change, results)) in CHANGES.iter().enumerate() {
        let found = node.ask(&format!("JSON.GET {key}")).text().unwrap_or_default();
        let expiry = node.ask(&format!("PEXPIRETIME {key}")).integer();
        if found != results[column] || !found.is_empty() && expiry != Some(EXPIRY_MS.cast_signed()) {
            return Err(format!("{change}: {found}, expiring at {expiry:?}"));
        }
    }
    Ok(())
}

#[track_caller]
pub(super) fn import_bytes(address: &str, parts: &[Vec<u8>], code: i32, text: &str) {
    import_bytes_with(address, parts, &[], code, text);
}

#[track_caller]
fn import_bytes_with(address: &str, parts: &[Vec<u8>], options: &[&str], code: i32, text: &str) {
    let file = NamedTempFile::new_in(env!("CARGO_TARGET_TMPDIR")).expect("a file");
    fs::write(&file, parts.concat()).expect("written");
    import(address, &[&[&file.path().display().to_string(), "--flush"], options].concat(), code, text);
}

#[test]
fn commands_have_the_effect_that_they_had_in_their_server() {
    let cluster = one_node();
    let servers = [["redis-ver", "8.2.1"], ["redis-ver", "7.4.0"], ["valkey-ver", "8.1.1"]];
    for (column, server) in servers.into_iter().enumerate() {
        import_bytes(&cluster.address(1), &snapshot_and_changes(server), 0, "imported");
        assert_eq!(check_results(&mut connect(&cluster, 1), column), Ok(()), "{server:?}");
    }
}

#[test]
fn what_cannot_be_repeated_stops_an_import() {
    let cluster = one_node();
    let address = cluster.address(1);
    let file = |json_id, count| snapshot(["valkey-ver", "8.1.1"], &["k".to_owned()], json_id, count);
    import_bytes(&address, &[file(JSON_ID, 1)], 1, "the state of the module type scdtype00 is not supported");
    import_bytes(&address, &[file(JSON_ID + 2, 0)], 1, "ReJSON-RL in its version 5 is not supported");
    for (change, error) in [
        ("JSON.SET k $.absent.member 1", "the parent of its path does not exist"),
        ("JSON.CLEAR k $['a','s']", "matches of several types is not supported: k"),
        ("JSON.NUMMULTBY k $.a[3] 9000000000000000000", "numeric overflow"),
    ] {
        import_bytes(&address, &[file(JSON_ID, 0), aof_of(&several(change))], 1, error);
    }
}

#[test]
fn numbers_that_lose_digits_need_skip_unsupported() {
    let cluster = one_node();
    let address = cluster.address(1);
    let record = [vec![7], short_string("k"), module_id(JSON_ID), vec![5], short_string("[12345678901234567.89]")];
    let start = [b"REDIS0011\xfa".to_vec(), short_string("valkey-ver"), short_string("8.1.1")];
    let changes = aof_of(&several("JSON.MSET 99999999999999999999999 $ 0.1 m $ 18446744073709551617"));
    let file = [start.concat(), record.concat(), vec![0, 0xff], vec![0; 8], changes];

    import_bytes(&address, &file, 1, "2 values would change; nothing was written");
    import_bytes_with(&address, &file, &["--dry-run"], 1, "2 values would change");
    // An AOF without a preamble may be one of Valkey.
    import_bytes(&address, &file[4..], 1, "1 values would change");
    assert_eq!(connect(&cluster, 1).ask("DBSIZE").integer(), Some(0));
    for line in [
        r#"loses digits: key "k" in database 0: the JSON number "12345678901234567.89" becomes the nearest double"#,
        r#"key "m" in database 0: the JSON number "18446744073709551617""#,
        "imported 1 keys, 1 commands, 2 changed values",
    ] {
        import_bytes_with(&address, &file, &["--skip-unsupported"], 0, line);
    }
}

#[test]
fn an_expiry_time_that_would_move_needs_skip_unsupported() {
    const IN_3200_MS: u64 = 38_815_000_000_000;

    let cluster = one_node();
    let address = cluster.address(1);
    let record = [&[0xfc], &IN_3200_MS.to_le_bytes()[..], &[0], &short_string("k"), &short_string("v")].concat();
    let file = [b"REDIS0011".to_vec(), record, vec![0xff], vec![0; 8], aof_of(&several("SET other 1"))];
    import_bytes(&address, &file[..4], 0, "imported 1 keys");
    assert_eq!(connect(&cluster, 1).ask("PEXPIRETIME k").integer(), Some(IN_3200_MS.cast_signed()));

    import_bytes(&address, &file, 1, r#"expires later: key "k" in database 0"#);
    let command = aof_of(&several(&format!("SET k v PXAT {IN_3200_MS}")));
    import_bytes(&address, &[command], 1, r#"expires later: the command "SET" "k""#);
    import_bytes_with(&address, &file, &["--skip-unsupported"], 0, "1 changed values");
}

/// Answers as a Valkey whose snapshot does not name it.
fn serve_as_valkey(stream: TcpStream) -> std::io::Result<()> {
    let mut requests = BufReader::new(stream);
    let info = "redis_version:7.2.4\r\nvalkey_version:8.1.1\r\nrole:master\r\nmaster_repl_offset:0\r\n";
    loop {
        let words: Vec<String> = read_reply(&mut requests)?.items().iter().filter_map(|word| word.text()).collect();
        let reply = match &words.iter().map(String::as_str).collect::<Vec<_>>()[..] {
            ["PING"] => b"+PONG\r\n".to_vec(),
            ["INFO", ..] => format!("${}\r\n{info}\r\n", info.len()).into(),
            ["REPLCONF", "ACK", _] | [] => Vec::new(),
            ["PSYNC", ..] => {
                let [snapshot, changes] = snapshot_and_changes(["redis-bits", "64"]);
                [format!("+FULLRESYNC {:040} 0\r\n${}\r\n", 1, snapshot.len()).into(), snapshot, changes].concat()
            }
            _ => b"-ERR unknown command\r\n".to_vec(),
        };
        requests.get_mut().write_all(&reply)?;
    }
}

#[test]
fn a_live_import_asks_which_server_it_follows() {
    let cluster = one_node();
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let url = format!("redis://{}", listener.local_addr().expect("it is bound"));
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            std::thread::spawn(move || serve_as_valkey(stream));
        }
    });
    let mut importer = Importer::start(&cluster.address(1), &["--from", &url]);
    importer.await_text("following");
    eventually("the results of Valkey", || check_results(&mut connect(&cluster, 1), 2));
}

#[test]
fn the_comparison_finds_a_document_that_differs() {
    let source = one_node();
    let shards = Sharded::start(&[1, 1]);
    let address = shards.address(0, 0);
    // The keys are on different shards.
    let set = several(&format!("JSON.MSET a $ [{}1] b $ {DOCUMENT}", "0.5,".repeat(10_000)));
    connect(&source, 1).ask_all(&set);
    import_bytes(&address, &[aof_of(&set)], 0, "imported");
    let compare = ["--from", &format!("redis://{}", source.address(1)), "--compare"];
    // Servers differ in the order of members, and in how they write whole numbers.
    connect(&source, 1).ask_all(&several("JSON.DEL b $.a; JSON.SET b $.a [1.0,2,3,4]"));
    import(&address, &compare, 0, "both sides are equal");
    connect(&source, 1).ask("JSON.SET a $[7000] 0.5000000000000001");
    import(&address, &compare, 1, "key \"a\" in database 0 has another value");
}
