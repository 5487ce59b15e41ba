//! All data of a server, in a form that is the same for every server.

use std::collections::{BTreeMap, BTreeSet};

use crate::cluster::resp::{Connection, Reply, Request, show_request};
use crate::redis::differential::collections::{deadline_of, reads_of};

/// What `XINFO STREAM FULL` says of streams, groups and consumers that a copy keeps.
const STREAM_FIELDS: [&str; 11] = [
    "length",
    "last-generated-id",
    "max-deleted-entry-id",
    "entries-added",
    "entries",
    "groups",
    "name",
    "last-delivered-id",
    "entries-read",
    "pending",
    "consumers",
];

#[track_caller]
pub(super) fn expect_equal(node: &mut Connection, copy: &mut Connection) {
    let (node, copy) = (contents(node), contents(copy));
    for key in node.keys().chain(copy.keys()).collect::<BTreeSet<_>>() {
        assert_eq!(node.get(key), copy.get(key), "{key}: the node is on the left");
    }
}

fn contents(server: &mut Connection) -> BTreeMap<String, Vec<Reply>> {
    let mut all = BTreeMap::new();
    for database in (0..16).rev() {
        server.ask(&format!("SELECT {database}"));
        let keys = server.ask("KEYS *");
        let reads = reads_of(server, &keys);
        let deadlines = server.ask_all(&reads.iter().map(deadline_of).collect::<Vec<_>>());
        for ((read, reply), deadline) in reads.iter().zip(server.ask_all(&reads)).zip(deadlines) {
            let mut value = value(server, read, reply);
            value.push(deadline);
            all.insert(format!("{database}: {}", show_request(read)), value);
        }
    }
    all
}

fn value(server: &mut Connection, read: &Request, reply: Reply) -> Vec<Reply> {
    let sorted = |items: Vec<Reply>| items.into_iter().collect::<BTreeSet<_>>().into_iter().collect();
    match &read[0][..] {
        b"SMEMBERS" => sorted(reply.items().to_vec()),
        b"HGETALL" => {
            let fields = reply.items().chunks(2);
            let ask = |field: &[Reply]| {
                let Reply::Bulk(_, name) = &field[0] else { panic!("not a field: {field:?}") };
                vec!["HPEXPIRETIME".into(), read[1].clone(), "FIELDS".into(), "1".into(), name.clone()]
            };
            let times = server.ask_all(&fields.clone().map(ask).collect::<Vec<_>>());
            // A server without field TTLs has replied with an error.
            let with_time = |(field, time): (&[Reply], Reply)| {
                let time = time.items().iter().filter(|time| time.integer() != Some(-1));
                Reply::Many(b'*', field.iter().chain(time).cloned().collect())
            };
            sorted(fields.zip(times).map(with_time).collect())
        }
        b"ZRANGE" => {
            let number = |score: &Reply| score.text().and_then(|text| text.parse::<f64>().ok()).expect("a score") + 0.0;
            reply
                .items()
                .chunks(2)
                .flat_map(|pair| [pair[0].clone(), Reply::Line(format!("{:e}", number(&pair[1])))])
                .collect()
        }
        b"XINFO" => stream_fields(&reply),
        _ => vec![reply],
    }
}

fn stream_fields(reply: &Reply) -> Vec<Reply> {
    let field = |pair: &[Reply]| match pair[0].text().filter(|name| STREAM_FIELDS.contains(&name.as_str()))?.as_str() {
        "groups" | "consumers" => Some(Reply::Many(b'*', pair[1].items().iter().flat_map(stream_fields).collect())),
        _ => Some(Reply::Many(b'*', pair.to_vec())),
    };
    reply.items().chunks(2).filter_map(field).collect()
}
