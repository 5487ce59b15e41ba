//! Lets the replay of an archive decide range conditions without the cluster's secret.
//!
//! A range condition compares a sum that is keyed by the secret, and no archive has the secret. So
//! the transaction also says which state the sum was taken from. A range is unchanged exactly if it
//! has as many keys as then, and none was written later. Replicas go on comparing sums, which
//! takes O(log n).
//!
//! The witness is the key of a read in the `otherwise` branch. That is valid at every feature
//! level, and has no effect.
//!
//! ```text
//! key := "kv.witness.1"  applied:u64  clock:u64  count:u64 for each range condition
//! ```

use bytes::{Buf, BufMut};
use kv_store::{Index, Op};

const PREFIX: &[u8] = b"kv.witness.1";

/// The state that the range conditions of a transaction refer to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Witness {
    /// Its last entry.
    pub applied: Index,
    /// The time to which its clock was advanced.
    pub clock_ms: u64,
    /// The number of keys in each range, in the order of the conditions.
    pub counts: Vec<u64>,
}

impl Witness {
    pub fn to_key(&self) -> Vec<u8> {
        let mut key = PREFIX.to_vec();
        [self.applied.get(), self.clock_ms].iter().chain(&self.counts).for_each(|number| key.put_u64_le(*number));
        key
    }

    /// The witness in the `otherwise` branch of a transaction, if it has one.
    pub(crate) fn among(otherwise: &[Op<'_>]) -> Option<Witness> {
        let [Op::Get { key }] = otherwise else { return None };
        let mut rest = key.strip_prefix(PREFIX)?;
        let mut numbers = std::iter::from_fn(|| rest.try_get_u64_le().ok());
        Some(Witness { applied: Index::new(numbers.next()?), clock_ms: numbers.next()?, counts: numbers.collect() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Archives may be kept for years.
    #[test]
    fn the_bytes_never_change() {
        let witness = Witness { applied: Index::new(7), clock_ms: 0x100, counts: vec![3] };
        let key = b"kv.witness.1\x07\0\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\x03\0\0\0\0\0\0\0";
        assert_eq!(witness.to_key(), key);
        assert_eq!(Witness::among(&[Op::Get { key }]), Some(witness));
        assert_eq!(Witness::among(&[Op::Get { key: b"other" }]), None);
    }
}
