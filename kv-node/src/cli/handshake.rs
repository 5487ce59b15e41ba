//! A TLS handshake whose client and server are both in this process, to try out certificates.

use std::io;
use std::sync::Arc;

use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection, Connection, ServerConfig, ServerConnection};

/// Most messages of a handshake. It has a few.
const ROUNDS_MAX: usize = 16;

/// The client connects to `host`. The error is that of the side that refuses the other.
pub(super) fn handshake(server: ServerConfig, client: ClientConfig, host: &str) -> io::Result<()> {
    let host = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
    let mut client = Connection::from(ClientConnection::new(Arc::new(client), host).map_err(io::Error::other)?);
    let mut server = Connection::from(ServerConnection::new(Arc::new(server)).map_err(io::Error::other)?);
    for _ in 0..ROUNDS_MAX {
        pass(&mut client, &mut server)?;
        pass(&mut server, &mut client)?;
        if !client.is_handshaking() && !server.is_handshaking() {
            return Ok(());
        }
    }
    Err(io::Error::other("the TLS handshake did not complete"))
}

/// Gives one side what the other one has to say.
fn pass(from: &mut Connection, to: &mut Connection) -> io::Result<()> {
    let mut bytes = Vec::new();
    while from.wants_write() {
        from.write_tls(&mut bytes)?;
    }
    let mut rest = &bytes[..];
    while !rest.is_empty() {
        to.read_tls(&mut rest)?;
        to.process_new_packets().map_err(io::Error::other)?;
    }
    Ok(())
}
