//! Links of the proxy whose clients are silent.

use std::time::Duration;

use kv_repl::testing::sim::Fault;
use kv_server::unstable::planted::{Mistake, PLANTED};
use tokio::time::sleep;

use crate::resp::{Socket, Value, words};
use crate::run::FEW_OUTCOMES_SEED;
use crate::scene::{Disturbance, Route, Scene};
use crate::steady::{NEAR, play, play_seed};

/// A link is dormant after this time.
const SILENCE: Duration = Duration::from_millis(5500);

/// A new client of the proxy, and the place of its link among those of the scene.
async fn connect(scene: &Scene) -> (Socket, usize) {
    let mut client = scene.connect(Route::Proxy, "client");
    client.ask("CLIENT SETNAME ada").await.expect("the connection stays");
    // The scene cuts some new links.
    sleep(Duration::from_millis(50)).await;
    let link = scene.links.lock().len() - 1;
    (client, link)
}

/// The replies to an increment after a silence, whose link is cut at once or during its commit. No
/// node has the outcomes from before that silence, as after an hour.
fn increments_after_silence(mistake: Option<Mistake>) -> [Value; 2] {
    [0, 1].map(|cut_ms| {
        play_seed(FEW_OUTCOMES_SEED, NEAR, move |scene, _| async move {
            PLANTED.set(mistake);
            let (mut client, link) = connect(&scene).await;
            sleep(SILENCE).await;
            let cable = scene.links.lock().remove(link);
            let mut other = scene.connect(Route::Proxy, "other");
            for _ in 0..5 {
                other.ask(&format!("GETSET other {}", "x".repeat(3000))).await.expect("the connection stays");
            }

            client.send_whole(&[words("INCR count")]);
            sleep(Duration::from_millis(cut_ms)).await;
            cable.cut();
            client.next().await.expect("the connection stays")
        })
    })
}

#[test]
fn the_first_write_after_a_silence_runs_once_although_no_node_has_the_older_outcomes() {
    assert_eq!(increments_after_silence(None), [1, 1].map(Value::Number));
    assert!(increments_after_silence(Some(Mistake::WriteOnDormantToken)).contains(&Value::Number(2)));
}

#[test]
fn a_dormant_link_gets_a_frame_now_and_then_and_its_silence_is_no_outage() {
    play(NEAR, |scene, _| async move {
        let (mut client, link) = connect(&scene).await;
        sleep(SILENCE).await;
        let cable = scene.links.lock().remove(link);
        let before = cable.arrivals_count();
        sleep(Duration::from_secs(29)).await;
        assert_eq!(cable.arrivals_count(), before);
        sleep(Duration::from_secs(1)).await;
        assert!(cable.arrivals_count() > before, "a dead link would never be noticed");

        // The outage begins just before the link has been silent for `--max-pause`.
        sleep(Duration::from_millis(29_400)).await;
        scene.plan(Duration::ZERO, Disturbance::AtLeader(Fault::TotalPowerLoss));
        sleep(Duration::from_secs(1)).await;
        assert_eq!(client.ask("CLIENT GETNAME").await.expect("the connection stays").texts(), ["ada"]);
    });
}
