//! The pages for authors of applications: the recipes for Redis clients, JSON and search.

use super::machine::{Site, Terminal};
use super::pages::Page;
use crate::cluster::require;

#[test]
fn the_recipes_get_the_replies_that_they_show() {
    let headings = ["Distributed locks", "Fencing tokens", "Rate limits"].into_iter().chain(["Idempotent writes"; 3]);
    check_replies("patterns.md", headings);
}

#[test]
fn the_guide_to_caches_gets_the_reply_that_it_shows() {
    check_replies("cache.md", ["A cache beside sessions, locks and queues"]);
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
