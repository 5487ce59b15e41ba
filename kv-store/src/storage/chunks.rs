//! A large value that is hashed in chunks, so that a small change costs little.
//!
//! Its sum is that of the hashes of its chunks. It depends neither on the key nor on the version or
//! the expiry time, so a rename or a new TTL reads no byte of the value. A write changes the bytes
//! in place, unless a view, a savepoint or a reply still shares them: then it copies them once.
//!
//! With one hash for the value, a `SETBIT` would cost as much as the whole value. The bytes stay in
//! one buffer, so that reads get a slice. Whether a value is chunked changes its hash, and so is
//! replicated state.

use triomphe::Arc;

use super::digest::{Secret, Sum};

/// From level 4 on, a value of this length or more is written as [`Chunks`]. The form is part of
/// the replicated state: earlier values keep theirs until they are written again.
pub(crate) const CHUNKED_BYTES_MIN: usize = 16 << 10;

pub(crate) const CHUNK_BYTES: usize = 4 << 10;

/// A shared handle to the bytes and their sum.
#[derive(Clone, Debug)]
pub(crate) struct Chunks(Arc<Content>);

#[derive(Clone, Debug)]
struct Content {
    bytes: Vec<u8>,
    sum: Sum,
}

impl Chunks {
    /// Without a secret the sum is zero.
    pub(crate) fn new(bytes: Vec<u8>, secret: Option<&Secret>) -> Chunks {
        let sum = secret.map_or(Sum::ZERO, |secret| sum_of(&bytes, secret));
        Chunks(Arc::new(Content { bytes, sum }))
    }

    /// Computes the sum of a value that was made without a secret.
    pub(crate) fn hash(&mut self, secret: &Secret) {
        let content = Arc::make_mut(&mut self.0);
        content.sum = sum_of(&content.bytes, secret);
    }

    pub(crate) fn sum(&self) -> Sum {
        self.0.sum
    }

    /// Overwrites the bytes from `offset` on. If the value ends before, zeros fill the gap.
    pub(crate) fn write(&mut self, offset: usize, part: &[u8], secret: &Secret) {
        #[cfg(test)]
        if !self.0.is_unique() {
            crate::base::work::note_built(self.0.bytes.len());
        }
        let Content { bytes, sum } = Arc::make_mut(&mut self.0);
        let end = offset + part.len();
        let changed = offset.min(bytes.len()) / CHUNK_BYTES..end.div_ceil(CHUNK_BYTES);
        *sum = *sum - sum_of_chunks(bytes, changed.clone(), secret);
        if end > bytes.capacity() {
            // Appends stay cheap on average, and little memory is unused.
            bytes.reserve_exact(end + end / 8 - bytes.len());
        }
        bytes.resize(bytes.len().max(end), 0);
        bytes[offset..end].copy_from_slice(part);
        *sum = *sum + sum_of_chunks(bytes, changed, secret);
    }

    /// Flips a bit as faulty memory would: the sum stays.
    #[cfg(test)]
    pub(crate) fn flip_bit(&mut self, at: usize) {
        Arc::make_mut(&mut self.0).bytes[at] ^= 1;
    }
}

/// Also lets `Bytes` own the value.
impl AsRef<[u8]> for Chunks {
    fn as_ref(&self) -> &[u8] {
        &self.0.bytes
    }
}

/// The sum of a value, computed from its bytes.
pub(crate) fn sum_of(value: &[u8], secret: &Secret) -> Sum {
    sum_of_chunks(value, 0..value.len().div_ceil(CHUNK_BYTES), secret)
}

/// The sum of those of these chunks that the value has.
fn sum_of_chunks(value: &[u8], numbers: std::ops::Range<usize>, secret: &Secret) -> Sum {
    let chunks = value.get(numbers.start * CHUNK_BYTES..).unwrap_or_default().chunks(CHUNK_BYTES);
    numbers.zip(chunks).fold(Sum::ZERO, |sum, (number, chunk)| sum + secret.chunk_hash(number, chunk))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Near the ends of chunks.
    fn position() -> impl Strategy<Value = usize> {
        (0..5usize, 0..3usize).prop_map(|(chunks, more)| (chunks * CHUNK_BYTES + more).saturating_sub(1))
    }

    proptest! {
        #[test]
        fn the_kept_sum_is_that_of_the_bytes(
            length in position(),
            writes in proptest::collection::vec((position(), position(), any::<u8>()), 0..6),
        ) {
            let secret = Secret::new([3; 32]);
            let mut twin = vec![1; length];
            let mut chunks = Chunks::new(twin.clone(), Some(&secret));
            let shared = chunks.clone();
            for (offset, length, byte) in writes {
                chunks.write(offset, &vec![byte; length], &secret);
                twin.resize(twin.len().max(offset + length), 0);
                twin[offset..][..length].fill(byte);
                prop_assert_eq!((chunks.as_ref(), chunks.sum()), (&twin[..], sum_of(&twin, &secret)));
            }
            prop_assert_eq!(shared.as_ref(), vec![1; length]);
        }
    }

    #[test]
    fn the_order_of_chunks_matters() {
        let secret = Secret::new([3; 32]);
        let [one, other] = [[1, 2], [2, 1]].map(|bytes| bytes.map(|byte| [byte; CHUNK_BYTES]).concat());
        assert_ne!(sum_of(&one, &secret), sum_of(&other, &secret));
    }
}
