//! Concurrent changes of users, functions and indexes take turns, so all that are confirmed count.

use super::Sharded;
use crate::cluster::resp::{Reply, Request, several, words};

const GRANTS: [&str; 4] = ["+set", "+del", "+incr", "+append"];

/// A shard and a node of it.
type Place = (usize, usize);

impl Sharded {
    /// Sends requests to all these nodes before it reads any reply. Returns the last reply of each.
    fn ask_at_once(&self, places: &[Place], requests: impl Fn(usize) -> Vec<Request>) -> Vec<Reply> {
        let mut connections: Vec<_> = places.iter().map(|(shard, node)| self.connect(*shard, *node)).collect();
        for (number, connection) in connections.iter_mut().enumerate() {
            connection.send(&requests(number));
        }

        let mut replies = Vec::new();
        for (number, connection) in connections.iter_mut().enumerate() {
            (1..requests(number).len()).for_each(|_| drop(connection.receive()));
            replies.push(connection.receive());
        }
        replies
    }

    /// Gives a user another permission through each node, and expects all of them everywhere.
    fn grant_at_once(&self, places: &[Place], user: &str, expected: &str) {
        let replies = self.ask_at_once(places, |number| several(&format!("ACL SETUSER {user} {}", GRANTS[number])));
        assert_eq!(count(&replies, expected), places.len(), "{replies:?}");
        for (shard, node) in places {
            let rules = self.ask(*shard, *node, &format!("ACL GETUSER {user}"));
            assert!(GRANTS[..places.len()].iter().all(|grant| rules.contains(grant)), "{rules}");
        }
    }
}

fn count(replies: &[Reply], part: &str) -> usize {
    replies.iter().filter(|reply| format!("{reply:?}").contains(part)).count()
}

fn load(library: &str, result: usize) -> Request {
    let source = format!("#!lua name={library}\nredis.register_function('{library}', function() return {result} end)");
    [words("FUNCTION LOAD"), vec![source.into()]].concat()
}

#[test]
fn concurrent_changes_through_any_nodes_all_count() {
    let mut cluster = Sharded::start(&[3, 1, 1]);
    let leader = cluster.leader(0);
    let places = [(0, leader), (0, (leader + 1) % 3), (1, 0), (2, 0)];
    for round in 0..3 {
        cluster.grant_at_once(&places, &format!("user{round}"), "OK");
    }

    let replies = cluster.ask_at_once(&places, |number| several(&format!("FT.CREATE index SCHEMA field{number} TAG")));
    assert_eq!((count(&replies, "OK"), count(&replies, "already exists")), (1, 3), "{replies:?}");
    assert_eq!(cluster.ask(1, 0, "FT.DROPINDEX index dd"), "+OK");
    assert!(!cluster.ask(2, 0, "FT._LIST").contains("index"));

    let replies = cluster.ask_at_once(&places, |number| vec![words("MULTI"), load("own", number), words("EXEC")]);
    assert_eq!(count(&replies, "already exists"), 3, "{replies:?}");
    let winner = replies.iter().position(|reply| !reply.items()[0].is_error()).expect("one has loaded it");
    assert_eq!(cluster.ask(2, 0, "FCALL own 0"), format!(":{winner}"));

    // A cluster client sends the same request to every node.
    let settings = words("CONFIG SET maxmemory 1gb maxmemory-policy allkeys-lru");
    for request in [load("same", 0), settings, words("ACL SETUSER ada >old"), words("ACL SETUSER ada <old (+lcs)")] {
        let replies = cluster.ask_at_once(&cluster.all(), |_| vec![request.clone()]);
        assert!(!replies.iter().any(Reply::is_error), "{replies:?}");
    }
    assert_eq!(cluster.ask(1, 0, "ACL GETUSER ada").matches("+lcs").count(), 1);

    // This client does not wait for its reply.
    cluster.connect(2, 0).send(&several("ACL SETUSER hasty on"));
    cluster.grant_at_once(&places, "hasty", "OK");

    cluster.kill(0, leader);
    for (shard, node) in &places[1..] {
        cluster.expect_soon(*shard, *node, "ACL SETUSER waiting", "+OK");
    }
    cluster.grant_at_once(&places[1..], "after-failover", "OK");

    // The next shard takes over.
    (0..3).for_each(|node| cluster.kill(0, node));
    cluster.grant_at_once(&places[2..], "during-outage", "has not reached shard 1 yet");
}
