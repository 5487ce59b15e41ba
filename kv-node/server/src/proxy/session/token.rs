//! Where a client of a proxy stands. The proxy keeps the last token, and does not understand it.
//!
//! ```text
//! token := version:u8 (1)  cluster:16 x u8  term:u64  first:u64  answered:u64  floor:u64
//!          position:u64  database:u64  flags:u8  waited in ms:u64  (ms:u64  sequence:u64)...
//! flags := 1: logged in  +  2: the transaction is refused  +  4: a request waits  +  8: dormant
//! ```
//!
//! A token is input like any other: anyone who can connect can make one up.

use bytes::BufMut;
use kv_node_proxy::frame::{Fields, Malformed};
use kv_store::values::stream::StreamId;
use kv_store::{Index, Space, Term};

const VERSION: u8 = 1;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Token {
    /// The start of the cluster's id. A restored cluster has another one.
    pub(super) cluster: [u8; 16],
    /// The term for which the client was attached.
    pub(super) term: Term,
    /// The number of the request at the offset of the frame. The state is that before this request.
    pub(super) first: u64,
    /// The requests before this number have been answered.
    pub(crate) answered: u64,
    /// No later request has been executed in an entry up to this one.
    pub(crate) floor: Index,
    /// The client has got the messages up to this entry, and no later ones.
    pub(super) position: Index,
    /// The database after the answered requests. Only the reply to a transaction has shown whether
    /// its `SELECT` has counted.
    pub(crate) database: Space,
    /// Whether the client could send commands. Otherwise it has written nothing since.
    pub(super) is_logged_in: bool,
    /// Whether the client has been told that its open transaction will be discarded.
    pub(crate) is_refused: bool,
    /// Whether no write runs until the proxy has acknowledged a later token. Then the floor does
    /// not matter.
    pub(super) is_dormant: bool,
    /// How long the next request has waited, if it waits.
    pub(super) waited_ms: Option<u64>,
    /// The ids after which that request reads, if it is `XREAD`.
    pub(super) stream_ids: Vec<StreamId>,
}

impl Token {
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        out.put_u8(VERSION);
        out.put_slice(&self.cluster);
        for number in [self.term.get(), self.first, self.answered, self.floor.get(), self.position.get()] {
            out.put_u64_le(number);
        }
        out.put_u64_le(self.database.get().into());
        let flags = [self.is_logged_in, self.is_refused, self.waited_ms.is_some(), self.is_dormant];
        out.put_u8((0..).zip(flags).map(|(bit, flag)| u8::from(flag) << bit).sum());
        out.put_u64_le(self.waited_ms.unwrap_or(0));
        for id in &self.stream_ids {
            out.put_u64_le(id.ms);
            out.put_u64_le(id.sequence);
        }
    }

    pub(super) fn decode(bytes: &[u8]) -> Result<Token, Malformed> {
        let (cluster, rest) = bytes.strip_prefix(&[VERSION]).and_then(<[u8]>::split_first_chunk).ok_or(Malformed)?;
        let mut fields = Fields(rest);
        let term = Term::new(fields.number()?);
        let first = count(&mut fields)?;
        let answered = count(&mut fields)?;
        let floor = Index::new(count(&mut fields)?);
        let position = Index::new(count(&mut fields)?);
        let database = Space::new(u32::try_from(fields.number()?).map_err(|_| Malformed)?);
        let flags = fields.byte()?;
        let waited_ms = count(&mut fields)?;
        if answered < first {
            return Err(Malformed);
        }

        Ok(Token {
            cluster: *cluster,
            term,
            first,
            answered,
            floor,
            position,
            database,
            is_logged_in: flags & 1 != 0,
            is_refused: flags & 2 != 0,
            is_dormant: flags & 8 != 0,
            waited_ms: (flags & 4 != 0).then_some(waited_ms),
            stream_ids: fields.all(|fields| Ok(StreamId { ms: fields.number()?, sequence: fields.number()? }))?,
        })
    }
}

/// Reads a number that is small enough to add to.
pub(super) fn count(fields: &mut Fields<'_>) -> Result<u64, Malformed> {
    fields.number().and_then(check_count)
}

pub(super) fn check_count(count: u64) -> Result<u64, Malformed> {
    if count < 1 << 62 { Ok(count) } else { Err(Malformed) }
}

/// For the fuzzer: reads these bytes as a token, and as an item whose key is the first byte.
/// Returns whether they are a token.
///
/// # Panics
///
/// If a token changes when it is encoded and read again.
#[cfg(feature = "testing")]
pub fn read_token_and_item(bytes: &[u8]) -> bool {
    if let Some((key, value)) = bytes.split_at_checked(1) {
        let _ = super::state::Stored::default().add(key, value);
    }
    let Ok(token) = Token::decode(bytes) else { return false };

    let mut encoded = Vec::new();
    token.encode(&mut encoded);
    assert_eq!(Token::decode(&encoded), Ok(token));
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A token of one release is read by the next.
    #[test]
    fn the_bytes_stay_the_same() {
        let token = Token {
            cluster: [b'c'; 16],
            term: Term::new(1),
            first: 2,
            answered: 3,
            floor: Index::new(4),
            position: Index::new(5),
            database: Space::new(9),
            is_logged_in: true,
            is_refused: false,
            is_dormant: true,
            waited_ms: Some(6),
            stream_ids: vec![StreamId { ms: 7, sequence: 8 }],
        };
        let numbers = |numbers: &[u64]| numbers.iter().flat_map(|number| number.to_le_bytes()).collect::<Vec<u8>>();
        let expected = [&[1][..], &[b'c'; 16], &numbers(&[1, 2, 3, 4, 5, 9]), &[13], &numbers(&[6, 7, 8])].concat();

        let mut bytes = Vec::new();
        token.encode(&mut bytes);
        assert_eq!((&bytes, Token::decode(&bytes)), (&expected, Ok(token)));
        let whole: Vec<usize> = (0..=bytes.len()).filter(|end| read_token_and_item(&bytes[..*end])).collect();
        assert_eq!(whole, [bytes.len() - 16, bytes.len()]);
    }
}
