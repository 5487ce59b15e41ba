//! The ports at which the client of a proxy reaches the shards. The node names them instead of its
//! own addresses, so the client sees primaries that never fail or move.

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
