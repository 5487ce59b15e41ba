//! The tasks that accept the clients of a node, one for each listener.

use std::convert::Infallible;
use std::sync::Arc;

use kv_node_archive::Archiving;
use kv_server::Node;
use kv_server::unstable::clients::connections::Port;
use kv_server::unstable::run_port;
use tokio::net::{TcpListener, UnixListener};
use tokio::task::JoinSet;
use tokio_util::either::Either;
use tokio_util::sync::CancellationToken;
use tracing::error;

/// The tasks that accept clients, one for each address.
pub(super) struct Server(JoinSet<()>);

impl Server {
    pub(super) fn start(
        ports: [(Vec<TcpListener>, Port); 3],
        socket: Option<UnixListener>,
        node: &Arc<Node>,
        stop: &CancellationToken,
    ) -> Server {
        let all = ports
            .into_iter()
            .flat_map(|(listeners, port)| listeners.into_iter().map(move |listener| (Either::Left(listener), port)));
        let all = all.chain(socket.map(|listener| (Either::Right(listener), Port::Clients)));
        Server(all.map(|(listener, port)| run_port(listener, port, node.clone(), stop.clone())).collect())
    }

    /// Waits until one of them ends, which only a defect causes.
    pub(super) async fn failure(&mut self) -> String {
        match self.0.join_next().await {
            Some(Err(panic)) => format!("the client listener panicked: {panic}"),
            _ => "the client listener exited".to_owned(),
        }
    }

    pub(super) async fn end(&mut self) {
        while let Some(ended) = self.0.join_next().await {
            if let Err(panic) = ended {
                error!(%panic, "the client listener panicked during shutdown");
            }
        }
    }
}

/// Reports the panics of the archive's tasks, if the node has any.
pub(super) async fn watch_archive(archiving: Option<&mut Archiving>) -> Infallible {
    if let Some(archiving) = archiving {
        archiving.report_panics().await;
    }
    std::future::pending().await
}
