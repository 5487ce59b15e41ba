//! Replies that chance or a cursor decides cannot equal those of Redis. They are compared with the
//! collection that they come from.

use std::collections::BTreeSet;

use crate::cluster::Cluster;
use crate::cluster::resp::{Connection, Reply};

/// The elements of a reply, each of which has `width` items.
fn elements(reply: &Reply, width: usize) -> Vec<Vec<Reply>> {
    assert!(matches!(reply, Reply::Many(..)), "{reply:?}");
    reply.items().chunks(width).map(<[Reply]>::to_vec).collect()
}

fn distinct(elements: Vec<Vec<Reply>>) -> BTreeSet<Vec<Reply>> {
    elements.into_iter().collect()
}

fn scan(kv: &mut Connection, command: &str, width: usize) -> BTreeSet<Vec<Reply>> {
    let (mut found, mut cursor) = (BTreeSet::new(), "0".to_owned());
    loop {
        let reply = kv.ask(&format!("{command} {cursor} COUNT 7"));
        found.extend(elements(&reply.items()[1], width));
        cursor = reply.items()[0].text().expect("a cursor");
        if cursor == "0" {
            return found;
        }
    }
}

#[test]
fn samples_and_scans_have_the_elements_of_their_collection() {
    let node = Cluster::start_one();
    let mut kv = Connection::open(&node.front(1)).expect("the node listens");
    for size in [20, 300] {
        let pairs: Vec<String> = (0..size).map(|n| format!("{n} m{n}")).collect();
        kv.ask("FLUSHALL");
        for (add, read, sample, option, iterate, width) in [
            ("HSET h", "HGETALL h", "HRANDFIELD h", " WITHVALUES", "HSCAN h", 2),
            ("ZADD z", "ZRANGE z 0 -1 WITHSCORES", "ZRANDMEMBER z", " WITHSCORES", "ZSCAN z", 2),
            ("SADD s", "SMEMBERS s", "SRANDMEMBER s", "", "SSCAN s", 1),
        ] {
            kv.ask(&format!("{add} {}", pairs.join(" ")));
            let all = distinct(elements(&kv.ask(read), width));
            assert_eq!(all.len(), size * 2 / width, "{read}");
            assert_eq!(scan(&mut kv, iterate, width), all, "{iterate}");
            for count in [1, 15, 1000] {
                let different = elements(&kv.ask(&format!("{sample} {count}{option}")), width);
                let repeated = elements(&kv.ask(&format!("{sample} -{count}{option}")), width);
                assert_eq!((different.len(), repeated.len()), (count.min(all.len()), count), "{sample}");
                assert!(different.iter().chain(&repeated).all(|element| all.contains(element)), "{sample}");
                assert_eq!(distinct(different).len(), count.min(all.len()), "{sample}");
            }
        }
        let before = distinct(elements(&kv.ask("SMEMBERS s"), 1));
        let mut taken = distinct(elements(&kv.ask("SPOP s 15"), 1));
        taken.insert(vec![kv.ask("SPOP s")]);
        assert!(taken.len() == 16 && taken.is_subset(&before), "{taken:?}");
        assert_eq!(distinct(elements(&kv.ask("SMEMBERS s"), 1)), &before - &taken);
    }
}
