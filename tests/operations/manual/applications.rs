//! The pages for authors of applications: the tutorial, the recipes for Redis clients, and JSON.

use super::machine::{Site, Terminal};
use super::pages::Page;
use crate::cluster::{eventually, free_port, missing, require};

const LIBRARIES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/redis/clients/site-packages");

/// The program that the reader saves as `jobs.py`.
fn program() -> &'static str {
    let (_, rest) = include_str!("../../../docs/tutorial.md").split_once("```python\n").expect("a program");
    rest.split_once("```").expect("its end").0
}

#[test]
fn the_tutorial_works() {
    require(&["bash", "redis-cli", "python3", "awk"]);
    if !std::path::Path::new(LIBRARIES).join("redis").is_dir() {
        missing("redis-py");
    }
    let (home, mut page) = (super::home(), Page::read("tutorial.md"));
    let site = Site::for_clusters(home.path(), "first");
    let (mut first, mut second) = (Terminal::open(&site, 1), Terminal::open(&site, 1));

    // The server and redis-py are installed already.
    assert_eq!(page.next("Start a cluster"), "cargo cluster --proxy-port 6379\n");
    assert!(include_str!("../../../.cargo/config.toml").contains(r#""cluster", "--drop-in""#));
    let proxy_port = free_port();
    let start = format!("kv-node cluster --drop-in --proxy-port {proxy_port}");
    first.run(&start);
    assert!(page.next("Start a cluster").ends_with("pip install redis\n"));
    second.run_exactly(&format!("export PYTHONPATH='{LIBRARIES}' PYTHONDONTWRITEBYTECODE=1"));

    let printed = second.run_exactly(&site.with_cluster_ports(&page.next("Look at the cluster")));
    assert!(printed.starts_with("OK\n"), "{printed}");
    assert!(program().contains("port=6379"), "the program must not reach a Redis of this machine");
    let jobs = program().replace("port=6379", &format!("port={proxy_port}"));
    std::fs::write(site.home(1).join("jobs.py"), jobs).expect("written");
    let printed = second.run_exactly(&site.with_cluster_ports(&page.next("Kill the leader")));
    assert!(printed.contains("unreachable") && !printed.contains("Traceback"), "{printed}");

    first.stop_nodes();
    first.run(&start);
    // A reader takes longer to change terminals than the killed node to catch up.
    eventually("a healthy cluster", || {
        let status = second.run("kv-node status --addr 127.0.0.1:7001 --check || echo not yet");
        if status.contains("not yet") { Err(status) } else { Ok(()) }
    });
    let printed = second.run(&page.next("Check the result"));
    assert!(printed.starts_with("200\n20100\n") && printed.contains("3 of 3 nodes hold the same"), "{printed}");
    page.expect_end();
}

#[test]
fn the_recipes_get_the_replies_that_they_show() {
    let headings = ["Distributed locks", "Fencing tokens", "Rate limits"].into_iter().chain(["Idempotent writes"; 3]);
    check_replies("patterns.md", headings);
}

#[test]
fn the_example_of_json_gets_the_replies_that_it_shows() {
    check_replies("json.md", ["Example"]);
}

#[test]
fn the_example_of_search_gets_the_replies_that_it_shows() {
    check_replies("search.md", ["Example"]);
}

/// Runs the blocks of a page, which have these headings. A comment behind a command is its reply.
fn check_replies(name: &'static str, headings: impl IntoIterator<Item = &'static str>) {
    require(&["bash", "redis-cli"]);
    let (home, mut page) = (super::home(), Page::read(name));
    let site = Site::for_clusters(home.path(), "first");
    let mut terminal = Terminal::open(&site, 1);
    terminal.run("kv-node cluster --nodes 1");
    for heading in headings {
        let mut commands = String::new();
        for line in page.next(heading).split_inclusive('\n') {
            commands.push_str(line);
            if let Some((_, shown)) = line.split_once("  # ") {
                let printed = terminal.run(&std::mem::take(&mut commands));
                let words: Vec<&str> = printed.split_whitespace().collect();
                let reply = if words.is_empty() { "(nil)".to_owned() } else { words.join(" ") };
                assert_eq!(reply, shown.trim(), "{line}");
            } else if line.starts_with("redis-cli") {
                terminal.run(&std::mem::take(&mut commands));
            }
        }
    }
    page.expect_end();
}
