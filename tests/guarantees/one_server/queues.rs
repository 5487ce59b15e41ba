//! Job queues: blocking pops on any node, and through a failover.

use super::{connect, last, start};
use crate::cluster::resp::{Connection, several};
use crate::cluster::{Cluster, Setup, eventually};

fn await_blocked(cluster: &Cluster, id: usize, count: usize) {
    let mut client = connect(cluster, id);
    eventually("blocked clients", || {
        let info = client.ask("INFO clients").text().expect("a text");
        if info.contains(&format!("blocked_clients:{count}\r")) { Ok(()) } else { Err(info) }
    });
}

/// A client of this node that has sent `request`, and is the `count`-th one that waits there.
fn blocked(cluster: &Cluster, id: usize, count: usize, request: &str) -> Connection {
    let mut client = connect(cluster, id);
    client.send(&several(request));
    await_blocked(cluster, id, count);
    client
}

fn next(client: &mut Connection) -> Vec<String> {
    let reply = client.receive();
    assert!(!reply.is_error(), "{reply:?}");
    reply.text().into_iter().chain(reply.items().iter().filter_map(|item| item.text())).collect()
}

#[test]
fn blocked_clients_get_each_element_once_on_any_node_and_through_a_failover() {
    let mut cluster = start(&[]);
    let leader = cluster.leader();
    let [near, far] = [leader % 3 + 1, (leader + 1) % 3 + 1];
    clients_of_a_node_are_served_in_order(&cluster, near, far);
    every_kind_of_write_wakes_a_client(&cluster, near, far);
    readers_of_a_stream_wait(&cluster, near, far);
    a_wait_that_ends_takes_nothing(&cluster, near, far);
    workers_outlast_the_leader(&mut cluster);
}

fn clients_of_a_node_are_served_in_order(cluster: &Cluster, near: usize, far: usize) {
    let mut waiting = [1, 2, 3].map(|count| blocked(cluster, near, count, "BLPOP other jobs 0"));
    let mut producer = connect(cluster, far);
    for (client, job) in waiting.iter_mut().zip(["a", "b", "c"]) {
        assert_eq!(last(&mut producer, &format!("RPUSH jobs {job}")), ":1");
        assert_eq!(next(client), ["jobs", job]);
    }
    await_blocked(cluster, near, 0);
}

/// The leader applies a push first, so its client would always win a race. These nodes defer for
/// as long as it takes.
#[test]
fn a_node_defers_to_the_earlier_clients_of_others() {
    let variables = vec![("KV_TEST_DEFERRAL_MS".to_owned(), "3600000".to_owned())];
    let cluster = Cluster::start_with(Setup { variables, ..Setup::default() });
    let leader = cluster.leader();
    let [near, far] = [leader % 3 + 1, (leader + 1) % 3 + 1];
    for nodes in [[near, far, leader], [far, leader, near], [leader, near, far]] {
        expect_service_in_order(&cluster, nodes, leader);
    }
}

fn expect_service_in_order(cluster: &Cluster, nodes: [usize; 3], leader: usize) {
    let mut waiting = nodes.map(|id| {
        let client = blocked(cluster, id, 1, "BLPOP fair 0");
        await_known_everywhere(cluster, id);
        client
    });

    let mut producer = connect(cluster, leader);
    for job in ["a", "b", "c"] {
        producer.ask(&format!("RPUSH fair {job}"));
        eventually("the pop", || if last(&mut producer, "LLEN fair") == ":0" { Ok(()) } else { Err("it is there") });
    }

    let jobs = waiting.each_mut().map(|client| next(client).remove(1));
    assert_eq!(jobs, ["a", "b", "c"], "the clients of nodes {nodes:?}");
}

/// Waits until all nodes know of the clients that are blocked on one, and until a further client
/// counts as later. A node announces its subscribers in the same calls as its blocked clients.
fn await_known_everywhere(cluster: &Cluster, id: usize) {
    let time = |client: &mut Connection| -> Vec<u64> {
        client.ask("TIME").items().iter().filter_map(|part| part.text()?.parse().ok()).collect()
    };
    let mut subscriber = connect(cluster, id);
    let blocked_by = time(&mut subscriber);
    let channel = format!("marker:{}", fastrand::u64(..));
    subscriber.ask(&format!("SUBSCRIBE {channel}"));

    for other in 1..=3 {
        let mut client = connect(cluster, other);
        eventually("the announcement, and a later time", || {
            let is_known = client.ask(&format!("PUBSUB NUMSUB {channel}")).items()[1].integer() == Some(1);
            if is_known && time(&mut client) > blocked_by { Ok(()) } else { Err("not yet") }
        });
    }
}

fn readers_of_a_stream_wait(cluster: &Cluster, near: usize, far: usize) {
    let mut producer = connect(cluster, far);
    assert_eq!(last(&mut producer, "XADD s 1 f old; XGROUP CREATE s g $"), "+OK");
    let consume = |name| format!("XREADGROUP GROUP g {name} BLOCK 0 STREAMS s >");
    let requests =
        ["XREAD BLOCK 0 STREAMS absent s $ $".to_owned(), consume("first"), consume("second"), consume("third")];
    let mut waiting: Vec<_> =
        (1..).zip(requests).map(|(count, request)| blocked(cluster, near, count, &request)).collect();
    for (add, id, readers) in
        [("XADD s 2 f v", 2, 0..2), ("EVAL return(redis.call('xadd','s','3','f','v')) 0", 3, 2..3)]
    {
        producer.ask(add);
        for reader in &mut waiting[readers] {
            assert_eq!(format!("{:?}", reader.receive()), format!(r#"*[*[$"s", *[*[$"{id}-0", *[$"f", $"v"]]]]]"#));
        }
    }
    assert_eq!(last(&mut producer, "DEL s"), ":1");
    assert!(format!("{:?}", waiting[3].receive()).starts_with("-NOGROUP"));
}

/// The reply is too large for the socket, so the node has not sent all of it when it dies.
#[test]
fn an_undelivered_element_returns_to_its_queue_if_that_is_set() {
    let mut cluster = start(&["--at-least-once-pops"]);
    let leader = cluster.leader();
    let (doomed, mut producer) = (leader % 3 + 1, connect(&cluster, leader));
    let await_length = |producer: &mut Connection, expected: &str| {
        eventually("the length", || Some(last(producer, "LLEN jobs")).filter(|len| len == expected).ok_or("another"));
    };
    assert_eq!(last(&mut producer, "RPUSH jobs delivered; ZADD ranked 1 delivered"), ":1");
    let mut worker = connect(&cluster, doomed);
    assert_eq!(last(&mut worker, "BLPOP jobs 0; BZPOPMIN ranked 0"), r#"*[$"ranked", $"delivered", $"1"]"#);
    assert_eq!(last(&mut producer, &format!("RPUSH jobs {} last", "x".repeat(15 << 20))), ":2");

    worker.send(&several("BLPOP jobs 0"));
    await_length(&mut producer, ":1");
    drop(worker);
    await_length(&mut producer, ":2");

    let mut worker = connect(&cluster, doomed);
    worker.send(&several("BLPOP jobs 0"));
    await_length(&mut producer, ":1");
    cluster.kill(doomed);
    await_length(&mut producer, ":2");
    assert_eq!([last(&mut producer, "LINDEX jobs 1"), last(&mut producer, "EXISTS ranked")], [r#"$"last""#, ":0"]);
    cluster.run(doomed);
    cluster.settle();
    cluster.expect_match();
}

fn every_kind_of_write_wakes_a_client(cluster: &Cluster, near: usize, far: usize) {
    for (wait, write, expected) in [
        ("BRPOP q 0", "SET q text; DEL q; MULTI; RPUSH q gone; DEL q; EXEC; RPUSH q a", &["q", "a"][..]),
        ("BLMOVE q done LEFT RIGHT 0", "EVAL return(redis.call('rpush','q','b')) 0", &["b"]),
        ("BLPOP q 0", "RENAME done q", &["q", "b"]),
        ("BLPOP q 0", "SELECT 1; RPUSH q c; SWAPDB 0 1", &["q", "c"]),
        ("BZPOPMAX q 0", "RPUSH q list; DEL q; ZADD q 2 high 1 low", &["q", "high", "2"]),
    ] {
        let mut client = blocked(cluster, near, 1, wait);
        assert!(!last(&mut connect(cluster, far), write).starts_with('-'), "{write}");
        assert_eq!(next(&mut client), expected, "{wait}");
    }
    let mut client = connect(cluster, near);
    assert!(last(&mut client, "BLPOP absent q 0").starts_with("-WRONGTYPE"));
    assert_eq!(last(&mut client, "MULTI; BLPOP absent 0; DEL q; EXEC"), "*[*-1, :1]");
    assert_eq!(last(&mut client, "BLPOP q 0.01"), "*-1");

    assert_eq!(last(&mut client, "RPUSH q a b; CONFIG SET maxmemory 1"), "+OK");
    assert!(last(&mut client, "RPUSH q c").starts_with("-OOM"));
    client.send(&several("BRPOPLPUSH q taken 0; BLPOP q 0"));
    assert_eq!([next(&mut client), next(&mut client)].concat(), ["b", "q", "a"]);
    assert_eq!(last(&mut client, "CONFIG SET maxmemory 0"), "+OK");
}

fn a_wait_that_ends_takes_nothing(cluster: &Cluster, near: usize, far: usize) {
    let (mut admin, mut producer) = (connect(cluster, near), connect(cluster, far));
    drop(blocked(cluster, near, 1, "BLPOP kept 0"));
    await_blocked(cluster, near, 0);

    let mut client = connect(cluster, near);
    let id = client.ask("CLIENT ID").integer().expect("an id");
    for (how, expected) in [("TIMEOUT", "*-1"), ("ERROR", "-UNBLOCKED")] {
        client.send(&several("BLPOP kept 0"));
        await_blocked(cluster, near, 1);
        assert_eq!(last(&mut admin, &format!("CLIENT UNBLOCK {id} {how}")), ":1");
        assert!(format!("{:?}", client.receive()).starts_with(expected), "{how}");
    }

    client.send(&several("BLPOP kept 0"));
    await_blocked(cluster, near, 1);
    assert_eq!(last(&mut admin, "CLIENT PAUSE 1000000 WRITE"), "+OK");
    assert_eq!(last(&mut producer, "RPUSH kept late"), ":1");
    assert_eq!([last(&mut admin, "LLEN kept"), last(&mut admin, "LLEN kept")], [":1", ":1"]);
    assert_eq!(last(&mut admin, "CLIENT UNPAUSE"), "+OK");
    assert_eq!(next(&mut client), ["kept", "late"]);

    assert_eq!(last(&mut admin, "ACL SETUSER worker on >secret ~* +@all"), "+OK");
    assert_eq!(last(&mut client, "AUTH worker secret"), "+OK");
    client.send(&several("BLPOP kept 0"));
    await_blocked(cluster, near, 1);
    assert_eq!(last(&mut producer, "ACL SETUSER worker -blpop; RPUSH kept job"), ":1");
    assert!(format!("{:?}", client.receive()).starts_with("-NOPERM"));
    assert_eq!(last(&mut admin, "LLEN kept"), ":1");
}

fn workers_outlast_the_leader(cluster: &mut Cluster) {
    const JOBS: usize = 400;
    let leader = cluster.leader();
    let alive = [leader % 3 + 1, (leader + 1) % 3 + 1];
    let mut producer = connect(cluster, alive[0]);
    let work = |mut worker: Connection| {
        let jobs = std::iter::from_fn(|| {
            worker.send(&several("BLMOVE work log LEFT RIGHT 0"));
            next(&mut worker)[0].parse::<usize>().ok()
        });
        jobs.collect::<Vec<_>>()
    };
    let mut taken: Vec<usize> = std::thread::scope(|scope| {
        let workers = alive.repeat(3).into_iter().map(|id| connect(cluster, id));
        let workers: Vec<_> = workers.map(|worker| scope.spawn(move || work(worker))).collect();
        for first in (0..JOBS).step_by(4) {
            let pushed = producer.ask(&format!("RPUSH work {first} {} {} {}", first + 1, first + 2, first + 3));
            assert!(pushed.integer().is_some(), "{pushed:?}");
            if first == JOBS / 2 {
                cluster.kill(leader);
            }
        }
        assert!(producer.ask(&format!("RPUSH work{}", " stop".repeat(workers.len()))).integer().is_some());
        workers.into_iter().flat_map(|worker| worker.join().expect("no panic")).collect()
    });
    taken.sort_unstable();
    assert_eq!(taken, (0..JOBS).collect::<Vec<_>>());
    cluster.run(leader);
    assert_eq!(last(&mut connect(cluster, leader), "LLEN log"), format!(":{}", JOBS + 6));
    cluster.expect_match();
}
