//! The first bytes of a connection to a port that groups share.
//!
//! ```text
//! dialing node:    "kvgroup", version (1 byte), number of the group (u64, little-endian)
//! accepting node:  0: connected, 1: there is no such group here, 2: another version (1 byte)
//! ```
//!
//! With version 1, everything after that belongs to the group. With version 2 the number is zero,
//! and the connection carries the streams of all groups: see `mux`.
//!
//! A port without TLS answers a TLS handshake with "kvgroup", so that the dialing node can tell it
//! from a node that is stopping.

use std::io;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::timeout;

use super::mismatch::{Mismatch, TLS_ALERT, begins_tls};

const MAGIC: &[u8; 7] = b"kvgroup";
const ONE_GROUP: u8 = 1;
const ALL_GROUPS: u8 = 2;
const REQUEST_BYTES: usize = MAGIC.len() + 1 + 8;

const CONNECTED: u8 = 0;
const NO_GROUP: u8 = 1;
const OTHER_VERSION: u8 = 2;

/// How long the first bytes of a connection may take.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// Accepted connections that have not named their group, at most. Further ones are dropped.
pub(super) const UNNAMED_MAX: usize = 256;
/// Connections that wait until their group accepts them, at most.
pub(super) const BACKLOG: usize = 64;

/// Asks the node at `address` to give this connection to a group.
pub(super) async fn ask_for_group<S>(stream: &mut S, address: &str, group: u64) -> io::Result<()>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    match ask(stream, address, ONE_GROUP, group).await? {
        CONNECTED => Ok(()),
        NO_GROUP => Err(no_group(address, group)),
        _ => Err(not_shared(address)),
    }
}

/// Asks the node at `address` to use this connection for all groups. Returns false if it takes only
/// a connection for each group.
pub(super) async fn ask_for_all<S>(stream: &mut S, address: &str) -> io::Result<bool>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    match ask(stream, address, ALL_GROUPS, 0).await? {
        CONNECTED => Ok(true),
        OTHER_VERSION => Ok(false),
        _ => Err(not_shared(address)),
    }
}

async fn ask<S>(stream: &mut S, address: &str, version: u8, group: u64) -> io::Result<u8>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    let asking = async {
        stream.write_all(&[&MAGIC[..], &[version], &group.to_le_bytes()].concat()).await?;
        stream.flush().await?;
        stream.read_u8().await
    };
    match timeout(REQUEST_TIMEOUT, asking).await? {
        Ok(TLS_ALERT) => Err(Mismatch::DialerIsPlain.into()),
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Err(not_shared(address)),
        answer => answer,
    }
}

pub(super) fn no_group(address: &str, group: u64) -> io::Error {
    io::Error::new(io::ErrorKind::ConnectionRefused, format!("{address} does not have group {group}"))
}

fn not_shared(address: &str) -> io::Error {
    io::Error::other(format!("{address} is not a port shared by groups, or runs another release"))
}

/// Reads a request and answers it. Returns the group that the connection is for, or `None` if it is
/// for all groups, which is accepted only if `takes_all`.
pub(super) async fn answer<S>(stream: &mut S, takes_all: bool, has: impl FnOnce(u64) -> bool) -> io::Result<Option<u64>>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    timeout(REQUEST_TIMEOUT, async {
        let request = read(stream).await?;
        answer_to(&request, stream, takes_all, has).await
    })
    .await?
}

/// Reads as many bytes as a request has.
pub(super) async fn read(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<[u8; REQUEST_BYTES]> {
    let mut request = [0; REQUEST_BYTES];
    stream.read_exact(&mut request).await?;
    Ok(request)
}

pub(super) fn names_group(request: &[u8]) -> bool {
    request.starts_with(MAGIC)
}

/// The same as [`answer`] for a request that was read already.
pub(super) async fn answer_to(
    request: &[u8; REQUEST_BYTES],
    stream: &mut (impl AsyncWrite + Unpin),
    takes_all: bool,
    has: impl FnOnce(u64) -> bool,
) -> io::Result<Option<u64>> {
    if begins_tls(request) {
        stream.write_all(MAGIC).await?;
        stream.flush().await?;
        return Err(Mismatch::AcceptorIsPlain.into());
    }

    let Some([version, group @ ..]) = request.strip_prefix(MAGIC) else {
        return Err(io::Error::other("it does not name a group"));
    };
    let group = u64::from_le_bytes(group.try_into().expect("eight bytes"));
    let (answer, result) = match *version {
        ONE_GROUP if has(group) => (CONNECTED, Ok(Some(group))),
        ONE_GROUP => (NO_GROUP, Err(format!("group {group} is not on this node"))),
        ALL_GROUPS if takes_all => (CONNECTED, Ok(None)),
        _ => (OTHER_VERSION, Err(format!("its request has version {version}"))),
    };
    stream.write_u8(answer).await?;
    stream.flush().await?;
    result.map_err(io::Error::other)
}
