//! Databases with a limit or a policy of their own.

use std::fs;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::thread;

use super::{connect, last, start};
use crate::cluster::resp::{Connection, several, words};
use crate::cluster::{Cluster, Proxy, Setup, eventually};

const FULL: &str = "OOM command not allowed when used memory > 'maxmemory' of database 2.";

/// A field of a database's line in `INFO`, after a read has waited for all writes.
fn figure(client: &mut Connection, database: u32, name: &str) -> u64 {
    client.ask("DBSIZE");
    let info = client.ask("INFO databases").text().expect("a text");
    let line = info.lines().find_map(|line| line.strip_prefix(&format!("database{database}:"))).expect("it is in use");
    line.split(',').find_map(|field| field.strip_prefix(name)?.strip_prefix('=')?.parse().ok()).expect("a number")
}

fn anonymous_mib(pid: u32) -> u64 {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).expect("it runs");
    let kib = status.lines().find_map(|line| line.strip_prefix("RssAnon:")?.trim().strip_suffix(" kB")?.parse().ok());
    kib.map(|kib: u64| kib >> 10).expect("the node is alive")
}

/// The jobs grow until the cache has less room than its own limit.
#[test]
fn sessions_a_lock_and_jobs_outlast_a_flood_of_the_cache_and_a_failover() {
    const CACHE_BYTES: u64 = 4 << 20;
    const PAGE_BYTES: u64 = 16 << 10;
    let arguments = ["--max-memory=6mb", "--maxmemory-databases=1=4mb:allkeys-lru"].map(str::to_owned).into();
    let mut cluster = Cluster::start_from_init_with(3, Setup { arguments, ..Setup::default() });
    let proxy = Proxy::start(&cluster, &[]);
    let [mut cache, mut app, mut worker] = [(); 3].map(|()| proxy.connect());
    assert_eq!(last(&mut cache, "SELECT 1; CONFIG GET maxmemory-policy"), r#"*[$"maxmemory-policy", $"allkeys-lru"]"#);
    assert!(last(&mut app, "SET lock mine NX EX 9000; INFO memory").starts_with('$'));
    assert!(app.ask("INFO memory").text().expect("a text").contains("maxmemory_policy:noeviction"));

    let is_flooding = AtomicBool::new(true);
    let sessions_count = thread::scope(|scope| {
        let application = scope.spawn(|| {
            let mut count = 0;
            while is_flooding.load(SeqCst) || count < 150 {
                let job = if count < 150 { "j".repeat(20_000) } else { "j".to_owned() };
                let push = format!("EVAL return(redis.call('lpush',KEYS[1],ARGV[1])) 1 jobs {count}:{job}");
                let requests = format!("SET session:{count} user EX 9000; MULTI; INCR visits; EXEC; {push}");
                let replies = app.ask_all(&several(&requests));
                assert!(!replies.iter().any(|reply| reply.is_error()), "{replies:?}");
                count += 1;
            }
            count
        });

        let page = "p".repeat(PAGE_BYTES as usize);
        let batches_count = 10 * CACHE_BYTES / PAGE_BYTES / 64;
        for batch in 0..batches_count {
            let pages: Vec<_> = (0..64).map(|at| words(&format!("SET page:{batch}:{at} {page} EX 9000"))).collect();
            cache.send(&pages);
            if batch == batches_count / 2 {
                let leader = cluster.leader();
                cluster.kill(leader);
                cluster.run(leader);
            }
            for _ in pages {
                assert_eq!(format!("{:?}", cache.receive()), "+OK");
            }
            for id in 1..=3 {
                assert!(anonymous_mib(cluster.pid(id)) < 512, "the sizing rule gives node {id} this much");
            }
        }
        is_flooding.store(false, SeqCst);
        application.join().expect("all writes have succeeded")
    });

    eventually("the limits", || {
        let bytes = figure(&mut app, 0, "used_memory") + figure(&mut app, 1, "used_memory");
        if bytes <= 6 << 20 { Ok(()) } else { Err(bytes) }
    });
    assert!((CACHE_BYTES / 4..CACHE_BYTES).contains(&figure(&mut app, 1, "used_memory")));
    assert_eq!(figure(&mut app, 0, "evicted_keys"), 0);
    assert_eq!(app.ask("KEYS session:*").items().len(), sessions_count);
    assert_eq!(last(&mut app, "SET lock yours NX; MGET lock visits"), format!(r#"*[$"mine", $"{sessions_count}"]"#));
    for number in 0..sessions_count {
        let job = worker.ask("BRPOP jobs 1").items()[1].text().expect("a job");
        assert!(job.starts_with(&format!("{number}:")));
    }
    cluster.settle();
    cluster.expect_match();
}

#[test]
fn a_full_database_refuses_every_kind_of_write_and_no_other_one_does() {
    let cluster = start(&["--maxmemory-databases=2=1000"]);
    for id in 1..=3 {
        let client = &mut connect(&cluster, id);
        let value = "v".repeat(600);
        assert_eq!(last(client, &format!("FLUSHALL; SET spare {value}; SELECT 2; SET first {value}")), "+OK");
        let script = "EVAL redis.call('select',0)redis.call('set','half',1)redis.call('select',2)";
        for requests in [
            format!("SET second {value}"),
            format!("MULTI; SELECT 0; SET half 1; SELECT 2; RPUSH second {value}; EXEC"),
            format!("{script}redis.call('set','second',ARGV[1]) 0 {value}"),
            "SELECT 0; MOVE spare 2".to_owned(),
            "SELECT 0; COPY spare second DB 2".to_owned(),
            format!("SELECT 3; SET a {value}; SET b {value}; SWAPDB 2 3"),
        ] {
            let reply = client.ask_all(&several(&format!("SELECT 2; {requests}"))).pop().expect("a reply");
            let shown = format!("{reply:?}");
            assert!(reply.is_error() && shown.contains(FULL), "{requests}: {shown}");
        }
        assert_eq!(last(client, "SELECT 0; KEYS *"), r#"*[$"spare"]"#);

        // A script that begins with a removal can drain a full queue.
        let drain =
            format!("SELECT 2; EVAL redis.call('del','first')return(redis.call('set','next',ARGV[1])) 0 {value}");
        assert_eq!(last(client, &drain), "+OK");
    }
    cluster.settle();
    cluster.expect_match();
}

#[test]
fn config_changes_the_limits_and_guards_the_policy_of_the_cluster() {
    let cluster = Cluster::start_one();
    let client = &mut connect(&cluster, 1);
    for (value, cause) in [("1=lru", "neither a size"), ("16=1mb", "no database 16"), ("1mb", "must be a database")] {
        assert!(last(client, &format!("CONFIG SET maxmemory-databases {value}")).contains(cause), "{value}");
    }
    let limits = "CONFIG SET maxmemory-databases 2=1GB,1=allkeys-lfu:1mb; CONFIG GET maxmemory-databases";
    assert_eq!(last(client, limits), r#"*[$"maxmemory-databases", $"1=1048576:allkeys-lfu,2=1073741824"]"#);

    assert_eq!(last(client, "SELECT 1; CONFIG SET maxmemory-policy allkeys-lfu"), "+OK");
    assert!(last(client, "CONFIG SET maxmemory-policy allkeys-lru").contains("database 1 has a policy of its own"));
    assert_eq!(last(client, "SET k v; MGET k none none; MULTI; GET k; SET k w; EXEC; OBJECT FREQ none"), "$-1");
    assert_eq!(["keys", "hits", "misses"].map(|name| figure(client, 1, name)), [1, 2, 3]);
    assert_eq!(last(client, "SELECT 0; CONFIG GET maxmemory-policy"), r#"*[$"maxmemory-policy", $"noeviction"]"#);

    // With the list in the same command, the policy is the cluster's.
    let both = "SELECT 1; CONFIG SET maxmemory-databases 0=100,1=allkeys-lfu,2=1gb maxmemory-policy volatile-ttl";
    assert_eq!(last(client, both), "+OK");
    assert_eq!(last(client, "SELECT 0; CONFIG GET maxmemory-policy"), r#"*[$"maxmemory-policy", $"volatile-ttl"]"#);
    assert!(last(client, "FT.CREATE docs SCHEMA title TEXT").contains("the limit of database 0"));

    client.ask_all(&several("SELECT 2; SET brief v PX 1"));
    eventually("the expiry", || Some(figure(client, 2, "expired_keys")).filter(|count| *count == 1).ok_or("not yet"));
    assert!(!client.call(&["CONFIG", "SET", "maxmemory-databases", ""]).is_error());
    assert_eq!(figure(client, 2, "maxmemory"), 0);
}
