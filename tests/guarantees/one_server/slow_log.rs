//! `SLOWLOG` names the request that was slow, and not those that have waited for it.

use super::connect;
use crate::cluster::Cluster;
use crate::cluster::resp::{Connection, words};

/// Whether the log has a request with this word.
fn has(client: &mut Connection, word: &str) -> bool {
    let log = client.ask("SLOWLOG GET -1");
    log.items().iter().any(|entry| entry.items()[3].items().iter().any(|one| one.text().as_deref() == Some(word)))
}

/// The clients that wait are more than the log has entries.
#[test]
fn a_slow_script_and_a_slow_write_stay_in_the_log_beside_their_victims() {
    let cluster = Cluster::start_one();
    let [mut slow, mut operator] = [(); 2].map(|()| connect(&cluster, 1));
    let mut others: Vec<Connection> = (0..200).map(|_| connect(&cluster, 1)).collect();
    let members: String = (0..100_000).map(|number| format!(" {number} m{number}")).collect();

    for (culprit, victim) in [
        (
            "EVAL for\ti=1,2e7\tdo\tend\treturn(redis.call('incr',KEYS[1])) 1 culprit",
            "EVAL return(redis.call('incr','n')) 0",
        ),
        (&format!("ZADD culprit {members}"), "INCR n"),
    ] {
        operator.ask_all(&["DEL culprit", "SLOWLOG RESET"].map(words));
        slow.send(&[culprit.split(' ').filter(|word| !word.is_empty()).map(Into::into).collect()]);
        others.iter_mut().for_each(|other| other.send(&[words(victim)]));
        for client in others.iter_mut().chain([&mut slow]) {
            let reply = client.receive();
            assert!(!reply.is_error(), "{reply:?}");
        }
        assert!(has(&mut operator, "culprit"), "{victim}");
        assert!(operator.ask("SLOWLOG LEN").integer() < Some(100), "{victim}");
    }
}
