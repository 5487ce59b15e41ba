//! Cuts the link of a client at every frame. The client must get the bytes that it gets from a node
//! without any failure, and leave the same data.

mod departure;
mod full_disks;
mod invariants;
mod limits;
mod log_bytes;
mod outcomes;
mod permissions;
mod positions;
mod shards;
mod shortage;
mod state;
mod world;

use kv_node_lua::Digest;
use kv_store::Space;

use self::world::{Connection, Fault, Moment, World, until};
use crate::clients::tickets::AT_LEAST_ONCE;

/// What the client sends, what another one sends then, and how the client's replies end.
type Step = (&'static str, &'static str, &'static str);

const SCRIPT: &str = "return(redis.call('rpush','list',ARGV[1]))";
/// The reply to `GET large` is too large for a receipt.
const PREPARE: &str = "FLUSHALL; SETRANGE large 2000 x; XGROUP CREATE stream group 0 MKSTREAM";
const INSPECT: &str = "GET n; LRANGE list 0 -1; STRLEN large; XPENDING stream group; SELECT 3; GET n; LRANGE list 0 -1";

const PIPELINES: &[Step] = &[
    ("GET n; INCR n; GET n; SETNX n 7; SELECT 3; INCR n; GET n; ECHO a", "", "a"),
    ("LLEN list; CLIENT SETNAME ada; RPUSH list 1; CLIENT GETNAME; ECHO b", "", "b"),
    ("SELECT 0; GET large; APPEND large y; CLIENT REPLY SKIP; INCR n; ECHO c", "", "c"),
];
/// A read that ran again behind the next write would get a longer value.
const LARGE_READS: &[Step] = &[
    ("INCR n; MGET n large; APPEND large y; MULTI; GET large; EXEC; APPEND large y; ECHO a", "", "a"),
    ("EVAL_RO \"return(redis.call('get','large'))\" 0; MULTI; APPEND large y; GET large; EXEC; ECHO b", "", "b"),
    ("GET large; EVAL_RO \"return(1)\" 0; APPEND large y; ECHO d", "", "d"),
    ("<many reads>; APPEND large y; GETRANGE large 0 -1; GETSET large y; ECHO c", "", "c"),
];
/// The first reads are ops. Those of the large set travel with jobs.
const COLLECTIONS: &[Step] = &[
    ("RPUSH list 1 2; LRANGE list 0 -1; MULTI; LPOP list; LLEN list; PUBLISH news 1; EXEC; ECHO a", "", "a"),
    ("SADD set <large member>; SISMEMBER set x; INCR n; MULTI; SISMEMBER set x; DEL set; EXEC; ECHO b", "", "b"),
];
const TRANSACTIONS: &[Step] = &[
    ("WATCH n list; ECHO a", "", "a"),
    ("MULTI; INCR n", "", "+QUEUED"),
    ("RPUSH list 1; SELECT 3; EXEC; EVAL <script> 0 2; ECHO b", "", "b"),
    ("EVALSHA <digest> 0 3; WATCH n; SET n 1; DEL n; MULTI; INCR n; EXEC; ECHO c", "", "c"),
];
const POPS: &[Step] = &[
    ("BRPOP list 0; ECHO a", "RPUSH list 1 2 3", "a"),
    ("BLMOVE list list LEFT RIGHT 0; BLPOP absent 0.001; ECHO b", "", "b"),
    ("XREADGROUP GROUP group worker BLOCK 0 STREAMS stream >; ECHO c", "XADD stream 1-1 job 1", "c"),
];
const MESSAGES: &[Step] = &[
    ("SUBSCRIBE news", "", ":1"),
    ("", "PUBLISH news 1; PUBLISH other 2; PUBLISH news a", "a"),
    ("UNSUBSCRIBE news; SUBSCRIBE news; PING; PSUBSCRIBE n*", "", ":2"),
    ("", "MULTI; PUBLISH news 3; PUBLISH now b; EXEC", "b"),
    ("UNSUBSCRIBE", "", ":1"),
    ("", "PUBLISH news c", "c"),
];

/// All that a client gets, and then the data.
async fn play(world: &World, mut client: Connection, protocol: u8, steps: &[Step]) -> String {
    let mut other = world.direct();
    other.ask(PREPARE).await;
    world.cluster.nodes.iter().for_each(|node| node.scripts.clear());
    client.ask(&format!("HELLO {protocol}")).await;

    let mut transcript = String::new();
    for (requests, others, end) in steps {
        let digest = Digest::of(SCRIPT.as_bytes()).to_string();
        let requests = requests.replace("<many reads>", &["GETRANGE large -400 -1"; 12].join("; "));
        let requests = requests.replace("<large member>", &"x".repeat(20_000));
        client.send(&requests.replace("<script>", &format!("\"{SCRIPT}\"")).replace("<digest>", &digest)).await;
        other.ask(others).await;
        transcript += &client.read_to(end).await.replace('\0', "");
    }

    client.send("QUIT").await;
    transcript += &client.read_to("(never)").await;
    world.await_wires().await;
    transcript + &other.ask(INSPECT).await
}

/// Plays the steps once for each frame, with a fault at that frame and maybe a second one. Returns
/// the first difference from a run without a proxy.
async fn difference(world: &World, protocol: u8, steps: &[Step], faults: &[(Fault, Option<Moment>)]) -> Option<String> {
    let expected = play(world, world.direct(), protocol, steps).await;
    assert!(!expected.contains("ERR") && !expected.contains("NOSCRIPT"), "{expected}");

    for &(fault, second) in faults {
        for frame in 0.. {
            let planned: Vec<_> =
                [Moment::After(frame)].into_iter().chain(second).map(|moment| (moment, fault)).collect();
            world.cluster.faults.lock().clone_from(&planned);
            let got = play(world, world.proxied(), protocol, steps).await;
            if got != expected {
                return Some(format!("{planned:?}\n     got: {got}\nexpected: {expected}"));
            }
            if world.cluster.faults.lock().len() == planned.len() {
                assert!(frame > steps.len(), "the wire has seen the frames");
                break;
            }
        }
    }
    None
}

const FAULTS: [(Fault, Option<Moment>); 6] = [
    (Fault::Lost, None),
    (Fault::Unnoticed, None),
    (Fault::Late, None),
    (Fault::FreshLeader, None),
    (Fault::Lost, Some(Moment::After(3))),
    (Fault::NewTerm, Some(Moment::NextInput)),
];

async fn check(protocol: u8, steps: &[Step], faults: &[(Fault, Option<Moment>)]) {
    let world = World::start().await;
    if let Some(difference) = difference(&world, protocol, steps, faults).await {
        panic!("{difference}");
    }
    world.stop().await;
}

#[tokio::test]
async fn pipelines_go_on_after_a_cut_at_any_frame() {
    check(2, PIPELINES, &FAULTS).await;
}

#[tokio::test]
async fn large_reads_between_writes_go_on_after_a_cut_at_any_frame() {
    check(2, LARGE_READS, &FAULTS).await;
}

#[tokio::test]
async fn reads_of_collections_go_on_after_a_cut_at_any_frame() {
    check(2, COLLECTIONS, &FAULTS).await;
}

#[tokio::test]
async fn transactions_and_scripts_go_on_after_a_cut_at_any_frame() {
    check(3, TRANSACTIONS, &FAULTS).await;
}

#[tokio::test]
async fn blocking_pops_go_on_after_a_cut_at_any_frame() {
    check(2, POPS, &FAULTS).await;
}

#[tokio::test]
async fn subscribers_go_on_after_a_cut_at_any_frame() {
    check(3, MESSAGES, &FAULTS).await;
}

#[tokio::test]
#[ignore = "tries every pair of cuts"]
async fn all_go_on_after_cuts_at_any_two_frames_in_both_protocols() {
    let seconds = || (0..16).map(Moment::After).chain([Moment::NextInput]).map(Some).chain([None]);
    let all = [Fault::Lost, Fault::Unnoticed, Fault::NewTerm, Fault::Late];
    let faults: Vec<_> = all.into_iter().flat_map(|fault| seconds().map(move |second| (fault, second))).collect();
    for (protocol, steps) in [2, 3]
        .into_iter()
        .flat_map(|one| [PIPELINES, LARGE_READS, COLLECTIONS, TRANSACTIONS, POPS, MESSAGES].map(|steps| (one, steps)))
    {
        check(protocol, steps, &faults).await;
    }
}

#[tokio::test]
async fn the_next_leader_deletes_the_copy_of_a_pop_that_was_delivered() {
    let world = World::start().await;
    let copies_count = || {
        let view = world.cluster.nodes[0].replication.local_view().space(Space::SYSTEM);
        view.range(AT_LEAST_ONCE, Some(b"parked;")).count()
    };
    let mut client = world.proxied();
    client.ask("RPUSH list 1 2").await;

    // The reply of the first pop is lost, and the acknowledgment of the second.
    for (frames_count, reply) in [(1, "*2 $4 list $1 1 "), (2, "*2 $4 list $1 2 ")] {
        *world.cluster.faults.lock() = vec![(Moment::After(frames_count), Fault::NewTerm)];
        client.send("BLPOP list 0").await;
        assert_eq!(client.read_to(&reply[reply.len() - 2..reply.len() - 1]).await, reply);
        until(|| world.cluster.faults.lock().is_empty()).await;
        client.ask("").await;
        world.direct().ask("LLEN list").await;
        until(|| copies_count() == 0).await;
    }
    assert_eq!(world.direct().ask("LLEN list").await, ":0");
    world.stop().await;
}
