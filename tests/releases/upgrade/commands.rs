//! What a cluster of the previous release can do, it can also do during its upgrade.

use std::process::Command;

use crate::cluster::{Cluster, Release, Setup, eventually};
use crate::nodes::{Nodes, ask};

/// Requests, and their last reply.
const CASES: &[(&str, &str)] = &[
    ("DEL p q; PFADD p a b; PFADD q c; PFMERGE q p; PFCOUNT q", "3"),
    ("DEL l; RPUSH l 2 1; SORT l STORE l; LRANGE l 0 -1", "[1 2]"),
    ("DEL h; MULTI; HSET h f 1; HGET h f; PFADD p z; EXEC", "[1 1 1]"),
    ("DEL p; EVAL redis.call('pfadd','p','a')return(redis.call('pfcount','p')) 0", "1"),
    ("DEL z; ZADD z 1 a 2 b 3 c 4 d 5 e; ZREMRANGEBYLEX z [b [c; ZRANGE z 0 -1", "[a d e]"),
    (
        "DEL h; HSETEX h EX 9000 FIELDS 2 f 1 g 2; HGETEX h PERSIST FIELDS 1 g; HGETDEL h FIELDS 1 f; HTTL h FIELDS 2 f g",
        "[-2 -1]",
    ),
    ("DEL s; XADD s 1-1 f 0; XCFGSET s IDMP-DURATION 9000; XADD s IDMP p m * f 1; XADD s IDMP p m * f 1; XLEN s", "2"),
    ("XGROUP CREATE s g 0; XREADGROUP GROUP g c STREAMS s >; XNACK s g FAIL IDS 1 1-1; XACKDEL s g IDS 1 1-1", "[1]"),
    ("SET a c; SET b b; BITOP DIFF d a b; BITCOUNT d", "1"),
    ("DEL n; INCREX n BYINT 5 UBOUND 3 SATURATE; DELEX a IFEQ c; MGET n a", "[3 nil]"),
    ("DEL l; RPUSH l x y; BLPOP l 0; LRANGE l 0 -1", "[y]"),
    ("SET k a; DELEX k IFEQ b; DELIFEQ k a; EXISTS k", "0"),
    ("SET k a; SET k b IFNE a; SET k c IFNE b GET; GET k", "c"),
    ("DEL n; INCREX n UBOUND 1 EX 900 ENX; INCREX n UBOUND 1; MULTI; PERSIST n; INCREX n BYINT 2; EXEC", "[1 [3 2]]"),
    ("SET k a; MULTI; DELEX k IFNE b; EXISTS k; EXEC", "[1 0]"),
    ("SET k a; EVAL return(redis.call('delifeq','k','a')) 0; EXISTS k", "0"),
    (r#"JSON.SET j:1 $ {"n":1,"a":[]}; JSON.ARRAPPEND j:1 $.a 0.1; JSON.GET j:1"#, r#"{"n":1,"a":[0.1]}"#),
    ("FT.CREATE i ON JSON PREFIX 1 j: SCHEMA $.n AS n NUMERIC; FT.SEARCH i * NOCONTENT", "[1 j:1]"),
    (r#"MULTI; JSON.MSET j:2 $ {"n":0}; FT.SEARCH i * SORTBY n NOCONTENT; EXEC"#, "[ok [2 j:2 j:1]]"),
    ("EVAL return(redis.call('json.numincrby','j:2','$..n',5)) 0; FT.SEARCH i @n>4 NOCONTENT DIALECT 2", "[1 j:2]"),
    // The keys fit below this limit, but not together with the memory that the index reserves.
    ("CONFIG SET maxmemory 6000; SET limited 1; EXISTS limited", "0"),
    ("FT.DROPINDEX i DD; SET limited 1; CONFIG SET maxmemory 0; DEL limited j:1 j:2", "1"),
    ("DEL s; KV.XADD s IDMP p m 4102444800000-1 f 1; XADD s IDMP p m * f 1", "4102444800000-1"),
    ("SET k 13; MULTI; EVAL return(1) 0; BITCOUNT k 1; EXEC", "[1 4]"),
    ("ACL SETUSER restricted db=0; ACL DELUSER restricted", "1"),
    ("CONFIG SET notify-keyspace-events KoS", "ok"),
    (
        "HSET t:1 t Kinder g x; FT.CREATE i PREFIX 1 t: LANGUAGE german SCHEMA t TEXT; FT.SEARCH i kindern NOCONTENT",
        "[1 t:1]",
    ),
    ("FT.ALIASADD a i; FT.ALTER a SCHEMA ADD g TAG; FT.SEARCH a @g:{x} NOCONTENT", "[1 t:1]"),
    ("MULTI; HSET t:2 g x; FT.TAGVALS a g; EXEC", "[1 [x]]"),
    ("FT.ALIASUPDATE b i; FT.ALIASDEL a; FT.DROPINDEX b DD; EXISTS t:1 t:2", "0"),
];

/// Larger than a reply that may travel with the jobs of its pipeline.
const PAGE_BYTES: usize = 20_000;

#[test]
fn all_commands_and_pipelines_work_during_the_upgrade() {
    let (write, fields) = long_hash();
    let mut nodes = Nodes::start_all();
    nodes.replace(1, Release::Today);
    nodes.replace(2, Release::Today);
    for (leader, through) in [(3, 1), (1, 3), (1, 2)] {
        nodes.lead(leader);
        let client = &mut nodes.client(through);
        for &(requests, reply) in CASES.iter().chain(&[(write.as_str(), fields.as_str())]) {
            assert_eq!(ask(client, requests), reply, "{requests}: through {through}, leader {leader}");
        }
        nodes.expect_equal();
    }
    // These keys would not fit below the memory limit of the cases.
    for (leader, through) in [(1, 2), (1, 3), (3, 1)] {
        nodes.lead(leader);
        expect_passengers(&nodes, through);
        grow_hash(&nodes, through);
    }

    nodes.replace(3, Release::Today);
    nodes.upgrade();
    grow_hash(&nodes, 2);
    // A restart applies each entry at the level that it had.
    nodes.replace(3, Release::Today);
    assert_eq!(ask(&mut nodes.client(3), "HKEYS long"), fields);
    assert_eq!(ask(&mut nodes.client(3), "HLEN growing"), "200");
    nodes.expect_equal();
}

/// Sends small and large reads, writes and a transaction in one pipeline with scripts.
fn expect_passengers(nodes: &Nodes, through: usize) {
    let mut client = nodes.client(through);
    let page = "x".repeat(PAGE_BYTES);
    assert_eq!(ask(&mut client, &format!("DEL runs; SET page {page}")), "ok");

    let script = ("return redis.call('incr', 'runs')", 0);
    let mut pipeline = redis::pipe();
    pipeline.incr("runs", 1).get("page").cmd("EVAL").arg(script).get("runs").get("page").append("page", "y");
    pipeline.cmd("MULTI").ignore().get("page").ignore().incr("runs", 1).ignore().cmd("EXEC").cmd("EVAL").arg(script);
    let expected = (1, page.clone(), 2, 2, page.clone(), PAGE_BYTES + 1, (page + "y", 3), 4);
    assert!(pipeline.query(&mut client) == Ok(expected), "through {through}");
}

/// Adds 50 fields to a hash. Whether it stays packed must depend on the level, not on the release.
fn grow_hash(nodes: &Nodes, through: usize) {
    let script = "local count = redis.call('hlen', 'growing') \
        for n = count + 1, count + 50 do redis.call('hset', 'growing', n, string.rep('x', 30)) end";
    redis::cmd("EVAL").arg((script, 0)).exec(&mut nodes.client(through)).expect("it is confirmed");
    nodes.expect_equal();
}

#[test]
fn client_kill_reaches_the_nodes_of_the_other_release() {
    let mut cluster = Cluster::prepare(Setup::default());
    for (id, release) in [(1, Release::Today), (2, Release::Previous), (3, Release::Previous)] {
        cluster.run_program(id, &release.kv_node(), &["--list-all-clients"]);
    }
    (1..=3).for_each(|id| cluster.await_writes(id));

    for (admin, victim) in [(1, 2), (2, 1)] {
        let mut other = cluster.client(victim);
        let kill = format!("CLIENT KILL ID {}", ask(&mut other, "CLIENT ID"));
        assert_eq!(ask(&mut cluster.client(admin), &kill), "1", "through {admin}");
        eventually("the end of the connection", || redis::cmd("PING").exec(&mut other).err().ok_or("it is open"));
    }
}

#[test]
fn a_new_cluster_that_holds_its_upgrade_can_go_back() {
    let mut cluster = Cluster::prepare(Setup::default());
    for id in 1..=3 {
        cluster.run_with(id, &["--hold-upgrade"]);
    }
    cluster.await_writes(1);
    let (write, fields) = long_hash();
    assert_eq!(ask(&mut cluster.client(1), &write), fields);
    // The release reads today's checkpoint on this node, and only today's log on the others.
    assert_eq!(ask(&mut cluster.client(1), "SAVE"), "ok");

    for id in 1..=3 {
        cluster.stop(id);
        cluster.run_program(id, &Release::Previous.kv_node(), &[]);
        cluster.await_writes(id);
        assert_eq!(ask(&mut cluster.client(id), "HKEYS long"), fields);
        cluster.expect_match();
    }
}

#[test]
fn no_backup_beside_the_previous_release_loses_its_users_without_a_word() {
    let [old, new] = [Release::Previous, Release::Today];
    let mut cluster = Cluster::prepare_one();
    let address = cluster.address(1);
    let [file, dir] = ["backup", "restored"].map(|name| cluster.dir(0).with_file_name(name).display().to_string());
    let run = |release: Release, words: &str| {
        let output = Command::new(release.kv_node()).args(words.split(' ')).output().expect("kv-node runs");
        if output.status.success() { Ok(()) } else { Err(String::from_utf8_lossy(&output.stderr).into_owned()) }
    };
    let expect_choice = |words: &str| {
        assert!(run(new, words).is_err_and(|text| text.contains("--with-users=no")), "{words}");
        run(new, &format!("{words} --with-users=no")).expect(words);
    };
    let save = format!("backup --addr {address} --to {file} --force");

    cluster.run_program(1, &old.kv_node(), &[]);
    cluster.await_writes(1);
    assert_eq!(ask(&mut cluster.client(1), "ACL SETUSER ada on >secret"), "ok");
    expect_choice(&save);
    expect_choice(&format!("restore {file} --dir {dir}-1"));

    cluster.stop(1);
    cluster.run(1);
    cluster.await_writes(1);
    run(old, &save).expect("a backup without users");
    expect_choice(&format!("restore {file} --dir {dir}-2"));
    run(new, &save).expect("a backup with users");
    run(old, &format!("backup verify {file}")).expect("the format is the same");
}

/// Requests that write a hash of over 2 KiB, and the names of its fields. It keeps their order only
/// from level 8 on.
fn long_hash() -> (String, String) {
    let names: Vec<String> = (0..60).rev().map(|number| format!("f{number}")).collect();
    let fields: Vec<String> = names.iter().map(|name| format!("{name} {}", "x".repeat(50))).collect();
    (format!("DEL long; HSET long {}; HKEYS long", fields.join(" ")), format!("[{}]", names.join(" ")))
}
