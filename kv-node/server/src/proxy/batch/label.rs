//! What the entry of a proxied op says about its request, and every node keeps with its outcome.
//!
//! ```text
//! label := salt:u32  digest:u32  shape:u16  receivers:u32
//! ```
//!
//! Anyone can pose as a proxy, and resume with other requests than it has sent. An outcome may have
//! more than its reply shows, so it is given only for the same request of the same user. No client
//! ever sees a salt or a digest, so none can search for two requests with the same one.
//!
//! If handling the request again gives an op of another shape, the client is closed, because its
//! replies could be made from the wrong outcomes. The receivers of a `PUBLISH` are noted because
//! the next leader would count them before they have resumed.
//!
//! The commands on data of such a request pass no check again, or a write that has run could be
//! refused. Other commands of a transaction are checked, or a forged resume could call `CLIENT
//! KILL`. An op that met other permissions has not run, so its outcome is ignored.

use bytes::{Buf, BufMut, Bytes};
use kv_repl::unstable::Label as LabelBytes;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::clients::transaction::Transaction;
use crate::command::spec::Request;
use crate::node::client::Client;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Label {
    pub(super) salt: u32,
    /// See [`digest`].
    pub(super) digest: u32,
    /// See [`Choices::shape`](crate::proxy::planning::Choices::shape).
    pub(super) shape: u16,
    pub(super) receivers_count: u32,
}

impl Label {
    pub(super) fn encode(self) -> LabelBytes {
        let mut bytes = LabelBytes::default();
        let mut rest = &mut bytes[..];
        rest.put_u32_le(self.salt);
        rest.put_u32_le(self.digest);
        rest.put_u16_le(self.shape);
        rest.put_u32_le(self.receivers_count);
        bytes
    }

    pub(crate) fn decode(bytes: &LabelBytes) -> Label {
        let mut rest = &bytes[..];
        Label {
            salt: rest.get_u32_le(),
            digest: rest.get_u32_le(),
            shape: rest.get_u16_le(),
            receivers_count: rest.get_u32_le(),
        }
    }
}

/// The digest of a client's user and of its request. That of `EXEC` includes the transaction.
pub(super) fn digest(salt: u32, client: &Client, request: Request<'_>, transaction: Option<&Transaction>) -> u32 {
    let queued = transaction.iter().flat_map(|transaction| &transaction.requests).map(Vec::as_slice);
    digest_of(salt, &client.login.user, queued.chain([request.args]))
}

fn digest_of<'a>(salt: u32, user: &[u8], requests: impl Iterator<Item = &'a [Bytes]>) -> u32 {
    let mut hash = xxh3_64_with_seed(user, salt.into());
    for request in requests {
        hash = hash.wrapping_add(request.len() as u64);
        for argument in request {
            hash = xxh3_64_with_seed(argument, hash);
        }
    }
    hash as u32
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The next release reads the labels of this one.
    #[test]
    fn the_bytes_and_the_digest_stay_the_same() {
        let request = ["SET", "key", "value"].map(Bytes::from);
        let digest = digest_of(1, b"ada", [&request[..]].into_iter());
        let label = Label { salt: 1, digest, shape: 2, receivers_count: 3 };
        assert_eq!(label.encode(), *b"\x01\0\0\0\xe3\x11\x97\xca\x02\0\x03\0\0\0");
        assert_eq!(Label::decode(&label.encode()), label);
    }
}
