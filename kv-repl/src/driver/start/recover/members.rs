//! Finds out whether a cluster can still go on, by the greeting with which nodes open connections.
//! The node that is recovered counts as well: it could be started instead.
//!
//! | at an address of the member | it counts as running |
//! |---|---|
//! | nothing accepts the connection | no |
//! | a node of another cluster, an empty node, or a node with another id | no |
//! | the member | yes |
//! | a program that does not greet | yes: it may be the member, busy or with other TLS files |

use std::io;

use futures::future::join_all;
use futures::{SinkExt, StreamExt};
use tokio::time::timeout;
use tokio_util::codec::Framed;

use super::{RecoverError, RecoveryPlan};
use crate::codec::{Frame, FrameCodec, Hello};
use crate::driver::peers::connection::GREETING_TIMEOUT;
use crate::transport::any::AnyTransport;
use crate::transport::mismatch::Unanswered;
use crate::types::{Configuration, Incarnation, Member, NodeId};

/// Greets in place of a node. No node has this id, so it is not taken for one.
const VISITOR: Member = Member::new(NodeId::new(0), Incarnation::new(0));

/// Refuses if the running members and this one are a majority, or if that is unknown. `more` are
/// addresses in addition to those of the plan.
pub(super) async fn check(
    plan: &RecoveryPlan,
    configuration: &Configuration,
    more: &[(NodeId, String)],
    transport: &AnyTransport,
) -> Result<(), RecoverError> {
    let mut unknown = Vec::new();
    let mut asked = Vec::new();
    for member in plan.members.iter().filter(|member| member.is_voter && member.id != plan.id) {
        let given = more.iter().filter(|(id, _)| *id == member.id).map(|(_, address)| address);
        let addresses: Vec<&String> = member.addresses.iter().chain(given).collect();
        if addresses.is_empty() {
            unknown.push(member.id);
        }
        asked.extend(addresses.into_iter().map(|address| async move {
            runs(transport, plan.cluster, member.id, address).await.then_some(member.id)
        }));
    }
    let mut running: Vec<NodeId> = join_all(asked).await.into_iter().flatten().collect();
    running.dedup();
    let is_majority_with =
        |nodes: &[NodeId]| configuration.is_majority(|member| member.id == plan.id || nodes.contains(&member.id));
    if !running.is_empty() && is_majority_with(&running) {
        return Err(RecoverError::MajorityRuns { nodes: running });
    }
    if !unknown.is_empty() && is_majority_with(&[&running[..], &unknown].concat()) {
        return Err(RecoverError::UnknownAddress { nodes: unknown });
    }
    Ok(())
}

/// Whether the member may run at this address: see the table at the top of this file.
async fn runs(transport: &AnyTransport, cluster: [u8; 32], id: NodeId, address: &str) -> bool {
    // A TLS handshake must reach its own timeout, which shows that the connection was accepted.
    let stream = match timeout(3 * GREETING_TIMEOUT, transport.connect(address)).await {
        Ok(Ok(stream)) => stream,
        // The other end accepts, but does not answer with the TLS that was expected.
        Ok(Err(error)) => return error.kind() == io::ErrorKind::InvalidData || Unanswered::is_cause_of(&error),
        Err(_) => return false,
    };
    let greeting = async {
        let mut stream = Framed::new(stream, FrameCodec::greeting());
        // The member may be of any version.
        let mut hello = Hello::new(1..=u16::MAX, VISITOR, id);
        hello.cluster = Some(cluster);
        stream.send(Frame::Hello(hello)).await.ok()?;
        stream.next().await?.ok()
    };
    match timeout(GREETING_TIMEOUT, greeting).await {
        Ok(Some(Frame::Hello(hello))) => hello.from.id == id && hello.cluster == Some(cluster),
        // A member does not refuse a greeting with its id and its cluster.
        Ok(Some(Frame::Refused(_))) => false,
        Ok(_) | Err(_) => true,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::transport::memory::MemoryNetwork;
    use crate::transport::tls::{ClusterKeys, Tls};

    const CLUSTER: [u8; 32] = [7; 32];

    fn hello(from: u64, cluster: Option<[u8; 32]>) -> Frame {
        let mut hello = Hello::new(1..=1, Member::new(NodeId::new(from), Incarnation::new(5)), VISITOR.id);
        hello.cluster = cluster;
        Frame::Hello(hello)
    }

    #[tokio::test(start_paused = true)]
    async fn a_member_that_does_not_complete_the_tls_handshake_may_run() {
        let network = MemoryNetwork::new();
        let keys = ClusterKeys::parse(ClusterKeys::generate().unwrap().as_bytes()).unwrap();
        let caller = AnyTransport::new(Tls::with_keys(network.transport("caller"), &keys).unwrap());
        let ask = || runs(&caller, CLUSTER, NodeId::new(2), "two");
        assert!(!ask().await, "nothing listens");

        let node = AnyTransport::new(network.transport("two"));
        assert!(tokio::join!(ask(), async { drop(node.accept().await) }).0, "it closes the connection");
        assert!(tokio::join!(ask(), node.accept()).0, "it is silent");
    }

    /// Every row of the table at the top of this file, for node 2. The clock moves only while all
    /// tasks wait.
    #[tokio::test(start_paused = true)]
    async fn a_member_is_known_by_its_greeting() {
        let network = MemoryNetwork::new();
        let caller = AnyTransport::new(network.transport("caller"));
        assert!(!runs(&caller, CLUSTER, NodeId::new(2), "two").await, "nothing listens");
        let node = AnyTransport::new(network.transport("two"));
        let (asked, silent) = (runs(&caller, CLUSTER, NodeId::new(2), "two"), async {
            let _open = node.accept().await.expect("a connection");
            std::future::pending::<()>().await;
        });
        tokio::select! {
            runs = asked => assert!(runs, "it accepts the connection, and says nothing"),
            () = silent => {}
        }
        for (answer, expected) in [
            (Some(hello(2, Some(CLUSTER))), true),
            (Some(hello(2, Some([8; 32]))), false),
            (Some(hello(2, None)), false),
            (Some(hello(3, Some(CLUSTER))), false),
            (Some(Frame::Refused("another cluster".to_owned())), false),
            (None, true),
        ] {
            let shown = format!("{answer:?}");
            let answering = async {
                let mut stream = Framed::new(node.accept().await.expect("a connection"), FrameCodec::greeting());
                assert!(matches!(stream.next().await, Some(Ok(Frame::Hello(hello))) if hello.cluster == Some(CLUSTER)));
                if let Some(answer) = answer {
                    stream.send(answer).await.expect("it listens");
                }
            };
            let (runs, ()) = tokio::join!(runs(&caller, CLUSTER, NodeId::new(2), "two"), answering);
            assert_eq!(runs, expected, "{shown}");
        }
    }
}
