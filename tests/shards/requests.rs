//! Single requests that meet a move at a chosen step.

use std::io::{BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::time::Duration;

use super::moves::SLOT;
use super::{Sharded, shown};
use crate::cluster::resp::{Connection, read_reply, several, words};
use crate::cluster::{PATIENCE, Relay, eventually};

/// More than twice the time after which the leader takes the node of a parked pop for dead.
const SLOW_CLIENT_TIME: Duration = Duration::from_secs(11);

/// A `MIGRATE` on the first shard, whose target answers each request when the test says so.
struct Migration {
    client: Connection,
    target: BufReader<TcpStream>,
}

impl Migration {
    /// Returns when the target has got `SELECT`, which comes before the key is read.
    fn start(cluster: &Sharded, key: &str) -> Migration {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let (port, mut client) = (listener.local_addr().expect("bound").port(), cluster.connect(0, 0));
        assert_eq!(shown(&mut client, &format!("SET {key} value")), "+OK");
        client.send(&[words(&format!("MIGRATE 127.0.0.1 {port} {key} 0 600000"))]);
        listener.set_nonblocking(true).expect("an open socket");
        let (stream, _) = eventually("the connection of MIGRATE", || listener.accept());
        stream.set_nonblocking(false).and_then(|()| stream.set_read_timeout(Some(PATIENCE))).expect("an open socket");
        let mut migration = Migration { client, target: BufReader::new(stream) };
        migration.expect("SELECT");
        migration
    }

    fn expect(&mut self, command: &str) {
        let request = read_reply(&mut self.target);
        let request = request.unwrap_or_else(|_| panic!("no {command}, but the reply {:?}", self.client.receive()));
        assert_eq!(request.items()[0].text().as_deref(), Some(command));
    }

    fn answer(&mut self) {
        self.target.get_mut().write_all(b"+OK\r\n").expect("the node waits");
    }

    /// Answers the last request, and returns the reply to `MIGRATE`.
    fn finish(mut self) -> String {
        self.answer();
        format!("{:?}", self.client.receive())
    }
}

#[test]
fn a_migrate_is_stopped_only_by_the_move_of_its_own_slot() {
    let cluster = Sharded::start(&[1, 1]);
    let mut other = Migration::start(&cluster, "c");
    let [unsent, mut sent] = ["{b}unsent", "{b}sent"].map(|key| Migration::start(&cluster, key));
    sent.answer();
    sent.expect("RESTORE");
    cluster.command(&format!("shard move {SLOT} --to 2"));

    other.answer();
    other.expect("RESTORE");
    assert_eq!([other.finish(), cluster.ask(0, 0, "EXISTS c")], ["+OK", ":0"]);
    assert!(unsent.finish().starts_with("-TRYAGAIN"));
    assert!(sent.finish().contains("was copied but not deleted: its slot has moved"));
    assert_eq!(cluster.ask(1, 0, "EXISTS {b}unsent {b}sent"), ":2");
}

#[test]
fn a_random_key_is_never_one_that_is_still_arriving() {
    let cluster = Sharded::start(&[1, 1]);
    cluster.add_ballast(0, "b");
    // At this rate, it stays in the middle of the copy.
    assert_eq!(cluster.ask(0, 0, &format!("KV.SHARD MOVE {SLOT} 2 100")), "+OK");
    eventually("a copy", || if cluster.ask(1, 0, "DBSIZE") == ":0" { Err("none") } else { Ok(()) });
    let mut client = cluster.connect(1, 0);
    assert_eq!(shown(&mut client, "RANDOMKEY"), "$-1");
    // The copy comes after this key, so the search has to wrap around.
    assert_eq!(shown(&mut client, "SET a 1"), "+OK");
    for requests in ["RANDOMKEY", "MULTI; SET a 2; RANDOMKEY; EXEC", "EVAL return(redis.call('randomkey')) 0"] {
        for _ in 0..20 {
            let reply = client.ask_all(&several(requests)).pop().expect("a reply");
            assert_eq!(reply.items().last().unwrap_or(&reply).text().as_deref(), Some("a"), "{requests}: {reply:?}");
        }
    }
}

#[test]
fn a_move_waits_for_an_undelivered_pop_and_takes_its_element_along() {
    let mut cluster = Sharded::prepare(&[1, 1]);
    cluster.run_with(0, 0, &[cluster.shard_options(0, 2), vec!["--at-least-once-pops=no".to_owned()]].concat());
    cluster.run(1, 0);
    cluster.wait_until_complete();
    assert_eq!(cluster.ask(0, 0, &format!("SETRANGE c {} x", 15 << 20)), format!(":{}", (15 << 20) + 1));
    assert_eq!(cluster.ask(0, 0, "RPUSH b job"), ":1");
    // The first replies are too large for the socket, so no byte of the last one is sent.
    let mut worker = cluster.connect(0, 0);
    worker.send(&several("GET c; GET c; BLPOP b 0"));
    cluster.expect_soon(0, 0, "LLEN b", ":0");

    assert_eq!(cluster.ask(0, 0, &format!("KV.SHARD MOVE {SLOT} 2")), "+OK");
    let obstacle = "a blocking pop has not reached its client yet";
    cluster.expect_soon(0, 0, "KV.SHARD STATUS", obstacle);
    std::thread::sleep(SLOW_CLIENT_TIME);
    assert!(cluster.command("shard status").contains(obstacle));
    assert_eq!(cluster.ask(0, 0, "RPUSH b next"), ":1");

    drop(worker);
    cluster.expect_soon(1, 0, "LINDEX b 1", "next");
    assert_eq!(cluster.ask(1, 0, "LPOP b"), "job");
}

#[test]
fn a_request_waits_at_the_target_until_it_has_the_released_slot() {
    let mut cluster = Sharded::prepare(&[1, 1]);
    let relay = Relay::start(0, 1, cluster.nodes[1][0].peer_listen_port);
    cluster.nodes[1][0].peer_port = relay.port();
    (0..2).for_each(|shard| cluster.run(shard, 0));
    cluster.wait_until_complete();
    assert_eq!(cluster.ask(0, 0, "SET b 1"), "+OK");
    // This is the call that hands released slots over. The source repeats it.
    relay.refuse(Some(r#"{"own":"#));
    assert_eq!(cluster.ask(0, 0, &format!("KV.SHARD MOVE {SLOT} 2")), "+OK");
    eventually("the release in the target's map", || {
        let map = cluster.status(1, 0)["map"].take();
        if map[1]["slots"] == format!("{SLOT},8192-16383") { Ok(()) } else { Err(map) }
    });

    let mut client = cluster.connect(1, 0);
    client.send(&[words("INCR b")]);
    let before = relay.refusals_count();
    eventually("more calls", || if relay.refusals_count() > before + 5 { Ok(()) } else { Err("too few") });
    relay.refuse(None);
    let reply = client.receive();
    assert_eq!(reply.integer(), Some(2), "{reply:?}");
}
