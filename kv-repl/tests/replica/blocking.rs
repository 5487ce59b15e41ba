//! The calls for programs without async code.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use kv_repl::blocking::{Groups, Replica, ReplicatedStore, TypedStore};
use kv_repl::json::TypedTransaction;
use kv_repl::transport::memory::MemoryNetwork;
use kv_repl::{Condition, NodeId, ReplicaConfig, Role, Store};

use crate::PATIENCE;

/// The types that `blocking` has again, and whether they dereference to the async ones.
const TYPES: [(&str, bool); 6] = [
    ("Replica", true),
    ("ReplicatedStore", false),
    ("Groups", false),
    ("Watch", false),
    ("TypedStore", true),
    ("TypedWatch", false),
];

/// A blocking watch is an iterator.
const OF_ITERATORS: [&str; 2] = ["next", "into_stream"];

/// The signatures of the documented public functions in the sources, by type and name.
#[derive(Default)]
struct Calls(BTreeMap<(String, String), String>);

impl Calls {
    fn read(&mut self, path: &Path, is_blocking: bool) {
        if path.is_dir() {
            let files = fs::read_dir(path).expect("a directory of sources");
            return files.for_each(|file| self.read(&file.expect("a source").path(), is_blocking));
        }
        let inside = path.strip_prefix(env!("CARGO_MANIFEST_DIR")).expect("in this crate");
        if inside.to_string_lossy().contains("blocking") != is_blocking {
            return;
        }
        for block in fs::read_to_string(path).expect("text").split("\nimpl").skip(1) {
            let (head, body) = block.split_once('{').expect("a block");
            let mut words = head.split(|letter: char| !letter.is_alphanumeric());
            let Some(owner) = words.find(|word| TYPES.iter().any(|(name, _)| name == word)) else { continue };
            let body = body.split("\n}").next().expect("its end");
            for item in body.split("\n    pub ").skip(1) {
                let signature = item.split('{').next().expect("a body");
                let Some((_, rest)) = signature.split_once("fn ") else { continue };
                let name = rest.split(['(', '<']).next().expect("a name");
                self.0.insert((owner.to_owned(), name.to_owned()), signature.to_owned());
            }
        }
    }
}

#[test]
fn every_async_call_has_a_blocking_one() {
    let [asynchronous, blocking] = [false, true].map(|is_blocking| {
        let mut calls = Calls::default();
        calls.read(&Path::new(env!("CARGO_MANIFEST_DIR")).join("src"), is_blocking);
        let found: BTreeSet<&str> = calls.0.keys().map(|(owner, _)| owner.as_str()).collect();
        assert_eq!(found.len(), TYPES.len(), "the sources were not understood: {found:?}");
        calls.0
    });
    let is_missing = |(call, signature): &(&(String, String), &String)| {
        let waits =
            signature.starts_with("async") || ["Stream", "Future", "Watch"].iter().any(|word| signature.contains(word));
        let is_inherited = TYPES.contains(&(call.0.as_str(), true)) && signature.contains("&self") && !waits;
        !blocking.contains_key(*call) && !is_inherited && !OF_ITERATORS.contains(&call.1.as_str())
    };
    let missing: Vec<_> = asynchronous.iter().filter(is_missing).map(|(call, _)| call).collect();
    assert!(missing.is_empty(), "add these to `kv_repl::blocking`: {missing:?}");
}

fn config(dir: &Path) -> ReplicaConfig {
    let mut config = ReplicaConfig::new(1, dir, [(1, "here")]);
    (config.log_segment_bytes, config.write_timeout, config.read_timeout) = (1 << 20, PATIENCE, PATIENCE);
    config
}

#[test]
fn a_program_without_async_code_watches_serves_calls_and_moves_its_data_into_a_group() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let (network, file) = (MemoryNetwork::new(), dir.path().join("backup"));
    let store = ReplicatedStore::open(config(&dir.path().join("plain")), network.transport("here")).expect("it starts");
    assert!(store.watch().any(|summary| summary.role == Role::Leader));
    let mut watch = store.watch_key(b"greeting").require_leader(PATIENCE);
    assert_eq!(store.put_if(b"greeting", b"hello", Condition::IfAbsent), Ok(true));
    assert_eq!(watch.next().expect("the node runs").expect("kept").changes[0].key, "greeting");

    let squares: TypedStore<u32, u32> = TypedStore::new(&store, "squares:");
    let mut changes = squares.watch();
    let both = TypedTransaction::new().put(&squares, &10, &100).put(&squares, &2, &4);
    assert!(squares.transact(both).expect("confirmed").is_done());
    assert_eq!(changes.next().expect("the node runs").expect("kept").changes.len(), 2);

    let served = store.clone();
    store.calls().serve(move |_, key| served.get(&key).expect("it may block").unwrap_or_default());
    assert_eq!(store.calls().send(NodeId::new(1), "greeting".into()), Ok("hello".into()));
    store.backups().write_to(&file).expect("written");
    store.shutdown();
    assert!(watch.next().is_none() && store.stopped().is_none());

    let config = config(&dir.path().join("groups"));
    let groups = Groups::open(&config, MemoryNetwork::new().transport("here")).expect("it opens");
    groups.restore::<Store>(7, 1, &file).expect("restored");
    let group: Replica<Store> = groups.start(7, config).expect("it starts");
    let squares: TypedStore<u32, u32> = TypedStore::new(&group.clone().into(), "squares:");
    assert_eq!(squares.all().expect("confirmed"), [(2, 4), (10, 100)]);
    groups.destroy(7, group.status().cluster.expect("founded")).expect("destroyed");
    assert!(groups.list().expect("readable").is_empty());
    groups.shutdown();
}
