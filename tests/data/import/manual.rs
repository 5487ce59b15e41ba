//! The commands of "Migrating from Redis", as they stand there.

use super::data::{Streams, expect_equal};
use super::server::Redis;
use super::{connect, one_node};
use crate::cluster::require;
use crate::cluster::resp::several;
use crate::operations::manual::machine::{Site, Terminal};
use crate::operations::manual::pages::Page;

#[test]
fn the_procedures_of_migrating_work() {
    require(&["bash", "redis-cli"]);
    let (redis, cluster, mut page) = (Redis::start("--appendonly yes"), one_node(), Page::read("migrating.md"));
    let (mut source, mut node) = (redis.connect(), connect(&cluster, 1));
    let site = Site::new(&redis.path("home"), "site");
    let mut terminal = Terminal::open(&site, 1);
    let mut run = |commands: String, expected: &str| {
        let commands = commands
            .replace("10.0.0.1:7001", &cluster.address(1))
            .replace("redis://10.0.0.9:6379", &redis.url())
            .replace("redis://10.0.0.8:6379", &redis.url())
            .replace("/var/lib/redis/", &redis.path("").display().to_string());
        let printed = terminal.run_exactly(&commands);
        assert!(printed.contains(expected), "no {expected:?} in\n{printed}");
    };
    std::fs::write(redis.path("redis.conf"), "maxmemory 1gb\n").expect("written");
    source.ask("ACL SETUSER ada on >secret +get");
    run(page.next("Settings and users"), "imported 1 users");
    // The page has these steps before those for files. They run later, because they pause Redis.
    let [follow, compare, cut_over] = [(); 3].map(|()| page.next("From a server"));
    let with_sentinel = page.next("With Sentinel");
    source.ask_all(&several("SET greeting hello EX 9000; RPUSH jobs a b"));
    run(page.next("From a file"), "imported 2 keys");
    source.ask("SADD tags red");
    run(page.next("From a file"), " commands in ");
    expect_equal(&mut source, &mut node, Streams::Exactly);

    node.ask("FLUSHALL");
    // The reader leaves the last command running, and goes on in another terminal.
    let wait = "until grep -q 'lag 0 ' log; do kill -0 $! || break; sleep 0.02; done; cat log";
    run(format!("touch log\n{} >log 2>&1 &\n{wait}", follow.trim_end()), "lag 0 bytes");
    run(compare, "both sides are equal");
    source.ask("LPOP jobs");
    run(cut_over, "the cutover is complete");
    expect_equal(&mut source, &mut node, Streams::Exactly);
    run("wait; cat log".to_owned(), "has taken over");
    run(with_sentinel, "OK");

    node.ask("FLUSHALL");
    source.ask_all(&several("CLIENT UNPAUSE; LPOP jobs"));
    run(page.next("From a hosted service"), "the cutover is complete");
    expect_equal(&mut source, &mut node, Streams::Exactly);
    page.expect_end();
}
