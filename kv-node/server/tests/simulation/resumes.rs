//! Resumes that random runs do not meet: with other requests, at another feature level, and on a
//! leader that has just restarted.

use std::time::Duration;

use kv_repl::testing::sim::Fault;
use kv_server::unstable::planted::{Mistake, PLANTED};
use tokio::time::sleep;

use crate::clients::Client;
use crate::network::Cable;
use crate::requests::{Command, Key, Outcome, Request};
use crate::resp::{Closed, Socket, Value, words};
use crate::scenario::succeeds;
use crate::scene::{Disturbance, Route, Scene};
use crate::steady::{NEAR, Routes, play, play_before_upgrade};

/// Lets a new client of the proxy send these requests. They run, but their replies do not arrive.
async fn lose_replies(scene: &Scene, login: &str, requests: &[&str]) -> (Socket, Cable) {
    let mut client = scene.connect(Route::Proxy, "client");
    client.ask(login).await.expect("the connection stays");
    // The scene cuts some new links.
    sleep(Duration::from_millis(50)).await;
    let cable = scene.links.lock().pop().expect("the client has a link");

    cable.withhold_input();
    client.send_whole(&requests.iter().copied().map(words).collect::<Vec<_>>());
    sleep(Duration::from_millis(50)).await;
    (client, cable)
}

/// The first reply of a client whose resume has one word replaced. `None` if it is closed.
fn reply_to_forgery(mistake: Option<Mistake>, word: &'static str, forged: &'static str) -> Option<Vec<String>> {
    play(NEAR, move |scene, Routes { leader, .. }| async move {
        PLANTED.set(mistake);
        let mut operator = scene.connect(leader, "operator");
        for request in [
            "HSET hash field secret",
            "ACL SETUSER ada on nopass ~* +hkeys +incr",
            "ACL SETUSER bob on nopass ~count +incr",
        ] {
            operator.ask(request).await.expect("the leader answers");
        }
        let (mut client, cable) = lose_replies(&scene, "AUTH ada any", &["HKEYS hash", "INCR count"]).await;

        *scene.network.forgery.lock() = Some((word, forged));
        cable.cut();
        client.next().await.ok().map(|reply| reply.texts().into_iter().map(str::to_owned).collect())
    })
}

#[test]
fn an_outcome_is_given_only_to_its_user_and_for_its_request() {
    assert_eq!(reply_to_forgery(None, "ada", "ada"), Some(words("field")));
    for (word, forged, leaked) in [("ada", "bob", "field"), ("HKEYS", "HVALS", "secret")] {
        assert_eq!(reply_to_forgery(None, word, forged), None);
        assert_eq!(reply_to_forgery(Some(Mistake::OutcomeForOtherRequest), word, forged), Some(words(leaked)));
    }
}

/// The reply to an increment that has run as a job, and is resumed after the upgrade.
fn increment_across_upgrade(mistake: Option<Mistake>) -> Value {
    play_before_upgrade(move |scene, _| async move {
        PLANTED.set(mistake);
        let (mut client, cable) =
            lose_replies(&scene, "PING", &["EVAL return(redis.call('INCR',KEYS[1])) 1 count"]).await;
        scene.plan(Duration::ZERO, Disturbance::Upgrade);
        sleep(Duration::from_secs(1)).await;

        cable.cut();
        client.next().await.expect("the connection stays")
    })
}

#[test]
fn a_script_runs_once_although_the_level_rises_before_its_resume() {
    assert_eq!(increment_across_upgrade(None), Value::Number(1));
    assert_eq!(increment_across_upgrade(Some(Mistake::ReceiptsIgnored)), Value::Number(2));
}

/// Loses the reply to a write. Then a follower has this fault, and becomes the leader. Returns the
/// case in which the client is closed, if it is.
fn closing_after_restart(mistake: Option<Mistake>, fault: Fault) -> Option<Result<&'static str, String>> {
    play(NEAR, move |scene, Routes { follower, .. }| async move {
        PLANTED.set(mistake);
        let Route::Node(node) = follower else { unreachable!("a follower is a node") };
        let append = |token| vec![Request::plain(Command::Append(Key::Plain, token))];
        let mut client = Client::connect(&scene, "client", Route::Proxy).await;
        // The scene cuts some new links.
        sleep(Duration::from_millis(50)).await;
        client.exchange(append(1)).await.expect("the connection stays");
        let cable = scene.links.lock().pop().expect("the client has a link");
        cable.withhold_input();

        let restart = async {
            // A node that has no checkpoint behind the write would find its outcome in the log.
            sleep(Duration::from_secs(8)).await;
            scene.plan(Duration::ZERO, Disturbance::AtNode(node, fault));
            sleep(Duration::from_millis(2100)).await;
            let transfer = format!("KV.TRANSFERLEADER {}", node + 1);
            while !succeeds(&scene, scene.any_node(), &transfer, |_| true).await {
                sleep(Duration::from_millis(10)).await;
            }
        };
        match tokio::join!(client.exchange(append(2)), restart).0 {
            Ok(operation) => {
                assert_eq!(operation.outcome, Outcome::Replies(vec![Value::Number(4)]));
                None
            }
            Err(Closed) => Some(client.into_closing_case().await),
        }
    })
}

#[test]
fn a_client_is_closed_after_a_restart_of_all_nodes_but_not_of_one() {
    assert_eq!(closing_after_restart(None, Fault::Kill), None);
    assert_eq!(closing_after_restart(None, Fault::TotalPowerLoss), Some(Ok("closed_for_replies")));
    let planted = closing_after_restart(Some(Mistake::ClosedWithoutRecall), Fault::Kill);
    assert!(matches!(planted, Some(Err(_))), "{planted:?}");
}
