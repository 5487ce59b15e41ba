//! The cursors of scans fit the numbers in which programs keep them.

use std::collections::BTreeSet;
use std::sync::Arc;

use kv_store::unstable::LEVEL_FLOOR;

use super::users::{last, new_node};
use super::{converse, node};
use crate::node::Node;
use crate::node::options::NodeOptions;
use crate::replication::backend::testing::TestBackend;

const COUNT: usize = 2000;
/// A name whose hash has the form of a short cursor.
const AMBIGUOUS: &str = "m9621";
const AMBIGUOUS_HASH: u64 = 1_491_990_528;
/// A name in the bucket for which that short cursor stands.
const BEHIND_AMBIGUOUS: &str = "m314073";

fn names() -> impl Iterator<Item = String> {
    (2..COUNT).map(|number| format!("m{number}")).chain([AMBIGUOUS, BEHIND_AMBIGUOUS].map(String::from))
}

async fn fill(node: &Arc<Node>, command: &str, element: fn(String) -> String) {
    let elements: Vec<String> = names().map(element).collect();
    assert_eq!(last(node, &[&format!("{command} {}", elements.join(" "))]).await, format!(":{COUNT}"));
}

/// The next cursor, and the names in the reply.
async fn page(node: &Arc<Node>, scan: &str, cursor: u64, count: usize) -> (u64, Vec<String>) {
    let reply = converse(Arc::clone(node), format!("{scan} {cursor} COUNT {count}\r\n").as_bytes()).await;
    let reply = String::from_utf8(reply).unwrap();
    let names = reply.lines().filter(|line| line.starts_with('m')).map(String::from).collect();
    (reply.lines().nth(2).unwrap().parse().unwrap(), names)
}

/// The cursors of a whole scan, each with the number of names before it, and those names.
async fn scan_all(node: &Arc<Node>, scan: &str, count: usize) -> (Vec<(u64, usize)>, Vec<String>) {
    let mut cursors = vec![(0, 0)];
    let mut found = Vec::new();
    loop {
        let (next, names) = page(node, scan, cursors[cursors.len() - 1].0, count).await;
        found.extend(names);
        if next == 0 {
            return (cursors, found);
        }
        assert!(found.len() < COUNT, "{scan} repeats names");
        cursors.push((next, found.len()));
    }
}

#[tokio::test]
async fn a_collection_is_scanned_with_31_bits() {
    let node = new_node();
    fill(&node, "HSET h", |name| format!("{name} 1")).await;
    fill(&node, "SADD s", |name| name).await;
    fill(&node, "ZADD z", |name| format!("1 {name}")).await;
    for (scan, count) in [("HSCAN h", 100), ("SSCAN s", 1), ("ZSCAN z", 7)] {
        let (cursors, found) = scan_all(&node, scan, count).await;
        assert!(cursors.iter().all(|(cursor, _)| *cursor < 1 << 31), "{scan}");
        assert!(cursors.len() > COUNT / count / 2, "{scan} has large pages");
        assert_eq!(found.len(), COUNT);
        assert_eq!(BTreeSet::from_iter(found), names().collect());
    }
}

#[tokio::test]
async fn a_cursor_of_another_level_skips_nothing() {
    let earlier = node(Arc::new(TestBackend::at_level(LEVEL_FLOOR)), NodeOptions::default());
    let newer = new_node();
    for node in [&earlier, &newer] {
        fill(node, "SADD s", |name| name).await;
    }

    let (long_cursors, in_order) = scan_all(&earlier, "SSCAN s", 1).await;
    assert!(long_cursors.iter().any(|(cursor, _)| *cursor >= 1 << 31));
    // Release 0.1.6 issues this cursor too.
    assert_eq!(page(&newer, "SSCAN s", AMBIGUOUS_HASH, 1).await.1[0], AMBIGUOUS);
    for &(cursor, seen_count) in &long_cursors {
        assert_eq!(page(&newer, "SSCAN s", cursor, 1).await.1[0], in_order[seen_count], "{cursor}");
    }
    for (cursor, seen_count) in scan_all(&newer, "SSCAN s", 50).await.0 {
        assert!(in_order[..=seen_count].contains(&page(&earlier, "SSCAN s", cursor, 1).await.1[0]), "{cursor}");
    }

    assert_eq!(last(&newer, &[&format!("SREM s {AMBIGUOUS}")]).await, ":1");
    for (cursor, seen_count) in long_cursors {
        let next = in_order[seen_count..].iter().find(|name| *name != AMBIGUOUS);
        assert_eq!(page(&newer, "SSCAN s", cursor, 1).await.1.first(), next, "{cursor}");
    }
}

#[tokio::test]
async fn a_script_may_convert_the_cursor_of_scan() {
    let node = new_node();
    assert_eq!(last(&node, &["MSET a 1 b 1 c 1 d 1"]).await, "+OK");
    for conversion in ["tostring(number)", "cjson.decode(cjson.encode({number}))[1]"] {
        let script = format!(
            "local cursor, keys = 0, '' for call = 1, 4 do local reply = redis.call('SCAN', cursor, 'COUNT', 1) \
             local number = tonumber(reply[1]) cursor = {conversion} keys = keys .. reply[2][1] end return keys"
        );
        assert_eq!(last(&node, &[&format!("EVAL \"{script}\" 0")]).await, "abcd");
    }
}
