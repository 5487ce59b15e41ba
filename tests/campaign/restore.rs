//! The last check of a run: a node that is restored from the archive has the data of the cluster.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::process::Command;

use crate::cluster::free_port;
use crate::faults::await_that;
use crate::hosts::execute;
use crate::servers::{Process, Servers};
use crate::wire::{Reply, Wire, words};
use crate::workloads::Cases;

/// The expiry time and the contents of each key.
type Data = BTreeMap<String, Vec<Reply>>;

/// Returns the number of keys that were compared.
pub(crate) fn compare(servers: &mut Servers) -> Result<u64, String> {
    let member = servers.members[0];
    let original = await_that(servers, "the cluster is read", |servers| read(servers.address(member)))?;
    let index = await_that(servers, "a status", |servers| servers.status(member)["applied"].as_u64())?;
    await_that(servers, "the archive has every write", |servers| {
        let mut archives = servers.members.iter().map(|host| servers.status(*host)["archive"].take());
        archives.find(|archive| archive["writes"] == true && archive["last"].as_u64() >= Some(index))
    })?;

    let dir = servers.dir.join("restored");
    execute(Command::new(&servers.program).arg("restore").arg(servers.archive()).arg("--dir").arg(&dir))?;
    let [address, peer] = [(); 2].map(|()| SocketAddr::from((Ipv4Addr::LOCALHOST, free_port())));
    let settings = format!("--id 1 --listen {address} --peer-listen {peer} --peers 1={peer} --log-segment-bytes 65536");
    let mut command = Command::new(&servers.program);
    command.arg("serve").args(words(&settings)).arg("--dir").arg(&dir);
    let _node = Process::start(&mut command, &dir.with_extension("log"));
    let restored = await_that(servers, "the restored node is read", |_| read(address))?;
    check(&original, &restored).map(|()| original.len() as u64)
}

fn read(address: SocketAddr) -> Option<Data> {
    let mut wire = Wire::open(address).ok()?;
    let mut ask = |requests: Vec<String>| {
        let replies = wire.exchange(&requests.iter().map(|request| words(request)).collect::<Vec<_>>()).ok()?;
        replies.iter().all(|reply| reply.error().is_none()).then_some(replies)
    };
    let keys = ask(vec!["KEYS *".into()])?.remove(0);
    // Locks expire between the two reads.
    let keys: Vec<&str> = keys.items().iter().map(Reply::text).filter(|key| !key.starts_with("lock:")).collect();
    let mut data = Data::new();
    for keys in keys.chunks(100) {
        let types = ask(keys.iter().map(|key| format!("TYPE {key}")).collect())?;
        let requests = keys.iter().zip(&types).flat_map(|(key, kind)| match kind.text() {
            "list" => [format!("PEXPIRETIME {key}"), format!("LRANGE {key} 0 -1")],
            "hash" => [format!("PEXPIRETIME {key}"), format!("HLEN {key}")],
            "set" => [format!("PEXPIRETIME {key}"), format!("SORT_RO {key}")],
            "zset" => [format!("PEXPIRETIME {key}"), format!("ZRANGE {key} 0 -1 WITHSCORES")],
            "stream" => [format!("XPENDING {key} workers"), format!("XRANGE {key} - +")],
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
