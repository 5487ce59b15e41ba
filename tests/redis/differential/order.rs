//! Small collections have the order that they have in Redis.

use super::Redis;
use crate::cluster::Cluster;
use crate::cluster::resp::{Connection, several, words};

/// Distinct integers of both signs and several lengths, in no order.
fn integers(places: std::ops::Range<i64>) -> String {
    places.map(|place| (place * 7919 % 1009 - 500).pow(3).to_string()).collect::<Vec<_>>().join(" ")
}

#[test]
fn up_to_512_integers_are_sorted_in_every_read_of_a_set() {
    let (redis, node) = (Redis::start(), Cluster::start_one());
    let mut servers = [redis.connect(), Connection::open(&node.front(1)).expect("the node listens")];
    let fill = format!(
        "SADD full {}; SADD part {}; SADD few {}; SADD other {}; SADD mixed word {}; SUNIONSTORE stored part few",
        integers(0..512),
        integers(100..300),
        integers(290..310),
        integers(400..420),
        integers(200..220),
    );
    for server in &mut servers {
        server.ask_all(&several(&fill));
    }

    for read in [
        "SMEMBERS full",
        "SMEMBERS stored",
        "SSCAN full 0",
        "SSCAN part 0 MATCH -* COUNT 3",
        "SUNION full part",
        "SUNION other few",
        "SUNION part few other absent few",
        "SINTER full part",
        "SINTER full mixed",
        "SDIFF full part",
        "SDIFF few other",
        "SORT full BY nosort",
        "SORT full BY nosort LIMIT 100 50",
        "SORT full BY nosort DESC",
    ] {
        let call: Vec<String> = read.split(' ').map(|word| format!("'{word}'")).collect();
        let mut requests = several(&format!("{read}; MULTI; {read}; EXEC; MULTI; SET k v; {read}; EXEC"));
        requests.push(words(&format!("EVAL return(redis.call({})) 0", call.join(","))));
        let [expected, found] = servers.each_mut().map(|server| server.ask_all(&requests));
        assert!(expected.iter().all(|reply| !reply.is_error()), "{expected:?}");
        assert_eq!(found, expected, "{read}");
    }
}

#[test]
fn up_to_512_short_fields_keep_their_order_in_every_copy_of_a_hash() {
    let (redis, node) = (Redis::start(), Cluster::start_one());
    let mut servers = [redis.connect(), Connection::open(&node.front(1)).expect("the node listens")];
    let name = |place: usize| format!("{:x>64}", place * 37 % 1009);
    let fields: String = (0..512).map(|place| format!(" {} {place:v>64}", name(place))).collect();
    let (first, second) = (name(0), name(1));
    let mut requests = several(&format!("HSET h{fields}; HDEL h {first}; HSET h {first} 1 {second} 2; COPY h copied"));
    requests.push(words("EVAL redis.call('RESTORE','restored',0,redis.call('DUMP','h')) 0"));
    for key in ["h", "copied", "restored"] {
        requests.extend(several(&format!("HGETALL {key}; HSCAN {key} 0; OBJECT ENCODING {key}")));
    }

    let [expected, found] = servers.each_mut().map(|server| server.ask_all(&requests));
    assert!(expected.iter().all(|reply| !reply.is_error()), "{expected:?}");
    assert_eq!(found, expected);
}
