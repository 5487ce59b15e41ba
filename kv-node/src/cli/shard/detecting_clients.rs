//! Finds the programs that choose their cluster mode by themselves, for `kv-node shard enable`.
//! They change their behavior when the cluster grows, although their configuration stays the same.

use std::collections::{BTreeMap, BTreeSet};

use kv_node_resp::Frame;
use serde_json::Value;

use crate::cli::remote::access::Access;
use crate::cli::remote::client::{Client, ClientError};
use crate::cli::remote::nodes::discover;
use crate::cli::remote::shards::ANSWER_TIME_MAX;

/// JuiceFS keeps the format of a volume in this key, as a JSON object with at least these fields.
/// On a cluster, it looks for all its keys under a hash tag instead.
const JUICEFS_KEY: &str = "setting";
const JUICEFS_FIELDS: [&str; 4] = ["Name", "UUID", "Storage", "BlockSize"];

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Library {
    Rueidis,
    StackExchange,
}

impl Library {
    /// The library of a connection, by its line in `CLIENT LIST`.
    fn of(line: &str) -> Option<Library> {
        let library = field(line, "lib-name=");
        if library.starts_with("rueidis") {
            Some(Library::Rueidis)
        } else if library.starts_with("SE.Redis") || field(line, "name=").contains("(SE.Redis-v") {
            Some(Library::StackExchange)
        } else {
            None
        }
    }

    fn warning(self, hosts: &str) -> String {
        match self {
            Library::Rueidis => format!(
                "rueidis is connected from {hosts}. Once the nodes run with --shard, a new client panics on keys of \
                 several slots. Before you restart them, set ForceSingleClient, or keep each command within one slot"
            ),
            Library::StackExchange => format!(
                "StackExchange.Redis is connected from {hosts}. It becomes a cluster client at the first move, if it \
                 listens on its default configuration channel. Otherwise restart the program right after that move"
            ),
        }
    }
}

fn field<'a>(line: &'a str, start: &str) -> &'a str {
    line.split(' ').find_map(|field| field.strip_prefix(start)).unwrap_or_default()
}

/// One warning for each such program, and for each part of the cluster that cannot be checked.
pub(super) fn warnings(client: &mut Client, access: &Access) -> Vec<String> {
    let nodes = match discover(client.address(), access) {
        Ok(nodes) => nodes,
        Err(error) => return vec![format!("cannot check the clients of the cluster: {error}")],
    };
    if nodes.iter().filter(|node| node.reachable).all(|node| node.shard.is_some()) {
        return Vec::new();
    }

    let mut warnings = Vec::new();
    let mut hosts = BTreeMap::<Library, BTreeSet<String>>::new();
    for node in nodes {
        let list = match node.addr.as_ref().filter(|_| node.reachable) {
            Some(address) => client_list(address, access).map_err(|error| error.to_string()),
            None => Err(node.refusal.clone().unwrap_or_else(|| "it does not answer".to_owned())),
        };
        match list {
            Ok(list) => add_hosts(&list, &mut hosts),
            Err(reason) => warnings.push(format!("cannot check the clients of {}: {reason}", node.name())),
        }
    }
    warnings.extend(hosts.into_iter().map(|(library, hosts)| library.warning(&Vec::from_iter(hosts).join(", "))));

    if let Err(error) = add_juicefs_volumes(client, &mut warnings) {
        warnings.push(format!("cannot check for JuiceFS volumes: {error}"));
    }
    warnings
}

fn client_list(address: &str, access: &Access) -> Result<String, ClientError> {
    ask_for_text(&mut Client::connect_with(address, ANSWER_TIME_MAX, access)?, &["CLIENT", "LIST"])
}

fn add_hosts(list: &str, hosts: &mut BTreeMap<Library, BTreeSet<String>>) {
    for line in list.lines() {
        if let Some(library) = Library::of(line) {
            let address = field(line, "addr=");
            let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
            hosts.entry(library).or_default().insert(host.to_owned());
        }
    }
}

/// The connections of JuiceFS look like those of any program with go-redis, so its data tells.
fn add_juicefs_volumes(client: &mut Client, warnings: &mut Vec<String>) -> Result<(), ClientError> {
    let keyspace = ask_for_text(client, &["INFO", "keyspace"])?;
    for (database, _) in keyspace.lines().filter_map(|line| line.strip_prefix("db")?.split_once(':')) {
        client.call(&["SELECT", database])?;
        // Unlike GET, this takes a key of another type for a missing one.
        let Frame::Array(values) = client.call(&["MGET", JUICEFS_KEY])? else { continue };
        let [Frame::Bulk(value)] = &values[..] else { continue };

        let format: Value = serde_json::from_slice(value).unwrap_or_default();
        if JUICEFS_FIELDS.iter().all(|field| format.get(field).is_some()) {
            warnings.push(format!(
                "database {database} has the JuiceFS volume {}. Once the nodes run with --shard, a new mount finds it \
                 \"not formatted\". Before you restart them, move its metadata to an unsharded cluster",
                format["Name"]
            ));
        }
    }
    Ok(())
}

fn ask_for_text(client: &mut Client, request: &[&str]) -> Result<String, ClientError> {
    match client.call(request)? {
        Frame::Bulk(text) => Ok(String::from_utf8_lossy(&text).into_owned()),
        _ => Err(client.nonsense("not a string")),
    }
}
