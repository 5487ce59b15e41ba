//! Messages and invalidations reach every node once and in one order, or the listener is
//! disconnected.

use super::{connect, last, start};
use crate::cluster::resp::{Connection, several};
use crate::cluster::{Cluster, Setup, eventually};

fn listener(cluster: &Cluster, id: usize, requests: &str) -> Connection {
    let mut client = connect(cluster, id);
    assert!(!last(&mut client, requests).starts_with('-'), "{requests}");
    client
}

/// The last item of the next message.
fn next(client: &mut Connection) -> String {
    let message = client.receive();
    message
        .items()
        .last()
        .map(|item| item.text().unwrap_or_else(|| format!("{item:?}")))
        .unwrap_or_else(|| panic!("{message:?}"))
}

#[test]
fn listeners_miss_nothing_without_notice() {
    let mut cluster = start(&["--list-all-clients"]);
    let leader = cluster.leader();
    let [near, far] = [leader % 3 + 1, (leader + 1) % 3 + 1];
    expiry_is_told(&cluster, near, far);
    caches_are_invalidated(&cluster, near, far);
    a_subscription_does_not_wait_for_earlier_confirmations(&cluster, near, far);
    a_slow_subscriber_is_disconnected(&cluster, near, far);
    permissions_apply_to_channels(&cluster, near, far);
    subscribers_outlast_the_leader(&mut cluster);
}

fn expiry_is_told(cluster: &Cluster, near: usize, far: usize) {
    let (mut subscriber, mut writer) =
        (listener(cluster, near, "CLIENT SETNAME ear; PSUBSCRIBE __keyevent@1__:*expired"), connect(cluster, far));
    assert!(writer.ask("CLIENT LIST").text().expect("a text").contains("name=ear"));
    last(&mut writer, "CONFIG SET notify-keyspace-events Exh; SELECT 1; SET session v PX 1");
    assert_eq!(next(&mut subscriber), "session");
    last(&mut writer, "HSET h old 1 kept 2; HPEXPIRE h 1 FIELDS 1 old");
    assert_eq!(next(&mut subscriber), "h");
    assert_eq!(last(&mut writer, "HKEYS h"), r#"*[$"kept"]"#);
}

fn caches_are_invalidated(cluster: &Cluster, near: usize, far: usize) {
    let (mut cache, mut writer) =
        (listener(cluster, near, "HELLO 3; CLIENT TRACKING ON; GET k"), connect(cluster, far));
    cache.send(&several("BLPOP never 0"));
    last(&mut writer, "SET k 1");
    assert_eq!(next(&mut cache), r#"*[$"k"]"#, "also while the client is blocked");

    let mut target = connect(cluster, near);
    let id = target.ask("CLIENT ID").integer().expect("an id");
    target.ask("SUBSCRIBE __redis__:invalidate");
    let mut cache = listener(cluster, near, &format!("CLIENT TRACKING ON REDIRECT {id}; GET k"));
    last(&mut writer, "PEXPIRE k 1");
    assert_eq!(next(&mut target), r#"*[$"k"]"#);
    last(&mut cache, "EVAL return(redis.call('get',KEYS[1])) 1 other");
    last(&mut writer, "SET other 1");
    assert_eq!(next(&mut target), r#"*[$"other"]"#);

    for mode in ["NOLOOP", "NOLOOP BCAST"] {
        let requests = format!("HELLO 3; CLIENT TRACKING ON {mode}; MGET own mark; EXISTS hash list");
        let mut cache = listener(cluster, near, &requests);
        assert_eq!(last(&mut cache, "SET own 1; INCR own; SET own 3 NX; HSET hash f 1; HSET hash f 1"), ":0");
        let others = "MULTI; APPEND own 1; HGET hash f; RPUSH list a b; EXEC; BLPOP list 0; EXPIRE hash 900; \
            EVAL redis.call('del','hash')redis.call('rpush','list','c') 0; SORT list ALPHA STORE hash; \
            DEL hash list; PFADD hash a; DEL hash";
        assert_eq!(last(&mut cache, others), ":1", "no invalidation comes between the replies");
        for key in ["mark", "own"] {
            last(&mut writer, &format!("SET {key} 0"));
            assert_eq!(next(&mut cache), format!(r#"*[$"{key}"]"#), "only the writes of others, in mode '{mode}'");
        }
    }
}

/// The node that hangs delays the first confirmation. The second channel must not wait for that.
fn a_subscription_does_not_wait_for_earlier_confirmations(cluster: &Cluster, near: usize, far: usize) {
    let (mut subscriber, mut publisher) = (connect(cluster, near), connect(cluster, near));
    cluster.pause(far);
    subscriber.send(&several("SUBSCRIBE first; SUBSCRIBE second; PING"));
    eventually("the subscription", || {
        Some(last(&mut publisher, "PUBSUB NUMSUB first")).filter(|reply| reply.contains(":1")).ok_or("none")
    });
    last(&mut publisher, "SET turn 1");
    last(&mut publisher, "PUBLISH second early");
    cluster.resume(far);
    let mut replies = [(); 4].map(|()| next(&mut subscriber));
    replies[2..].sort();
    assert_eq!(replies, [":1", ":2", "", "early"]);
}

fn a_slow_subscriber_is_disconnected(cluster: &Cluster, near: usize, far: usize) {
    let [slow, mut quick] = [(); 2].map(|()| listener(cluster, near, "SUBSCRIBE large"));
    let (mut publisher, request) = (connect(cluster, far), format!("PUBLISH large {}", "x".repeat(8 << 20)));
    eventually("the disconnect", || {
        let count = last(&mut publisher, &request);
        assert_eq!(next(&mut quick).len(), 8 << 20);
        if count == ":1" { Ok(()) } else { Err(count) }
    });
    slow.await_end();
}

fn permissions_apply_to_channels(cluster: &Cluster, near: usize, far: usize) {
    let mut admin = listener(cluster, far, "ACL SETUSER ada on >secret +@all &news");
    let mut ada = listener(cluster, near, "AUTH ada secret");
    for refused in ["PUBLISH other 1", "SSUBSCRIBE other", "EVAL return(redis.call('publish','other','1')) 0"] {
        assert!(last(&mut ada, refused).contains("permissions to access a channel"), "{refused}");
    }
    ada.ask("SUBSCRIBE news");
    last(&mut admin, "ACL SETUSER ada &more; PUBLISH news open");
    assert_eq!(next(&mut ada), "open");
    last(&mut admin, "ACL SETUSER ada resetchannels; PUBLISH news closed");
    assert_eq!(ada.await_end(), 0, "it gets nothing more");
}

fn subscribers_outlast_the_leader(cluster: &mut Cluster) {
    const ROUNDS: usize = 60;
    let leader = cluster.leader();
    let alive = [leader % 3 + 1, (leader + 1) % 3 + 1];
    let mut subscribers = alive.map(|id| listener(cluster, id, "SUBSCRIBE order"));
    let (_doomed, mut publishers) =
        (listener(cluster, leader, "SUBSCRIBE order"), alive.map(|id| connect(cluster, id)));
    // A node that has been slow is not waited for.
    eventually("all subscribers are counted", || match last(&mut publishers[0], "PUBSUB NUMSUB order") {
        counted if counted == r#"*[$"order", :3]"# => Ok(()),
        counted => Err(counted),
    });
    for round in 0..ROUNDS {
        publishers[0]
            .send(&several(&format!("PUBLISH order a{round}; MULTI; XADD ids * f v; PUBLISH order m{round}; EXEC")));
        publishers[1].send(&several("EVAL redis.call('publish','order','s'..redis.call('xadd','ids','*','f','v')) 0"));
        if round == ROUNDS / 2 {
            cluster.kill(leader);
        }
        for publisher in [0, 0, 0, 0, 0, 1] {
            assert!(!publishers[publisher].receive().is_error());
        }
    }
    last(&mut publishers[0], "PUBLISH order end");
    let heard = subscribers
        .each_mut()
        .map(|one| std::iter::repeat_with(|| next(one)).take_while(|text| text != "end").collect::<Vec<_>>());
    assert_eq!((heard[0].len(), &heard[0]), (3 * ROUNDS, &heard[1]));
    assert_eq!(last(&mut publishers[0], "XLEN ids"), format!(":{}", 2 * ROUNDS));
    for id in heard[0].iter().filter_map(|text| text.strip_prefix('s')) {
        assert_eq!(publishers[0].ask(&format!("XRANGE ids {id} {id}")).items().len(), 1, "the script saw another id");
    }
    eventually("the dead node's subscriber is forgotten", || {
        Some(last(&mut publishers[0], "PUBSUB NUMSUB order")).filter(|reply| reply.contains(":2")).ok_or("it counts")
    });
}

#[test]
fn a_node_without_a_quorum_disconnects_its_listeners() {
    let mut cluster = Cluster::start_with(Setup::impatient());
    let listeners = ["SUBSCRIBE news", "HELLO 3; CLIENT TRACKING ON"].map(|requests| listener(&cluster, 1, requests));
    [2, 3].into_iter().for_each(|id| cluster.kill(id));
    listeners.into_iter().for_each(|listener| _ = listener.await_end());
}
