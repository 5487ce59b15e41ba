//! `CLIENT KILL` for the clients of other nodes. Those nodes get the filters, and apply them to
//! their own connections.
//!
//! ```text
//! call   := 28  (length:u32  argument)...
//! answer := killed:u64
//! ```

use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use futures::future::join_all;
use kv_repl::NodeId;
use tokio::time::timeout;

use super::connections::Connections;
use super::filter::Filter;
use crate::auth::users::Users;
use crate::backend::Backend;
use crate::calls;

/// The last three digits of a client id are those of its node.
pub(crate) const NODE_IDS: u64 = 1000;
const CALL_TIME_MAX: Duration = Duration::from_secs(2);

/// The other members that may have a client which the filter names by its id or address.
pub(crate) fn other_nodes(backend: &dyn Backend, filter: &Filter<'_>) -> Vec<NodeId> {
    let may_have = |node: &NodeId| match &filter.ids[..] {
        [] => filter.names_address,
        ids => ids.iter().any(|id| id % NODE_IDS == node.get() % NODE_IDS),
    };
    let status = backend.status();
    let is_member = |node: &NodeId| status.configuration.members().any(|member| member.id == *node);
    status.peers.iter().map(|peer| peer.id).filter(is_member).filter(may_have).collect()
}

/// Sends the arguments of `CLIENT KILL` to these nodes, and returns their answers.
pub(crate) async fn kill_on_nodes(
    backend: &dyn Backend,
    nodes: &[NodeId],
    options: &[Bytes],
) -> Vec<Result<u64, String>> {
    let call = encode_call(options);
    let asking: Vec<_> = nodes.iter().map(|id| ask(backend, *id, call.clone())).collect();
    join_all(asking).await
}

/// Ends the clients of this node that another node's call names.
pub(crate) fn answer_call(connections: &Connections, users: &Users, call: Bytes) -> Bytes {
    let Some(options) = decode_call(call) else { return Bytes::new() };
    // The caller has parsed the filters, so only a user can be unknown, who then has no client.
    let filter = Filter::of_kill(&options, users).ok();

    let all = connections.all();
    let named = all.iter().filter(|one| filter.as_ref().is_some_and(|filter| filter.matches(one)));
    let killed_count = named.filter(|one| connections.kill(one.id)).count() as u64;
    Bytes::copy_from_slice(&killed_count.to_le_bytes())
}

/// Returns how many clients another node has killed, or why that is unknown.
async fn ask(backend: &dyn Backend, id: NodeId, call: Bytes) -> Result<u64, String> {
    match timeout(CALL_TIME_MAX, backend.call_node(id, call)).await {
        Ok(Ok(mut answer)) => answer.try_get_u64_le().map_err(|_| {
            format!("node {id} may have the client, but runs an earlier release: send CLIENT KILL to that node")
        }),
        _ => Err(format!("node {id} may have the client, but does not answer")),
    }
}

fn encode_call(options: &[Bytes]) -> Bytes {
    let mut call = BytesMut::from(&[calls::CLIENT_KILL][..]);
    for option in options {
        call.put_u32_le(option.len() as u32);
        call.put_slice(option);
    }
    call.freeze()
}

/// Reads the bytes behind the kind of the call. Without options, a filter would match all clients.
fn decode_call(mut call: Bytes) -> Option<Vec<Bytes>> {
    let mut options = Vec::new();
    while options.is_empty() || !call.is_empty() {
        let length = call.try_get_u32_le().ok()? as usize;
        if length > call.len() {
            return None;
        }
        options.push(call.split_to(length));
    }
    Some(options)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_call_has_whole_options_and_at_least_one() {
        let options = vec![Bytes::from("ID"), Bytes::from("7")];
        let call = encode_call(&options);
        assert_eq!(call, b"\x1c\x02\0\0\0ID\x01\0\0\x007"[..]);
        assert_eq!(decode_call(call.slice(1..)), Some(options));
        for end in [1, 3, 6, call.len() - 1] {
            assert_eq!(decode_call(call.slice(1..end)), None, "cut to {end} bytes");
        }
    }
}
