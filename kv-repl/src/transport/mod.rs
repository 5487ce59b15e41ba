//! Transports: byte streams between nodes. A node can use any type that implements [`Transport`].

use std::future::Future;
use std::io;

use tokio::io::{AsyncRead, AsyncWrite};

// For kv-node only.
pub(crate) mod any;
pub(crate) mod closable;
#[cfg(feature = "tcp")]
pub(crate) mod dialer;
#[cfg(any(feature = "tcp", all(unix, feature = "unix")))]
mod lazy;
pub mod memory;
// For kv-node only.
pub(crate) mod mismatch;
pub(crate) mod mux;
#[cfg(feature = "tcp")]
mod names;
mod request;
pub mod shared;
#[cfg(feature = "tcp")]
pub mod tcp;
#[cfg(feature = "tls")]
pub mod tls;
#[cfg(all(unix, feature = "unix"))]
pub mod unix;

/// Opens connections to other nodes, and accepts theirs.
///
/// A connection is used in one direction: the node that opened it sends, and the other one only
/// answers the greeting. The bytes must arrive complete and in order, or the stream must fail. Lost
/// connections and delays are expected.
///
/// A node may run on a [runtime of its own](crate::ReplicaConfig::own_runtime). So open sockets of
/// tokio within these functions, not before.
///
/// The [guide](crate::guides::transport) builds one on messages, and tests it.
///
/// This transport finds nodes by name, over any other transport:
///
/// ```
/// use std::collections::BTreeMap;
/// use std::io;
///
/// use kv_repl::transport::Transport;
///
/// struct ByName<T> {
///     inner: T,
///     addresses: BTreeMap<String, String>,
/// }
///
/// impl<T: Transport> Transport for ByName<T> {
///     type Stream = T::Stream;
///
///     async fn connect(&self, name: &str) -> io::Result<T::Stream> {
///         self.inner.connect(self.addresses.get(name).ok_or(io::ErrorKind::NotFound)?).await
///     }
///     async fn accept(&self) -> io::Result<T::Stream> {
///         self.inner.accept().await
///     }
/// }
/// ```
pub trait Transport: Send + Sync + 'static {
    /// A connection.
    type Stream: AsyncRead + AsyncWrite + Send + Unpin + 'static;

    /// Opens a connection to the peer at `address`.
    ///
    /// # Errors
    ///
    /// The peer cannot be reached. The node tries again later.
    fn connect(&self, address: &str) -> impl Future<Output = io::Result<Self::Stream>> + Send;

    /// Waits for the next connection from a peer. Dropping the future must not lose a connection.
    ///
    /// # Errors
    ///
    /// The connection failed at once. The node waits for the next one after a moment.
    fn accept(&self) -> impl Future<Output = io::Result<Self::Stream>> + Send;
}
