//! The last check of a run: nodes that are restored from the archives have the data of the cluster.

use std::collections::BTreeMap;

use crate::servers::Servers;
use crate::wire::{REPLY_TIMEOUT, Reply, Wire, words};
use crate::workloads::Cases;

/// Keys that can change between the two reads: locks expire, and jobs return to their queue.
const UNSTABLE: [&str; 2] = ["}lock:", "}jobs:waiting"];

/// The expiry time and the contents of each key.
type Data = BTreeMap<String, Vec<Reply>>;

/// Replaces each shard by one restored node. Returns the number of keys that were compared.
pub(crate) fn compare(servers: &mut Servers) -> Result<u64, String> {
    let original = servers.await_that("the cluster is read", read_all)?;
    for members in servers.shards.clone().values() {
        let index = servers.await_that("a status", |servers| servers.status(members[0])["applied"].as_u64())?;
        servers.await_that("the archive has every write", |servers| {
            let mut archives = members.iter().map(|host| servers.status(*host)["archive"].take());
            archives.find(|archive| archive["writes"] == true && archive["last"].as_u64() >= Some(index))
        })?;
    }
    let _nodes = servers.start_restored()?;
    let restored = servers.await_that("the restored nodes are read", read_all)?;
    check(&original, &restored).map(|()| original.len() as u64)
}

/// Reads the first member of each shard, whose place the restored node takes.
fn read_all(servers: &Servers) -> Option<Data> {
    let mut data = Data::new();
    for members in servers.shards.values() {
        if !servers.is_serving(members[0]) {
            return None;
        }
        data.extend(read(servers.connect(members[0], REPLY_TIMEOUT)?)?);
    }
    Some(data)
}

fn read(mut wire: Wire) -> Option<Data> {
    let mut ask = |requests: Vec<String>| {
        let replies = wire.exchange(&requests.iter().map(|request| words(request)).collect::<Vec<_>>()).ok()?;
        replies.iter().all(|reply| reply.error().is_none()).then_some(replies)
    };
    let keys = ask(vec!["KEYS *".into()])?.remove(0);
    let is_stable = |key: &&str| !UNSTABLE.iter().any(|part| key.contains(part));
    let keys: Vec<&str> = keys.items().iter().map(Reply::text).filter(is_stable).collect();
    let mut data = Data::new();
    for keys in keys.chunks(100) {
        let types = ask(keys.iter().map(|key| format!("TYPE {key}")).collect())?;
        let requests = keys.iter().zip(&types).flat_map(|(key, kind)| match kind.text() {
            "list" => [format!("PEXPIRETIME {key}"), format!("LRANGE {key} 0 -1")],
            "hash" => [format!("PEXPIRETIME {key}"), format!("HLEN {key}")],
            "set" => [format!("PEXPIRETIME {key}"), format!("SORT_RO {key}")],
            "zset" => [format!("PEXPIRETIME {key}"), format!("ZRANGE {key} 0 -1 WITHSCORES")],
            "stream" => [format!("XPENDING {key} workers"), format!("XRANGE {key} - +")],
            "ReJSON-RL" => [format!("PEXPIRETIME {key}"), format!("JSON.GET {key}")],
            _ => [format!("PEXPIRETIME {key}"), format!("GET {key}")],
        });
        let contents = ask(requests.collect())?;
        data.extend(keys.iter().zip(contents.chunks(2)).map(|(key, replies)| ((*key).to_owned(), replies.to_vec())));
    }
    Some(data)
}

fn check(original: &Data, restored: &Data) -> Result<(), String> {
    let keys = original.keys().chain(restored.keys().filter(|key| !original.contains_key(*key)));
    let differing: Vec<&String> = keys.filter(|key| original.get(*key) != restored.get(*key)).collect();
    let Some(key) = differing.first() else { return Ok(()) };
    let (count, was, is) = (differing.len(), original.get(*key), restored.get(*key));
    Err(format!("{count} of {} keys differ after the restore; {key} was {was:?} and is {is:?}", original.len()))
}

pub(crate) fn test_checker(cases: &mut Cases) {
    let data = |pairs: &[(&str, &str)]| -> Data {
        pairs.iter().map(|(key, value)| ((*key).to_owned(), vec![Reply::Text((*value).to_owned())])).collect()
    };
    let original = data(&[("a", "1")]);
    cases.accepts(check(&original, &original));
    for restored in [&[][..], &[("a", "2")], &[("a", "1"), ("b", "1")]] {
        cases.rejects("1 of 1 keys differ", check(&original, &data(restored)));
    }
}
