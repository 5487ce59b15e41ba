//! Races that few seeds meet. Each test tries every offset of its events, so that it meets its race
//! also after a change of the server.

use std::time::Duration;

use kv_repl::testing::sim::Fault;
use kv_server::unstable::planted::{Mistake, PLANTED};
use tokio::time::{sleep, timeout};

use crate::NODES_COUNT;
use crate::resp::{Socket, Value, words};
use crate::scene::{Disturbance, Route};
use crate::steady::{NEAR, Routes, SLOW_SYNC, SYNC, play, play_with_slow_disks};
use crate::system::now;

const SET_BY_SCRIPT: &str = "EVAL return(redis.call('SET',KEYS[1],'value')) 1";

fn ms(count: u64) -> Duration {
    Duration::from_millis(count)
}

async fn succeed(socket: &mut Socket, request: &str) {
    let reply = socket.ask(request).await.expect("the connection stays");
    assert!(!matches!(reply, Value::Error(_)), "{request}: {reply:?}");
}

/// For each of the next replies, `-` if it is an error and otherwise `+`.
async fn signs(socket: &mut Socket, count: usize) -> String {
    let mut signs = String::new();
    for _ in 0..count {
        let reply = socket.next().await.expect("the connection stays");
        signs.push(if matches!(reply, Value::Error(_)) { '-' } else { '+' });
    }
    signs
}

#[test]
fn a_permission_that_is_revoked_and_granted_again_refuses_only_consecutive_requests() {
    play(NEAR, |scene, Routes { leader, follower }| async move {
        let mut operator = scene.connect(leader, "operator");
        succeed(&mut operator, "ACL SETUSER ada on nopass ~* +@all").await;
        let mut client = scene.connect(follower, "client");
        succeed(&mut client, "AUTH ada any").await;
        // It is too large to travel with the script.
        let write = format!("SET key {}", "x".repeat(70_000));
        let mut seen = Vec::new();

        for (sent_ms, granted_ms) in (0..4).flat_map(|sent_ms| (0..6).map(move |granted_ms| (sent_ms, granted_ms))) {
            succeed(&mut client, "SET key first").await;
            operator.send_whole(&[words("ACL SETUSER ada resetkeys")]);
            sleep(ms(sent_ms)).await;
            client.send_whole(&[words(&write), words(&format!("{SET_BY_SCRIPT} key")), words(&write)]);
            sleep(ms(granted_ms)).await;
            operator.send_whole(&[words("ACL SETUSER ada ~*")]);

            assert_eq!(signs(&mut operator, 2).await, "++");
            seen.push(signs(&mut client, 3).await);
        }
        assert!(!seen.contains(&"-+-".to_owned()), "{seen:?}");
        assert!(seen.contains(&"-++".to_owned()), "no pipeline has met both changes: {seen:?}");
    });
}

#[test]
fn no_transaction_keeps_its_refusal_after_the_permission_is_back() {
    play(NEAR, |scene, Routes { leader, .. }| async move {
        let mut operator = scene.connect(leader, "operator");
        succeed(&mut operator, "ACL SETUSER ada on nopass ~* +@all").await;
        let mut client = scene.connect(Route::Proxy, "client");
        succeed(&mut client, "AUTH ada any").await;
        // The scene cuts some new links, and a resume would check the queued requests again.
        sleep(ms(50)).await;
        let mut seen = Vec::new();

        for stall_ms in 0..20 {
            for request in ["SET step 0", "MULTI", "GET guarded", "INCR step"] {
                succeed(&mut client, request).await;
            }
            succeed(&mut operator, "ACL SETUSER ada resetkeys ~step").await;
            scene.stall_executors(ms(stall_ms));
            client.send_whole(&[words("EXEC")]);
            sleep(ms(5)).await;
            succeed(&mut operator, "ACL SETUSER ada ~*").await;
            succeed(&mut operator, "INCR step").await;

            let Ok(Value::List(replies)) = client.next().await else { panic!("the transaction runs") };
            let is_refused = matches!(replies[0], Value::Error(_));
            let is_after_grant = replies[1] == Value::Number(2);
            seen.push((is_refused, is_after_grant));
        }
        assert!(!seen.contains(&(true, true)), "{seen:?}");
        assert!(seen.contains(&(true, false)) && seen.contains(&(false, true)), "{seen:?}");
    });
}

/// The replies to `PUBLISH` while the only subscriber is on a leader that is killed.
fn receivers_through_failovers(mistake: Option<Mistake>) -> Vec<(Value, bool)> {
    let publish = |offset_ms| {
        play(ms(1), move |scene, Routes { leader, follower }| async move {
            PLANTED.set(mistake);
            let mut subscriber = scene.connect(leader, "subscriber");
            succeed(&mut subscriber, "SUBSCRIBE news").await;
            let mut latecomers = ["second", "third"].map(|name| scene.connect(follower, name));
            let mut client = scene.connect(Route::Proxy, "client");
            succeed(&mut client, "PING").await;

            client.send_whole(&[words("PUBLISH news today")]);
            scene.plan(ms(offset_ms), Disturbance::AtLeader(Fault::Kill));
            // The next leader may still count the first subscriber. With these, its count differs.
            sleep(ms(offset_ms)).await;
            latecomers.iter_mut().for_each(|latecomer| latecomer.send_whole(&[words("SUBSCRIBE news")]));
            let reply = client.next().await.expect("the connection stays");
            (reply, subscriber.next().await.is_ok())
        })
    };
    (2..8).map(publish).collect()
}

#[test]
fn a_message_keeps_the_number_of_its_receivers() {
    let counted = |replies: &[(Value, bool)]| replies.iter().filter(|(reply, _)| *reply == Value::Number(1)).count();
    let replies = receivers_through_failovers(None);
    let planted = receivers_through_failovers(Some(Mistake::ReceiversCountedAgain));
    assert!(counted(&planted) < counted(&replies), "{planted:?} {replies:?}");
}

#[test]
fn no_job_keeps_its_refusal_from_a_dropped_round_after_the_memory_limit_was_raised() {
    play(NEAR, |scene, Routes { leader, .. }| async move {
        let [mut operator, mut other, mut client] =
            ["operator", "other", "client"].map(|name| scene.connect(leader, name));
        succeed(&mut client, "PING").await;
        let mut seen = Vec::new();

        // The round must run after its lock has expired, and before the new limit is applied.
        for stall_ms in 15..30 {
            succeed(&mut operator, "MSET removed 1 other 1").await;
            succeed(&mut operator, "CONFIG SET maxmemory 1").await;
            sleep(ms(20)).await;
            let writes = [1, 2].map(|number| format!("{SET_BY_SCRIPT} new:{stall_ms}:{number}"));
            let removal = "EVAL return(redis.call('DEL',KEYS[1])) 1 removed";

            other.send_whole(&[words("DEL other")]);
            client.send_whole(&[&writes[0], "MULTI", &writes[1], "EXEC", removal].map(words));
            sleep(ms(1)).await;
            scene.stall_executors(ms(stall_ms));
            sleep(ms(2)).await;
            succeed(&mut operator, "CONFIG SET maxmemory 0").await;

            assert_eq!(signs(&mut other, 1).await, "+");
            seen.push(signs(&mut client, 5).await);
        }
        assert!(!seen.contains(&"+++-+".to_owned()), "{seen:?}");
        assert!(seen.contains(&"-++-+".to_owned()) && seen.contains(&"+++++".to_owned()), "{seen:?}");
    });
}

#[test]
fn a_client_of_the_proxy_does_not_notice_that_only_the_leader_has_a_full_disk() {
    play(NEAR, |scene, _| async move {
        let mut filler = scene.connect(Route::Proxy, "filler");
        let mut client = scene.connect(Route::Proxy, "client");
        let mut longest_wait = Duration::ZERO;

        // The fault lasts for a random time, and shows when the log needs its next segment.
        while longest_wait < Duration::from_secs(1) {
            scene.plan(Duration::ZERO, Disturbance::AtLeader(Fault::FullDisk));
            filler.send_whole(&[words(&format!("SET large {}", "x".repeat(70_000)))]);
            sleep(ms(50)).await;

            let sent_at = now();
            succeed(&mut client, "INCR count").await;
            longest_wait = longest_wait.max(now() - sent_at);
            assert_eq!(signs(&mut filler, 1).await, "+");
        }
    });
}

/// Subscribes on the leader while only that has a message on its disk. Returns whether the client
/// then reads the write that came with the message, and whether it gets the message.
fn subscribe_before_commit(mistake: Option<Mistake>) -> (bool, bool) {
    play(NEAR, move |scene, Routes { leader, .. }| async move {
        PLANTED.set(mistake);
        let [mut publisher, mut subscriber, mut reader] =
            ["publisher", "subscriber", "reader"].map(|name| scene.connect(leader, name));
        succeed(&mut publisher, "DEL done").await;
        for node in (0..NODES_COUNT).filter(|node| Route::Node(*node) != leader) {
            scene.plan(Duration::ZERO, Disturbance::AtNode(node, Fault::HungDisk));
            sleep(ms(1)).await;
        }

        publisher.send_whole(&["MULTI", "SET done 1", "PUBLISH news done", "EXEC"].map(words));
        sleep(2 * SYNC).await;
        succeed(&mut subscriber, "SUBSCRIBE news").await;
        let has_read = reader.ask("GET done").await.expect("the connection stays") != Value::Nil;

        while reader.ask("GET done").await.expect("the connection stays").texts() != ["1"] {
            sleep(ms(100)).await;
        }
        (has_read, timeout(ms(100), subscriber.next()).await.is_ok())
    })
}

#[test]
fn a_new_subscriber_gets_the_message_of_a_write_that_it_cannot_read_yet() {
    assert_eq!(subscribe_before_commit(None), (false, true));
    assert_eq!(subscribe_before_commit(Some(Mistake::UncommittedMessageSkipped)), (false, false));
}

/// How often a resume has lost a name that arrived while the write before it waited for a commit.
fn lost_names_count(mistake: Option<Mistake>) -> usize {
    play(NEAR, move |scene, Routes { leader, .. }| async move {
        PLANTED.set(mistake);
        let mut other = scene.connect(leader, "other");
        let mut client = scene.connect(Route::Proxy, "client");
        succeed(&mut client, "PING").await;
        let mut lost_count = 0;

        for (write_ms, name_ms) in (0..3).flat_map(|write_ms| (0..3).map(move |name_ms| (write_ms, name_ms))) {
            let name = format!("name-{write_ms}-{name_ms}");
            // The scene cuts some new links.
            sleep(ms(50)).await;
            // A session gathers late requests only after one has arrived behind a write.
            for _ in 0..2 {
                client.send_whole(&[words("INCR own")]);
                sleep(ms(1)).await;
            }
            assert_eq!(signs(&mut client, 2).await, "++");
            sleep(ms(10)).await;

            other.send_whole(&[words("INCR other")]);
            sleep(ms(write_ms)).await;
            client.send_whole(&[words("INCR own")]);
            sleep(ms(name_ms)).await;
            client.send_whole(&[words(&format!("CLIENT SETNAME {name}"))]);
            assert_eq!(signs(&mut other, 1).await + &signs(&mut client, 2).await, "+++");

            scene.links.lock().last().expect("the client has a link").cut();
            let reply = client.ask("CLIENT GETNAME").await.expect("the connection stays");
            lost_count += usize::from(reply != Value::Text(name));
        }
        lost_count
    })
}

#[test]
fn a_setting_that_arrives_behind_a_waiting_write_survives_a_resume() {
    assert_eq!(lost_names_count(None), 0);
    assert!(lost_names_count(Some(Mistake::SettingJoinsBatch)) > 0, "no setting has met a waiting batch");
}

/// The replies to a write that is sent during the revocation of its permission, and then resumed.
fn replies_around_revocation(mistake: Option<Mistake>) -> Vec<Value> {
    play(NEAR, move |scene, Routes { leader, .. }| async move {
        PLANTED.set(mistake);
        let mut operator = scene.connect(leader, "operator");
        let mut replies = Vec::new();

        for offset_ms in 1..4 {
            succeed(&mut operator, "ACL SETUSER ada on nopass ~* +@all").await;
            let mut client = scene.connect(Route::Proxy, "client");
            succeed(&mut client, "AUTH ada any").await;
            // The scene cuts some new links.
            sleep(ms(50)).await;
            let cable = scene.links.lock().pop().expect("the client has a link");
            cable.withhold_input();

            operator.send_whole(&[words("ACL SETUSER ada resetkeys")]);
            sleep(ms(offset_ms)).await;
            client.send_whole(&[words("INCR count")]);
            assert_eq!(signs(&mut operator, 1).await, "+");
            sleep(ms(20)).await;
            cable.cut();
            replies.push(client.next().await.expect("the connection stays"));
        }
        replies
    })
}

#[test]
fn a_write_that_has_met_newer_rules_in_the_log_is_denied_after_a_resume() {
    let is_denied = |reply: &Value| matches!(reply, Value::Error(error) if error.starts_with("NOPERM"));
    let replies = replies_around_revocation(None);
    assert!(replies.iter().all(is_denied), "{replies:?}");
    let planted = replies_around_revocation(Some(Mistake::OtherRulesTakenForOutcome));
    assert!(!planted.iter().all(is_denied), "no write has met the revocation in the log");
}

/// The reply to an increment that is resumed before its commit, while the executor has yet to
/// notice that it was granted a lock, and that this has lapsed.
fn increment_behind_lapsed_lock(mistake: Option<Mistake>) -> Value {
    play_with_slow_disks(move |scene, Routes { leader, .. }| async move {
        PLANTED.set(mistake);
        let [mut writer, mut scripter] = ["writer", "scripter"].map(|name| scene.connect(leader, name));
        let mut client = scene.connect(Route::Proxy, "client");
        succeed(&mut client, "PING").await;
        // The scene cuts some new links.
        sleep(3 * SLOW_SYNC).await;

        // The lock is granted after the commit of this write, and lapses 20 ms later.
        writer.send_whole(&[words("INCR other")]);
        scripter.send_whole(&[words(&format!("{SET_BY_SCRIPT} key"))]);
        sleep(ms(1)).await;
        // The executor goes on between the resume and the commit of the increment.
        scene.stall_executors(2 * SLOW_SYNC + ms(20));
        sleep(SLOW_SYNC + ms(25)).await;

        client.send_whole(&[words("INCR count")]);
        sleep(ms(1)).await;
        scene.links.lock().last().expect("the client has a link").cut();
        client.next().await.expect("the connection stays")
    })
}

#[test]
fn a_write_runs_once_although_its_resume_meets_a_lock_that_has_lapsed() {
    assert_eq!(increment_behind_lapsed_lock(None), Value::Number(1));
    assert_eq!(increment_behind_lapsed_lock(Some(Mistake::CancelledUnderOlderLock)), Value::Number(2));
}
