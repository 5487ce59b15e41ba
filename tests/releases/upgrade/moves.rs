//! A sharded cluster is upgraded shard by shard, while clients write and a slot moves.

#[path = "../../shards/writer.rs"]
mod writer;

use self::writer::Writer;
use crate::cluster::resp::{Connection, words};
use crate::cluster::shards::{await_all_slots, ownership, shard_arguments};
use crate::cluster::{Cluster, Release, Setup, eventually, run_kv_node};
use crate::nodes::ask;

/// A key of the slot that moves, and one that stays on each shard.
const KEYS: [&str; 3] = ["b", "c", "a"];
/// The slot of the hash tag `b`. The first shard starts with it.
const SLOT: u16 = 3300;
/// The slot has 300 kB, so a move at this rate outlasts the restart of a node.
const SLOW_BYTES_PER_SECOND: u64 = 100_000;

/// Keys of every type in the moving slot.
const WRITES: &str = "SET {b}string x EXAT 4102444800; RPUSH {b}list x y; SADD {b}set x; ZADD {b}zset 1.5 x; \
    HSETEX {b}hash EXAT 4102444800 FIELDS 1 f x; PFADD {b}hll x y; XADD {b}stream 4102444800000-1 f x; \
    XCFGSET {b}stream IDMP-MAXSIZE 7; XADD {b}stream IDMP producer job * f y; XGROUP CREATE {b}stream g 0; \
    XREADGROUP GROUP g c STREAMS {b}stream >";
const READS: [(&str, &str); 10] = [
    ("GET {b}string", "x"),
    ("LRANGE {b}list 0 -1", "[x y]"),
    ("SMEMBERS {b}set", "[x]"),
    ("ZRANGE {b}zset 0 -1 WITHSCORES", "[x 1.5]"),
    ("HGETALL {b}hash", "[f x]"),
    ("PFCOUNT {b}hll", "2"),
    ("XADD {b}stream IDMP producer job * f y", "4102444800000-2"),
    ("XPENDING {b}stream g", "[2 4102444800000-1 4102444800000-2 [[c 2]]]"),
    ("STRLEN {b}ballast29", "10000"),
    // The keys above, the ballast, and the writer's key.
    ("CLUSTER COUNTKEYSINSLOT 3300", "38"),
];

/// The document replaces a key, so the count above still holds.
const DOCUMENT_WRITE: &str = r#"DEL {b}ballast0; JSON.SET {b}json $ {"n":7}"#;
const DEFINITIONS: [&str; 2] = ["FT.CREATE index ON JSON SCHEMA $.n AS n NUMERIC", "FT.ALIASADD alias index"];
/// The index has no prefix, so each shard has to ask the other one.
const SEARCH: (&str, &str) = ("FT.SEARCH alias @n>6 DIALECT 2", r#"[1 {b}json [$ {"n":7}]]"#);

#[test]
fn shards_are_upgraded_one_after_the_other_while_a_slot_moves() {
    let old = Release::Previous;
    let mut shards = Shards::start();
    let first_id = shards.await_id();
    let addresses = shards.all.iter().flat_map(|shard| [1, 2, 3].map(|id| shard.address(id)));
    let writer = Writer::start(addresses, KEYS);
    writer.expect_more();

    shards.upgrade_nodes(0, &writer);
    let leader = shards.all[0].leader();
    for release in [old, Release::Today] {
        shards.replace_during_move(0, leader, release);
        writer.expect_more();
    }
    shards.finalize(0);

    // The shards now differ in their release and in their feature level.
    for _ in 0..2 {
        shards.finish_move();
        shards.start_move(u32::MAX.into());
        writer.expect_more();
    }
    shards.finish_move();
    (0..2).for_each(|from| shards.expect_changes_to_spread(from));
    shards.expect_soon(0, "ACL SETUSER restricted db=0", "ok");
    shards.expect_soon(1, "ACL DELUSER restricted", "1");

    shards.upgrade_nodes(1, &writer);
    shards.finalize(1);
    assert_eq!(shards.await_id(), first_id, "the cluster keeps its id");
    shards.finish_move();
    writer.expect_more();
    writer.finish();
    for release in [old, Release::Today] {
        let mut verify = std::process::Command::new(release.kv_node());
        let output = verify.args(["verify", "--addr", &shards.all[0].address(1)]).output().expect("kv-node runs");
        assert_eq!(String::from_utf8_lossy(&output.stdout).matches("MATCH").count(), 2, "{release:?}: {output:?}");
        assert!(output.status.success(), "{release:?}: {output:?}");
    }
}

/// The old shard has no packed form for so many fields.
#[test]
fn a_wide_hash_moves_from_an_upgraded_shard_to_an_old_one_and_back() {
    let mut shards = Shards::start();
    for id in 1..=3 {
        shards.all[0].stop(id);
        shards.run(0, id, Release::Today);
        shards.all[0].leader();
    }
    shards.finalize(0);
    let fields: String = (0..200).map(|number| format!(" f{number} {number}")).collect();
    shards.expect_soon(0, &format!("DEL b; HSET b{fields}"), "200");
    shards.expect_soon(0, "SET c 1", "ok");
    shards.expect_soon(1, "SET a 1", "ok");

    for _ in 0..2 {
        shards.start_move(u32::MAX.into());
        shards.finish_move();
        shards.expect_soon(shards.target, "HLEN b", "200");
        shards.expect_soon(shards.target, "HMGET b f0 f128 f199", "[0 128 199]");
    }
}

/// Two shards of three nodes, numbered from 0.
struct Shards {
    all: [Cluster; 2],
    /// The shard that has the moving slot, or is about to get it.
    target: usize,
}

impl Shards {
    /// Bootstraps them with the previous release.
    fn start() -> Shards {
        let mut shards = Shards { all: [(); 2].map(|()| Cluster::prepare(Setup::default())), target: 0 };
        for shard in 0..2 {
            (1..=3).for_each(|id| shards.run(shard, id, Release::Previous));
        }
        await_all_slots(&shards.all);
        let ballast = (0..30).map(|number| format!("SET {{b}}ballast{number} {}", "x".repeat(10_000)));
        let requests: Vec<_> = WRITES.split("; ").map(words).chain(ballast.map(|set| words(&set))).collect();
        let replies = shards.connect(0).ask_all(&requests);
        assert!(!replies.iter().any(|reply| reply.is_error()), "{replies:?}");
        shards.expect_soon(0, DOCUMENT_WRITE, "ok");
        DEFINITIONS.into_iter().for_each(|request| shards.define(request));
        shards.expect_search();
        shards
    }

    /// If the other shard is slow, a definition is made although its reply is an error. The next
    /// attempt then finds it.
    fn define(&self, request: &str) {
        eventually(request, || match ask(&mut self.all[0].client(1), request) {
            reply if reply == "ok" || reply.contains("already exists") => Ok(()),
            reply => Err(reply),
        });
    }

    fn expect_search(&self) {
        let (request, reply) = SEARCH;
        (0..2).for_each(|shard| self.expect_soon(shard, request, reply));
    }

    fn run(&mut self, shard: usize, id: usize, release: Release) {
        let [number, peers] = shard_arguments(&self.all, shard);
        let mut arguments = vec![number.as_str(), &peers];
        if release == Release::Today {
            arguments.push("--hold-upgrade");
        }
        self.all[shard].run_program(id, &release.kv_node(), &arguments);
    }

    fn connect(&self, shard: usize) -> Connection {
        Connection::open(&self.all[shard].address(self.all[shard].leader())).expect("it listens")
    }

    fn expect_soon(&self, shard: usize, request: &str, expected: &str) {
        eventually(request, || match ask(&mut self.all[shard].client(1), request) {
            reply if reply == expected => Ok(()),
            reply => Err(reply),
        });
    }

    /// Waits until both shards have the same roster. Returns the id of the cluster.
    fn await_id(&self) -> String {
        eventually("one id on both shards", || {
            match self.all.each_ref().map(|shard| ownership(shard)["roster"].clone()) {
                [first, second] if first["id"].is_string() && first == second => Ok(first["id"].to_string()),
                rosters => Err(format!("{rosters:?}")),
            }
        })
    }

    /// Restarts the nodes of a shard with today's release, the leader last.
    fn upgrade_nodes(&mut self, shard: usize, writer: &Writer) {
        let leader = self.all[shard].leader();
        for id in [leader % 3 + 1, (leader + 1) % 3 + 1, leader] {
            self.replace_during_move(shard, id, Release::Today);
            writer.expect_more();
        }
    }

    /// If the last move has ended, the slot first starts on its way back.
    fn replace_during_move(&mut self, shard: usize, id: usize, release: Release) {
        if self.has_move_ended() {
            self.finish_move();
            self.start_move(SLOW_BYTES_PER_SECOND);
        }
        self.all[shard].stop(id);
        self.run(shard, id, release);
        self.all[shard].leader();
    }

    fn start_move(&mut self, bytes_per_second: u64) {
        let source = self.target;
        self.target = 1 - source;
        self.expect_soon(source, &format!("KV.SHARD MOVE {SLOT} {} {bytes_per_second}", self.target + 1), "ok");
    }

    /// The move must not have been rolled back.
    fn has_move_ended(&self) -> bool {
        let source = ownership(&self.all[1 - self.target]);
        assert!(source["failure"].is_null(), "{source}");
        source["outgoing"].is_null()
    }

    /// Waits for the end of the move, and expects all keys at its target and none at its source.
    fn finish_move(&self) {
        eventually("the end of the move", || if self.has_move_ended() { Ok(()) } else { Err("it goes on") });
        READS.iter().for_each(|(request, reply)| self.expect_soon(self.target, request, reply));
        self.expect_soon(1 - self.target, "DBSIZE", "1");
        self.expect_search();
    }

    fn finalize(&self, shard: usize) {
        let cluster = &self.all[shard];
        eventually("the end of the upgrade", || {
            let output = run_kv_node(&["upgrade", "--addr", &cluster.address(1)]);
            if output.status.success() { Ok(()) } else { Err(format!("{output:?}")) }
        });
        (1..=3).for_each(|id| cluster.await_levels(id, Release::Today.levels()));
    }

    /// Users, functions, settings and messages of one shard reach the other.
    fn expect_changes_to_spread(&self, from: usize) {
        let (mut sender, mut receiver) = (self.connect(from), self.connect(1 - from));
        let library = format!("#!lua name=l{from}\nredis.register_function('f{from}', function() return 7 end)");
        let limit = (1000 + from).to_string();
        let changes = [
            sender.call(&["FUNCTION", "LOAD", &library]),
            sender.ask(&format!("ACL SETUSER user{from} on >secret &* +subscribe")),
            sender.ask(&format!("CONFIG SET timeout {limit}")),
        ];
        assert!(!changes.iter().any(|reply| reply.is_error()), "{changes:?}");
        assert_eq!(receiver.ask(&format!("FCALL f{from} 0")).integer(), Some(7));
        assert_eq!(receiver.ask("CONFIG GET timeout").items()[1].text(), Some(limit));
        assert!(!receiver.ask(&format!("AUTH user{from} secret")).is_error());
        assert!(!receiver.ask(&format!("SUBSCRIBE news{from}")).is_error());
        assert!(!sender.ask(&format!("PUBLISH news{from} hello")).is_error());
        assert_eq!(receiver.receive().items()[2].text().as_deref(), Some("hello"));
    }
}
