//! Commands that return a page of a collection.

use super::talk;

fn numbers(count: usize) -> String {
    (0..count).map(|number| format!("{number} ")).collect()
}

#[test]
fn a_scan_returns_whole_what_redis_does() {
    for (build, scan, items_count) in [
        (format!("SADD k {}", numbers(512)), "SSCAN", 512),
        (format!("HSET k {}", numbers(1024)), "HSCAN", 1024),
        (format!("ZADD k {}", numbers(256)), "ZSCAN", 256),
        (format!("HSET k {}\r\nHEXPIRE k 100 FIELDS 1 0", numbers(60)), "HSCAN", 60),
    ] {
        let replies = talk(&format!("{build}\r\n{scan} k 0 COUNT 1\r\n"));
        assert!(replies.contains(&format!("*2\r\n$1\r\n0\r\n*{items_count}\r\n")), "{scan}: {replies}");
    }
    assert!(!talk(&format!("SADD k {}\r\nSSCAN k 0\r\n", numbers(513))).contains("*513"));
}

#[test]
fn a_page_of_an_unsorted_collection_is_that_part_of_the_whole() {
    let items = |replies: String| -> Vec<String> {
        replies.lines().filter(|line| !line.starts_with([':', '*', '$'])).map(str::to_owned).collect()
    };
    for (add, order) in ["RPUSH", "SADD", "ZADD"].into_iter().flat_map(|add| [(add, "ASC"), (add, "DESC")]) {
        let sort = format!("{add} k {}\r\nSORT k BY nosort {order}", numbers(400));
        let whole = items(talk(&format!("{sort}\r\n")));
        for (offset, count) in [(0, 3), (150, 7), (whole.len() - 2, 5), (whole.len() + 1, 5), (9, 0)] {
            let page: Vec<_> = whole.iter().skip(offset).take(count).cloned().collect();
            assert_eq!(items(talk(&format!("{sort} LIMIT {offset} {count}\r\n"))), page, "{add} {order} {offset}");
        }
    }
}
