//! Streams, messages and notifications through followers while the leader is killed, and what
//! becomes of subscribers and parked pops when a node gets its state from elsewhere.

use serde_json::Value;

use crate::cluster::resp::{Connection, several};
use crate::cluster::{Cluster, Setup, eventually};
use crate::data::archive::{archived, restore, sub_dir};

fn start(cables: bool, more: &[&str]) -> Cluster {
    let arguments = more.iter().map(|word| (*word).to_owned()).collect();
    Cluster::start_with(Setup { cables, arguments, ..Setup::default() })
}

/// A client that has sent these requests, which are separated by semicolons.
fn client(cluster: &Cluster, id: usize, requests: &str) -> Connection {
    drop(cluster.client(id));
    let mut client = Connection::open(&cluster.address(id)).expect("the node listens");
    let replies = client.ask_all(&several(requests));
    assert!(!replies.iter().any(|reply| reply.is_error()), "{requests}: {replies:?}");
    client
}

/// The next reply or message, without the marks of strings.
fn next(client: &mut Connection) -> String {
    format!("{:?}", client.receive()).replace("$\"", "").replace('"', "")
}

fn ask(client: &mut Connection, request: &str) -> String {
    client.send(&several(request));
    next(client)
}

/// The writer is on one follower, and the listeners are on the other. In one round, the leader is
/// killed while all their requests are on their way.
#[test]
fn clients_of_followers_get_each_entry_and_message_once() {
    const ROUNDS: usize = 9;
    let mut cluster = start(false, &[]);
    let leader = cluster.leader();
    let [near, far] = [leader % 3 + 1, (leader + 1) % 3 + 1];
    let setup = "CONFIG SET notify-keyspace-events KElh; XGROUP CREATE s g 0 MKSTREAM; HSET h kept v";
    let mut writer = client(&cluster, near, &format!("{setup}; HEXPIRE h 100000 FIELDS 1 kept"));
    let deadline = ask(&mut writer, "HPEXPIRETIME h FIELDS 1 kept");
    let [mut reader, mut consumer] = [(); 2].map(|()| client(&cluster, far, "PING"));
    let mut shard = client(&cluster, far, "SSUBSCRIBE shard");
    let mut sorts = client(&cluster, far, "PSUBSCRIBE __keyspace@0__:sorted*");
    let mut expiries = client(&cluster, far, "SUBSCRIBE __keyevent@0__:hexpired");
    let mut cache = client(&cluster, far, "HELLO 3; CLIENT TRACKING ON; GET cached");

    for round in 1..=ROUNDS {
        reader.send(&several(&format!("XREAD BLOCK 0 STREAMS s {}", round - 1)));
        consumer.send(&several("XREADGROUP GROUP g worker BLOCK 0 STREAMS s >"));
        let writes = [
            (format!("XADD s {round} f v"), format!("{round}-0")),
            (format!("RPUSH list {round}"), format!(":{round}")),
            (format!("SORT list DESC STORE sorted{round}"), format!(":{round}")),
            (format!("HSET h brief {round}"), ":1".into()),
            ("HPEXPIRE h 1 FIELDS 1 brief".into(), "*[:1]".into()),
            ("INCR cached".into(), format!(":{round}")),
            (format!("SPUBLISH shard {round}"), ":1".into()),
        ];
        writes.iter().for_each(|(request, _)| writer.send(&several(request)));
        if round == ROUNDS / 2 {
            cluster.kill(leader);
        }
        for (request, expected) in &writes {
            let reply = next(&mut writer);
            // The count of the receivers on other nodes is an estimate.
            let is_count = request.starts_with("SPUBLISH") && reply.starts_with(':');
            assert!(reply == *expected || is_count, "{request}: {reply}");
        }

        let entry = format!("*[*[s, *[*[{round}-0, *[f, v]]]]]");
        assert_eq!([next(&mut reader), next(&mut consumer)], [entry.clone(), entry]);
        assert_eq!(next(&mut shard), format!("*[smessage, shard, {round}]"));
        assert_eq!(sorts.receive().items()[2].text(), Some(format!("__keyspace@0__:sorted{round}")));
        assert_eq!(next(&mut expiries), "*[message, __keyevent@0__:hexpired, h]");
        assert_eq!(next(&mut cache), ">[invalidate, *[cached]]");
        assert_eq!(ask(&mut cache, "GET cached"), round.to_string());
    }

    assert_eq!(ask(&mut expiries, "PING"), "*[pong, ]", "no field has expired twice");
    cluster.run(leader);
    let mut returned = client(&cluster, leader, "PING");
    assert_eq!(ask(&mut returned, "HKEYS h"), "*[kept]");
    assert_eq!(ask(&mut returned, "HPEXPIRETIME h FIELDS 1 kept"), deadline);
    assert_eq!(ask(&mut returned, "LRANGE sorted5 0 -1"), "*[5, 4, 3, 2, 1]");
    let pending = returned.ask("XPENDING s g - + 100");
    let deliveries: Vec<_> = pending.items().iter().map(|entry| entry.items()[3].integer()).collect();
    assert_eq!(deliveries, [Some(1); ROUNDS]);
    cluster.expect_match();
}

/// A checkpoint has no messages, so the listeners would miss some without notice.
#[test]
fn a_node_that_catches_up_by_a_checkpoint_disconnects_its_listeners() {
    // After half of this timeout without a leader, the node would disconnect them anyway.
    let patient = "--write-timeout-ms=600s";
    let cluster = start(true, &[patient, "--checkpoint-log-bytes=100000", "--log-segment-bytes", "65536"]);
    let leader = cluster.leader();
    let [behind, other] = [leader % 3 + 1, (leader + 1) % 3 + 1];
    let mut subscriber = client(&cluster, behind, "SUBSCRIBE news");
    let cache = client(&cluster, behind, "HELLO 3; CLIENT TRACKING ON; GET cached");
    [leader, other].into_iter().for_each(|id| cluster.cut(behind, id));

    let mut writer = client(&cluster, leader, "PUBLISH news missed; SET cached changed");
    let missed = cluster.ask(leader).expect("it answers")["last"].as_u64();
    // A log begins at the older of two checkpoints, and each is named after its index.
    eventually("both logs begin after the message", || {
        writer.ask(&format!("SET padding {}", "x".repeat(30_000)));
        let oldest = [leader, other].map(|id| checkpoints(&cluster, id).into_iter().rev().nth(1));
        if oldest.iter().all(|index| *index > missed.map(|index| index + 10)) { Ok(()) } else { Err("not yet") }
    });
    assert_eq!(ask(&mut subscriber, "PING"), "*[pong, ]", "the partition alone has not disconnected it");

    [leader, other].into_iter().for_each(|id| cluster.heal(behind, id));
    assert_eq!([subscriber.await_end(), cache.await_end()], [0, 0]);
    assert_eq!(ask(&mut client(&cluster, behind, "PING"), "GET cached"), "changed");
    assert!(cluster.log(behind).contains("restored the state from a received checkpoint"));
    let mut subscriber = client(&cluster, behind, "SUBSCRIBE news");
    writer.ask("PUBLISH news again");
    assert_eq!(next(&mut subscriber), "*[message, news, again]");
}

/// The indexes of a node's checkpoints, in ascending order.
fn checkpoints(cluster: &Cluster, id: usize) -> Vec<u64> {
    let files = std::fs::read_dir(cluster.dir(id).join("checkpoints")).expect("the directory exists");
    let names = files.filter_map(|file| file.ok()?.file_name().into_string().ok());
    let index = |name: String| u64::from_str_radix(name.strip_suffix(".checkpoint")?.split('-').next()?, 16).ok();
    let mut indexes: Vec<u64> = names.filter_map(index).collect();
    indexes.sort_unstable();
    indexes
}

/// The reply is too large for the socket, so the job stays parked while its worker does not read.
#[test]
fn a_parked_job_returns_to_its_queue_after_a_restore() {
    const JOB_BYTES: usize = 15 << 20;
    let mut cluster = Cluster::prepare_one();
    let archive = sub_dir(&cluster, "archive").display().to_string();
    cluster.run_with(1, &["--at-least-once-pops", "--archive", &archive, "--archive-interval=100ms"]);
    cluster.leader();
    archived(&cluster, &[1], &Value::from(1));
    let mut producer = client(&cluster, 1, &format!("RPUSH jobs {} last", "x".repeat(JOB_BYTES)));
    let await_length = |client: &mut Connection, expected: &str| {
        eventually("the length", || {
            Some(ask(client, "LLEN jobs")).filter(|length| length == expected).ok_or("another")
        });
    };
    // On a busy machine, the job can return before its index is known.
    let parked = eventually("an index at which the job is parked", || {
        await_length(&mut producer, ":2");
        let mut worker = client(&cluster, 1, "PING");
        worker.send(&several("BLPOP jobs 0"));
        await_length(&mut producer, ":1");
        let index = cluster.ask(1).ok_or("no answer")?["applied"].take();
        if ask(&mut producer, "LLEN jobs") == ":1" { Ok(index) } else { Err("it has returned") }
    });
    archived(&cluster, &[1], &parked);

    // The job returns although the new node does not have the setting.
    let mut restored = Cluster::prepare_one();
    restore(&archive, &restored.dir(1), &["--to-index", &parked.to_string()], &[]);
    restored.run(1);
    restored.leader();
    let mut worker = client(&restored, 1, "PING");
    await_length(&mut worker, ":2");
    assert_eq!(worker.ask("LPOP jobs").text().map(|job| job.len()), Some(JOB_BYTES));
    assert_eq!(ask(&mut worker, "LRANGE jobs 0 -1"), "*[last]");
}
