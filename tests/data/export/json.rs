//! JSON documents need a module, which the installed servers lack.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;

use super::files::backup;
use super::{connect, run, temporary_directory};
use crate::cluster::resp::read_reply;
use crate::cluster::{Cluster, PATIENCE, eventually};

const NOTE: &str = "a server without it cannot load this file";
const WARNING: &str = "unless it has the JSON module";

#[test]
fn a_file_with_a_document_says_that_it_needs_the_module() {
    let cluster = Cluster::start_one();
    let mut node = connect(&cluster, 1);
    let dir = temporary_directory();
    for (number, (write, needs_module)) in [("SET k v", false), ("JSON.SET j $ [1]", true)].into_iter().enumerate() {
        run(&mut node, write);
        let [own, direct, converted] =
            ["kvb", "rdb", "converted"].map(|end| dir.path().join(format!("{number}.{end}")));
        backup(&["--addr", &cluster.address(1)], &own);
        assert_eq!(backup(&["--addr", &cluster.address(1), "--format", "rdb"], &direct).contains(NOTE), needs_module);
        assert_eq!(backup(&["convert", &own.display().to_string()], &converted).contains(NOTE), needs_module);
        // The type of modules, the key, ReJSON-RL in version 3, and one string.
        let value = b"\x07\x01j\x81\x45\xe2\x52\x38\xdf\x91\x2c\x03\x05\x03[1]\x00";
        let file = std::fs::read(direct).expect("it was written");
        assert_eq!(file.windows(value.len()).any(|window| window == value), needs_module);
    }
}

/// The stream of a replica, after its snapshot.
fn attach(cluster: &Cluster) -> BufReader<TcpStream> {
    let mut stream = BufReader::new(TcpStream::connect(cluster.address(1)).expect("the node listens"));
    stream.get_mut().set_read_timeout(Some(PATIENCE)).expect("it is open");
    stream.get_mut().write_all(b"SYNC\r\n").expect("it is open");
    let line = stream.by_ref().lines().map(|line| line.expect("a line")).find(|line| !line.is_empty());
    let length = line.and_then(|line| line.strip_prefix('$')?.parse().ok()).expect("a length");
    stream.read_exact(&mut vec![0; length]).expect("a snapshot");
    stream
}

#[test]
fn a_replica_gets_changes_of_documents_and_the_log_warns_of_the_module() {
    let cluster = Cluster::start_one();
    let mut node = connect(&cluster, 1);
    run(&mut node, "SET k v");
    let mut replica = attach(&cluster);
    assert!(!cluster.log(1).contains(WARNING));

    run(&mut node, &format!(r#"JSON.SET j $ {{"a":[{}1]}}"#, "0.5,".repeat(1000)));
    run(&mut node, r"JSON.NUMINCRBY j a[-1] 1; JSON.ARRTRIM j a -900 -1; JSON.SET j $['odd\\'] 1");
    let commands = std::iter::repeat_with(|| read_reply(&mut replica).expect("a command"));
    let commands = commands.map(|command| command.items().iter().filter_map(|word| word.text()).collect::<Vec<_>>());
    let commands: Vec<Vec<String>> =
        commands.filter(|words| words.get(1).is_some_and(|key| key == "j")).take(4).collect();
    assert_eq!(
        commands.iter().map(|words| &words[0]).collect::<Vec<_>>(),
        ["RESTORE", "JSON.SET", "JSON.ARRTRIM", "RESTORE"]
    );
    assert_eq!(commands[2][2..], [r#"$["a"]"#, "101", "1000"]);

    let await_warnings = |count: usize| {
        eventually("a warning", || {
            Some(cluster.log(1)).filter(|log| log.matches(WARNING).count() == count).ok_or("none")
        })
    };
    await_warnings(1);
    let _second = attach(&cluster);
    await_warnings(2);
}
