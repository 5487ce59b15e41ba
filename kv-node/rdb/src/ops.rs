//! Turns the parts of a value into ops that build it under a key that is absent.

use kv_node_resp::BULK_BYTES_MAX;
use kv_store::journal::{Edit, ExpirySource};
use kv_store::unstable::LEVEL_FLOOR;
use kv_store::unstable::description::Piece;
use kv_store::{Expiry, Op, OpError, Space};
use thiserror::Error;

use crate::held::Hold;
use crate::read::Part;
use crate::types;
pub use crate::types::data_bytes;
pub use crate::types::stream::{
    PENDING_BYTES_MAX, can_be_repeated, is_for_idempotency, pending_bytes, pending_bytes_of,
};

/// Why this server cannot store a value.
#[derive(Debug, Error)]
pub enum Unfit {
    #[error(transparent)]
    Limit(#[from] OpError),
    #[error("{0} is not supported")]
    Unsupported(String),
}

/// Builds one key.
pub struct Builder {
    space: Space,
    key: Vec<u8>,
    /// The key's expiry time, until an op has it.
    deadline: Expiry,
    hold: Hold,
    is_postponed: bool,
    ops: Vec<Vec<u8>>,
}

impl Builder {
    pub fn new(space: Space, key: &[u8], deadline: Expiry) -> Builder {
        Builder { space, key: key.to_vec(), deadline, hold: Hold::None, is_postponed: false, ops: Vec::new() }
    }

    /// A builder with all expiry times [held](crate::held).
    pub fn holding(space: Space, key: &[u8], deadline_ms: Option<u64>, hold: Hold) -> Builder {
        let deadline = deadline_ms.map_or(Expiry::None, |ms| Expiry::At(hold.stored(ms)));
        let is_postponed = deadline_ms.is_some_and(|ms| hold.postpones(ms));
        Builder { hold, is_postponed, ..Builder::new(space, key, deadline) }
    }

    /// Whether the hold [postpones](Hold::postpones) an expiry time of the key or of its parts.
    pub fn is_postponed(&self) -> bool {
        self.is_postponed
    }

    pub fn place(&self) -> (Space, &[u8]) {
        (self.space, &self.key)
    }

    /// Takes the encoded ops so far. Each fits into an argument of a request.
    pub fn take_ops(&mut self) -> std::vec::Drain<'_, Vec<u8>> {
        self.ops.drain(..)
    }

    /// Adds the op that removes the key, in place of those that were not taken.
    pub fn remove(&mut self) -> Result<(), Unfit> {
        self.ops.clear();
        self.add_ops(&Piece::Edit(Edit::Removed))
    }

    pub fn add(&mut self, part: Part<'_>) -> Result<(), Unfit> {
        let mut piece = match part {
            Part::Piece(piece) => piece,
            Part::Rounded(_) => return Ok(()),
            Part::Unsupported(what) => return Err(Unfit::Unsupported(what.to_owned())),
        };
        if !types::admit(&piece)? {
            return Ok(());
        }
        if let Piece::Edit(Edit::FieldExpiry(_, Some(at_ms), _)) = &mut piece {
            self.is_postponed |= self.hold.postpones(*at_ms);
            *at_ms = self.hold.stored(*at_ms);
        }
        if let (Piece::String { deadline_ms, .. }, Expiry::At(at_ms)) = (&mut piece, self.deadline) {
            *deadline_ms = Some(at_ms);
            self.deadline = Expiry::None;
        }
        self.add_ops(&piece)
    }

    /// Adds the last op. The expiry time is last, because one that has passed removes the key.
    pub fn finish(&mut self) -> Result<(), Unfit> {
        let edit = match self.deadline {
            Expiry::At(at_ms) => Edit::Expiry(Some(at_ms), ExpirySource::Fixed),
            Expiry::In(after_ms) => Edit::Expiry(Some(after_ms), ExpirySource::Relative),
            _ => return Ok(()),
        };
        self.add_ops(&Piece::Edit(edit))
    }

    fn add_ops(&mut self, piece: &Piece) -> Result<(), Unfit> {
        // At the time zero, a relative expiry time is its TTL.
        piece.for_each_op(&self.key, LEVEL_FLOOR, 0, &mut |op: Op<'_>| {
            let encoded = op.in_space(self.space).encode()?;
            if encoded.len() > BULK_BYTES_MAX {
                return Err(Unfit::Unsupported(format!("an element of {} bytes with its key", encoded.len())));
            }
            self.ops.push(encoded);
            Ok(())
        })
    }
}

/// Whether a part is a whole value, which becomes one op.
pub fn is_whole(part: &Part<'_>) -> bool {
    matches!(part, Part::Piece(Piece::String { .. }))
}
