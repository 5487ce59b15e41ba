//! Permissions that change while a client moves, or that its leader cannot be sure of.

use super::state::{leader, until_attached};
use super::world::{Connection, Fault, Moment, World};

const REFUSED_NOW: &str = "a request before an executed write is refused now";

/// Loses the replies to these requests, and revokes a permission before their client resumes.
/// Returns what the client gets.
async fn resume_without_permission(world: &World, requests: &str, revocation: &'static str) -> String {
    world.direct().ask("ACL SETUSER ada on nopass ~* +@all").await;
    let mut client = world.proxied();
    client.ask("AUTH ada any").await;

    *world.cluster.meanwhile.lock() = revocation;
    world.cluster.faults.lock().insert(0, (Moment::NextReply, Fault::NewTerm));
    client.send(requests).await;
    client.read_to(":1").await
}

#[tokio::test]
async fn a_client_never_gets_an_error_for_a_transaction_that_has_run() {
    let world = World::start().await;
    let replies = resume_without_permission(&world, "MULTI; INCR n; EXEC", "ACL SETUSER ada -incr").await;
    assert_eq!(replies.trim_start_matches("+OK "), "(closed)");
    assert_eq!(world.direct().ask("GET n").await, "$1 1");
    assert_eq!(*world.cluster.close_reasons.lock(), [REFUSED_NOW]);
    world.stop().await;
}

#[tokio::test]
async fn a_write_that_has_run_gets_its_reply_although_its_permission_is_gone() {
    let world = World::start().await;
    assert_eq!(resume_without_permission(&world, "GET n; INCR n", "ACL SETUSER ada -@all").await, "$-1 :1 ");

    world.direct().ask("ACL SETUSER ada +@all").await;
    let mut client = world.proxied();
    client.send("AUTH ada any; MULTI; INCR n").await;
    client.read_to("+QUEUED").await;
    *world.cluster.meanwhile.lock() = "ACL SETUSER ada -incr";
    *world.cluster.faults.lock() = vec![(Moment::NextReply, Fault::NewTerm)];
    client.send("EXEC").await;
    assert_eq!(client.read_to(":2").await, "*1 :2 ");
    world.stop().await;
}

#[tokio::test]
async fn a_request_before_an_executed_write_is_not_denied_by_newer_rules() {
    let world = World::start().await;
    assert_eq!(resume_without_permission(&world, "ECHO a; INCR n", "ACL SETUSER ada -@all").await, "(closed)");
    assert_eq!(world.direct().ask("GET n").await, "$1 1");
    world.stop().await;
}

#[tokio::test]
async fn the_proxy_learns_why_a_client_is_closed_although_the_first_such_frame_is_lost() {
    let world = World::start().await;
    *world.cluster.faults.lock() = vec![(Moment::NextClose, Fault::LostUnnoticed)];
    assert_eq!(resume_without_permission(&world, "ECHO a; INCR n", "ACL SETUSER ada -@all").await, "(closed)");
    assert!(world.cluster.faults.lock().is_empty(), "a frame was lost");
    assert_eq!(*world.cluster.close_reasons.lock(), [REFUSED_NOW]);
    world.stop().await;
}

/// The majority may have made that user meanwhile.
#[tokio::test]
async fn a_leader_that_is_cut_off_moves_a_client_instead_of_refusing_its_login() {
    let world = World::start().await;
    let node = leader(&world).expect("it is ready");
    let mut link = Connection::link(node, 1, false).await;
    until_attached(&world, |_| true).await;

    world.cluster.isolate(node);
    link.send_input(1, "AUTH ada secret\r\n").await;
    let output = link.read_to("disabled.").await;
    assert!(output.ends_with("(closed)"), "{output}");
    world.stop().await;
}
