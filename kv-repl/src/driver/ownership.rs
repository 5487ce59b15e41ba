//! What an entry of the kind [`OWNED`](crate::types::kind::OWNED) has before its command.
//!
//! ```text
//! payload   := session:u64  sequence:u64  ownership  command
//! ownership := term:u64  owner:u64  first:u64  position:u16  label:14 x u8
//! ```
//!
//! Numbers are little-endian.

use bytes::{Buf, BufMut};

use crate::types::Term;

/// What a program wants back with the outcome of a command.
pub type Label = [u8; 14];

/// Says for which request of a client outside the cluster a command is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ownership {
    /// In an entry of another term, the command is not executed.
    pub term: Term,
    /// The client.
    pub owner: u64,
    /// The owner has the results of all its requests before this number.
    pub first: u64,
    /// How many requests are between `first` and that of the command.
    pub position: u16,
    /// It is kept with the outcome.
    pub label: Label,
}

impl Ownership {
    pub(crate) const BYTES: usize = 3 * size_of::<u64>() + size_of::<u16>() + size_of::<Label>();

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        out.put_u64_le(self.term.get());
        out.put_u64_le(self.owner);
        out.put_u64_le(self.first);
        out.put_u16_le(self.position);
        out.put_slice(&self.label);
    }

    /// Reads the start of these bytes. `None` if they are too short.
    pub(crate) fn decode(bytes: &[u8]) -> Option<Ownership> {
        let mut rest = bytes.get(..Ownership::BYTES)?;
        Some(Ownership {
            term: Term::new(rest.get_u64_le()),
            owner: rest.get_u64_le(),
            first: rest.get_u64_le(),
            position: rest.get_u16_le(),
            label: rest.try_into().ok()?,
        })
    }
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;

    use super::*;
    use crate::driver::state::replicated::{Effect, SessionCommand, command_in, session_payload};
    use crate::driver::test_util::{entry, state_at};
    use crate::planted::{Mistake, assert_found};
    use crate::types::{Entry, EntryId, Index, NodeId, kind};

    #[test]
    fn a_command_in_another_term_does_nothing_and_blocks_no_later_one() {
        assert_found(Mistake::OwnedInLaterTerm, "Skipped", || {
            let mut state = state_at(1);
            state.apply(&entry(2, kind::SESSION, &session_payload(NodeId::new(1), 5)));
            let mut apply_in_term_7 = |sequence, term| {
                let mut owned = Vec::new();
                Ownership { term, owner: 1, first: 0, position: 0, label: Label::default() }.encode(&mut owned);
                owned.extend(b"count");
                let payload = SessionCommand::new(kind::OWNED, 2, sequence, owned.into()).payload().concat();
                let id = EntryId::new(Term::new(7), Index::new(2 + sequence));
                let entry = Entry::encode(&mut BytesMut::new(), id, 0, kind::OWNED, &payload);
                assert_eq!(command_in(&entry), Some(&b"count"[..]));
                state.apply(&entry)
            };

            assert_eq!(apply_in_term_7(1, Term::new(6)), Effect::Skipped { session: 2, sequence: 1 });
            assert_eq!(apply_in_term_7(2, Term::new(7)), Effect::Outcome { session: 2, sequence: 2, outcome: 1 });
        });
    }

    #[test]
    fn the_bytes_stay_the_same() {
        let ownership = Ownership { term: Term::new(1), owner: 2, first: 3, position: 4, label: *b"fourteen bytes" };
        let mut bytes = Vec::new();
        ownership.encode(&mut bytes);
        assert_eq!(bytes, b"\x01\0\0\0\0\0\0\0\x02\0\0\0\0\0\0\0\x03\0\0\0\0\0\0\0\x04\0fourteen bytes");
        assert_eq!(Ownership::decode(&bytes), Some(ownership));
        assert_eq!(Ownership::decode(&bytes[1..]), None);
    }
}
