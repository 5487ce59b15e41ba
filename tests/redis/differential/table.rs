//! Compares the table of commands with that of Redis: what `COMMAND` says of each command that both
//! have, and which commands the server lacks.

use std::collections::{BTreeMap, BTreeSet};

use super::{Pair, Redis};
use crate::cluster::Cluster;
use crate::cluster::resp::{Connection, Reply, several};

/// What differs on purpose: the command, the field, and why.
const DIFFERENT: &[(&str, &str, &str)] = &[
    ("migrate", "keys", "a password may be the word KEYS, so no search for it finds the keys"),
    ("readonly", "arity", "it takes the greatest age that reads accept"),
    ("time", "flags", "the time is that of the replicated clock, which is not known while the node reads its data"),
    ("cluster|shards", "flags", "the members are not known while the node reads its data"),
    ("cluster|slots", "flags", "the members are not known while the node reads its data"),
];

pub(super) const FIELDS: [&str; 9] =
    ["name", "arity", "flags", "first key", "last key", "step", "categories", "tips", "keys"];

/// All commands and subcommands with their fields as text.
pub(super) fn commands(connection: &mut Connection) -> BTreeMap<String, Vec<String>> {
    let texts = |fields: Vec<Reply>| fields.iter().map(|field| format!("{field:?}")).collect();
    rows(connection).into_iter().map(|(name, fields)| (name, texts(fields))).collect()
}

/// All commands and subcommands with their [`FIELDS`].
pub(super) fn rows(connection: &mut Connection) -> BTreeMap<String, Vec<Reply>> {
    let mut found = BTreeMap::new();
    let mut waiting = connection.ask("COMMAND").items().to_vec();
    while let Some(command) = waiting.pop() {
        let items = command.items();
        // Notes are texts for people.
        let mut keys = items[8].clone();
        without_notes(&mut keys);
        let fields = items[..8].iter().map(sorted).chain([keys]).collect();
        found.insert(items[0].text().expect("a name"), fields);
        waiting.extend(items[9].items().iter().cloned());
    }
    found
}

fn sorted(field: &Reply) -> Reply {
    match field {
        Reply::Many(kind, items) => {
            Reply::Many(*kind, items.iter().cloned().collect::<BTreeSet<_>>().into_iter().collect())
        }
        other => other.clone(),
    }
}

fn without_notes(reply: &mut Reply) {
    let Reply::Many(_, items) = reply else { return };
    if items.first().and_then(Reply::text).is_some_and(|name| name == "notes") {
        items.drain(..2);
    }
    items.iter_mut().for_each(without_notes);
}

#[test]
fn the_table_of_commands_is_that_of_redis() {
    let (redis, cluster) = (Redis::start(), Cluster::start_one());
    let theirs = commands(&mut redis.connect());
    let ours = commands(&mut Connection::open(&cluster.front(1)).expect("the node listens"));
    let mut differences = Vec::new();
    for (name, ours) in &ours {
        let Some(theirs) = theirs.get(name) else { continue };
        for ((field, ours), theirs) in FIELDS.iter().zip(ours).zip(theirs) {
            let is_known = DIFFERENT.iter().any(|(command, known, _)| command == name && known == field);
            if (ours != theirs) != is_known {
                let kind = if is_known { "no longer differs" } else { "differs" };
                differences.push(format!("{name}: {field} {kind}\n    Redis:   {theirs}\n    kv-node: {ours}"));
            }
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

#[test]
fn every_command_of_redis_works_or_is_listed_with_its_reason() {
    let mut pair = Pair::start();
    let (theirs, ours) = (commands(&mut pair.redis), commands(&mut pair.kv));
    let lacking: BTreeSet<&str> = theirs.keys().filter(|name| !ours.contains_key(*name)).map(String::as_str).collect();
    let rows = include_str!("../../../docs/unsupported.md").lines().filter_map(|line| line.strip_prefix("| `"));
    let rows = rows.filter_map(|row| row.split_once("` | ").filter(|(_, reason)| reason.len() > " |".len()));
    let listed: Vec<String> =
        rows.flat_map(|(names, _)| names.split("` `")).map(|name| name.to_lowercase().replace(' ', "|")).collect();
    let listed: BTreeSet<&str> = listed.iter().map(String::as_str).collect();
    let (unlisted, outdated) = (&lacking - &listed, &listed - &lacking);
    assert!(unlisted.is_empty() && outdated.is_empty(), "docs/unsupported.md: add {unlisted:?}, remove {outdated:?}");
}

#[test]
fn rules_may_name_every_command_of_redis() {
    let mut pair = Pair::start();
    let rules: Vec<String> = commands(&mut pair.redis).keys().map(|name| format!("-{name}")).collect();
    let reply = pair.kv.ask(&format!("ACL SETUSER all {}", rules.join(" ")));
    assert!(!reply.is_error(), "add the command to kv-node/server/src/command/spec/absent.rs: {reply:?}");

    pair.compare(&several("ACL SETUSER ada +@all -debug +debug|sleep -module|load; ACL SETUSER ada -debugg"));
    let [theirs, ours] = [&mut pair.redis, &mut pair.kv].map(|server| server.ask("ACL GETUSER ada").items()[5].text());
    assert_eq!(theirs, ours, "the rules for commands");
    assert!(!pair.kv.ask("ACL SETUSER ada -json.set +@search -vadd").is_error());
}
