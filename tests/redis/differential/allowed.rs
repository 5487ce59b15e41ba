//! Sends every command in every way to Redis and to a follower, and compares which are allowed.

use std::collections::BTreeMap;

use super::Redis;
use super::scripts::script;
use super::table::commands;
use crate::cluster::Cluster;
use crate::cluster::resp::{Connection, Reply, Request, several, words};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Way {
    Multi,
    Script,
    ReadOnlyScript,
}

/// Harmless requests that succeed by themselves. Other commands get zeros as arguments.
const EXAMPLES: &str = "ACL DELUSER none; ACL DRYRUN default PING; ACL GETUSER default; ACL SETUSER ada; AUTH default x; \
    BLMOVE a b LEFT LEFT 1; BLMPOP 1 1 a LEFT; BLPOP a 1; BRPOP a 1; BRPOPLPUSH a b 1; BZMPOP 1 1 a MIN; BZPOPMAX a 1; \
    BZPOPMIN a 1; CLIENT CACHING YES; CLIENT KILL ID 999999; CLIENT NO-EVICT OFF; CLIENT NO-TOUCH OFF; CLIENT REPLY ON; \
    CLIENT SETINFO LIB-VER 1; CLIENT TRACKING OFF; CLIENT UNBLOCK 999999; COMMAND GETKEYS GET a; \
    COMMAND GETKEYSANDFLAGS GET a; CONFIG GET maxmemory; CONFIG SET maxmemory 0; EVAL return 0; EVAL_RO return 0; \
    FAILOVER ABORT; MIGRATE 127.0.0.1 1 absent 0 1; REPLICAOF NO ONE; SCRIPT LOAD return; SLAVEOF NO ONE; \
    SORT a STORE b; SUBSCRIBE a; XREAD STREAMS a 0";

/// What this server refuses although Redis allows it, or the reverse, and why.
const DIFFERENT: &[(&str, Way, &str)] = &[
    ("acl|setuser acl|deluser config|set", Way::Multi, "a transaction cannot roll settings back"),
    ("migrate", Way::Multi, "all nodes would wait for the other server"),
    ("migrate", Way::Script, "all scripts would wait for the other server"),
    ("pfcount", Way::ReadOnlyScript, "it caches no count in the value"),
];

#[test]
fn the_same_commands_are_allowed_in_transactions_and_scripts() {
    let (redis, cluster) = (Redis::start(), Cluster::start());
    let follower = cluster.front(cluster.leader() % 3 + 1);
    let connect = || Connection::open(&follower).expect("the node listens");
    let (theirs, ours) = (commands(&mut redis.connect()), commands(&mut connect()));
    let is_container = |name: &str| theirs.keys().any(|other| other.starts_with(&format!("{name}|")));
    let mut differences = Vec::new();
    for (name, fields) in theirs.iter().filter(|(name, _)| ours.contains_key(*name) && !is_container(name)) {
        let request = example(name, &fields[1]);
        for way in [Way::Multi, Way::Script, Way::ReadOnlyScript] {
            // These end the transaction, or are not queued.
            if way == Way::Multi && ["exec", "discard", "quit", "reset"].contains(&&**name) {
                continue;
            }
            let [expected, found] = [redis.connect(), connect()].map(|connection| refusal(connection, way, &request));
            let is_known =
                DIFFERENT.iter().any(|(names, known, _)| *known == way && names.split(' ').any(|n| n == name));
            if (expected.is_some() != found.is_some()) != is_known {
                differences.push(format!("{name} ({way:?}): Redis {expected:?}, kv-node {found:?}"));
            }
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

fn example(name: &str, arity: &str) -> Request {
    let mut request = words(&name.to_uppercase().replace('|', " "));
    let examples: BTreeMap<Request, Request> =
        several(EXAMPLES).into_iter().map(|one| (one.iter().take(request.len()).cloned().collect(), one)).collect();
    examples.get(&request).cloned().unwrap_or_else(|| {
        request.resize(arity.trim_start_matches([':', '-']).parse().expect("an arity"), b"0".to_vec());
        request
    })
}

/// The error that says that the request is not allowed in this way, if there is one.
fn refusal(mut connection: Connection, way: Way, request: &Request) -> Option<String> {
    let requests = match way {
        Way::Multi => vec![words("MULTI"), request.clone(), words("EXEC")],
        Way::Script => vec![script("EVAL", std::slice::from_ref(request))],
        Way::ReadOnlyScript => vec![script("EVAL_RO", std::slice::from_ref(request))],
    };
    let replies = connection.ask_all(&requests);
    let all = replies.iter().chain(replies.iter().flat_map(Reply::items));
    let is_refusal =
        |text: &String| ["allowed", "transaction", "script", "nested"].iter().any(|word| text.contains(word));
    all.filter(|reply| reply.is_error()).map(|error| format!("{error:?}")).find(is_refusal)
}
