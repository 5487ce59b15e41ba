//! The ports at which the client of a proxy reaches the shards. The node names them instead of its
//! own addresses, so the client sees primaries that never fail or move.
//!
//! The proxy listens on one port for each shard number, and the application's cluster client does
//! the routing. A link belongs to the Raft cluster that has made its token.
//!
//! | rule | without it |
//! |---|---|
//! | A request that an earlier leader has handled passes no check of its slot. Outcomes and receipts stay on their shard. | A write whose slot has left would get `MOVED`, and the client would run it again on the other shard. |
//! | A write waits until the proxy has each error before it. | The next leader could not tell which earlier requests had passed that check. |
//! | `MOVED` and a slot's `TRYAGAIN` are replies. A link cannot be resumed while `TRYAGAIN` still refuses the rest of a pipeline. | One frozen slot would stall all others. Or the next leader would run writes that the client sends again. |
//! | A shard that the proxy has not heard of ends the link, and the request is sent again with the newest ports. | A client would get a map with a gap, or a port of another program. |
//! | A taken port is replaced by a free one, and that of a removed shard closes. No shard answers at the port of another. | Clients refuse a map with a gap. A client that asks all primaries would count one shard twice. |
//! | All ports list the shards by number, with those that have no quorum last. | Valkey GLIDE waits for a majority of equal replies. Other clients ask the first primary, and would wait for it. |
//! | A shard channel and a watched key keep the epoch of their slot among the items. | The slot could leave and return unnoticed while the client has no link. |
//! | Other subscribers have a position in the log of each other shard, and are closed unless the next leader has all messages since. | The messages of other shards have no place in this log, so some would be lost or repeated. |
//! | Changes for all shards are not resumed. | No receipt says which shards have a change. |
//! | A move outwaits the parked pop of a dead proxy. | It would be rolled back before the element returns. |
//!
//! | instead | why not |
//! |---|---|
//! | routing in the proxy | it would parse commands, and merge the replies and the state of several links for one client |
//! | outcomes that move with their slots | an outcome belongs to a client, which asks the shard to which it has sent the request |
//! | the ports in the hello | a link outlives the addition of a shard |
//! | another shard plays an empty node at the port of a removed one | each command without a key would need a second meaning |

use kv_node_proxy::frame::Ports;
use kv_node_resp::Code;
use parking_lot::Mutex;

use crate::command::spec::CommandError;

/// The last ports that the proxy has sent on one link.
#[derive(Debug, Default)]
pub(crate) struct ProxyPorts(Mutex<Option<Ports>>);

/// Why a shard cannot be named.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NoPort {
    /// The proxy has not opened a port for this shard yet, or has heard of its removal.
    Unknown(u64),
    /// A proxy of 0.1.6 cannot listen on the port of this shard. Another program may.
    Unbound(u64),
}

impl ProxyPorts {
    pub(crate) fn replace(&self, ports: Ports) {
        *self.0.lock() = Some(ports);
    }

    /// The host and the port of a shard.
    pub(crate) fn address_of(&self, shard: u64) -> Result<(String, u16), NoPort> {
        let ports = self.0.lock();
        match ports.as_ref().and_then(|ports| Some((ports.host, *ports.by_shard.get(&shard)?))) {
            None => Err(NoPort::Unknown(shard)),
            Some((_, 0)) => Err(NoPort::Unbound(shard)),
            Some((host, port)) => Ok((host.to_string(), port)),
        }
    }
}

impl From<NoPort> for CommandError {
    fn from(missing: NoPort) -> CommandError {
        match missing {
            // This ends the link, and the proxy sends the request again with its newest ports.
            NoPort::Unknown(shard) => {
                Code::TryAgain.because(format!("kv-node proxy does not know shard {shard} yet")).into()
            }
            NoPort::Unbound(shard) => CommandError::other(format!(
                "ERR kv-node proxy cannot listen on the port of shard {shard}: see its log; nothing was written"
            )),
        }
    }
}
