//! The state hash: a sum over all pairs, so that it is always current and independent of the shape
//! of the tree.
//!
//! Each pair contributes a [keyed hash](HashFunction) of its canonical encoding. The
//! contributions are added modulo 2^256 (the AdHash of Bellare and Micciancio, "A new paradigm for
//! collision-free hashing", 1997). Addition is commutative, so neither the order of writes nor the
//! shape of the tree changes the sum. A replica that was restored from a checkpoint therefore
//! agrees with one that replayed the log. Addition also has an inverse, so a write costs one hash,
//! and the sum of a key range is a difference of two sums.
//!
//! A client that knows the secret can find sets of pairs with equal sums (a generalised birthday
//! attack). So the secret must not be known to clients that choose keys. The contributions may be
//! known. The canonical encoding contains its own length, so no encoding is a prefix of another,
//! and a length extension of SHA-256 never yields a valid contribution.
//!
//! ```text
//!  0            32        40        48       52           60          64            68
//!  +------------+---------+---------+--------+------------+-----------+-------------+-------+---------+
//!  |   secret   | created | index   | op     | deadline   | key bytes | value bytes |  key  |  value  |
//!  +------------+---------+---------+--------+------------+-----------+-------------+-------+---------+
//!      32           u64       u64      u32       u64           u32         u32
//! ```
//!
//! HighwayHash has the secret as its key, so its input begins after it.
//!
//! All integers are little-endian. `index` and `op` are the version of the pair. A pair without a
//! expiry time has 0 there. For a [chunked](crate::storage::chunks) value, the highest bit of
//! `value bytes` is set, and the sum of its chunks stands in place of the value. A chunk is hashed
//! like a value, with its number as `index`, all bits of `key bytes` set, no key, and zeros
//! elsewhere.
//!
//! For a packed [collection](crate::op::collection), bit 30 of `value bytes` is set. For a large
//! one it is bit 29 and the kind, and the sum of its elements stands in place of the value. An
//! element is hashed like a pair with zeros as its metadata.
//!
//! Applying entries also depends on the clock and on the memory limit, so both are hashed together
//! with the count and the sum. All of it fits into one block of SHA-256.
//!
//! ```text
//!  0         32         40            48          54
//!  +---------+----------+-------------+-----------+--------------------------------+
//!  |   sum   | clock_ms | limit_bytes | count:u48 | 3, or 0x83 if there is a limit |
//!  +---------+----------+-------------+-----------+--------------------------------+
//! ```
//!
//! If there are settings, the state hash is the SHA-256 of this hash and of that of the settings.
//! If spaces other than 0 have pairs, it is the SHA-256 of that result, of [`spaces_hash`] and of a
//! 1.

use std::fmt;
use std::ops::{Add, AddAssign, Sub, SubAssign};

use highway::{HighwayHash, HighwayHasher, Key};
use sha2::{Digest as _, Sha256};

use super::chunks;
use super::elements::Elements;
use super::value::StoredValueRef;
use crate::base::space::Space;

/// Set in the length of a value that is hashed in chunks.
pub(crate) const IS_CHUNKED: u32 = 1 << 31;
/// Set in the length of a packed collection.
pub(crate) const IS_PACKED: u32 = 1 << 30;
/// With its kind, this stands in place of the length of a large collection.
pub(crate) const IS_COLLECTION: u32 = 1 << 29;

/// The length and the form of a value, as hashes and files have them.
pub(crate) fn length_and_form(stored: &StoredValueRef<'_>) -> u32 {
    match stored.elements() {
        None => stored.value.len() as u32 | if stored.is_chunked() { IS_CHUNKED } else { 0 },
        Some(Elements::Packed(bytes)) => bytes.len() as u32 | IS_PACKED,
        Some(Elements::Large(collection)) => collection.kind() as u32 | IS_COLLECTION,
    }
}

/// Size of the hashed state. With padding it is one block. It is shorter than any contribution's
/// input, so the two cannot be confused.
const STATE_BYTES: usize = 55;
const _: () = assert!(STATE_BYTES < 32 + FIELDS_BYTES && 2 * 32 < 32 + FIELDS_BYTES && STATE_BYTES != 2 * 32);

/// The last byte: the version of this hash, and a flag for the memory limit.
const STATE_VERSION: u8 = 3;
const IS_LIMITED: u8 = 0x80;

/// Size of the hashed fields between the secret and the key.
const FIELDS_BYTES: usize = 36;
/// Up to this size, the parts of a pair are joined before they are hashed.
const JOINED_BYTES_MAX: usize = 256;

/// The keyed hash of which the [sums](Sum) of a store are made. Replicas must have the same one, so
/// it is a setting: [`HASH_FUNCTION_SETTING`](crate::integrity::HASH_FUNCTION_SETTING), since
/// [level 6](crate::Op#levels).
///
/// The state hash itself, and the hashes of backups, are SHA-256 with either function. A
/// [condition](crate::transactions::Target::Range) whose sum was made by another function does not
/// hold, unless its range is empty.
///
/// ```
/// use kv_store::integrity::{HASH_FUNCTION_SETTING, HashFunction};
/// use kv_store::{Index, Op, Store};
///
/// let mut store = Store::new([7; 32]);
/// store.set_level(Store::LEVEL_MAX);
/// store.apply(Index::new(1), 0, &Op::Append { key: b"k", value: b"v" }.encode()?);
/// let before = store.range_digest(b"", None).sum;
///
/// let value = Some(HashFunction::Highway.name().as_bytes());
/// store.apply(Index::new(2), 0, &Op::SetSetting { name: HASH_FUNCTION_SETTING, value, is_rule: false }.encode()?);
/// assert_eq!(store.hash_function(), HashFunction::Highway);
/// assert_ne!(store.range_digest(b"", None).sum, before);
/// # Ok::<(), kv_store::OpError>(())
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum HashFunction {
    /// SHA-256 of the secret and the data.
    #[default]
    Sha256,
    /// HighwayHash with 128 bits (Alakuijala, Cox and Wassenberg, 2016), a pseudorandom function.
    /// It is several times faster, most of all on processors without SHA instructions.
    Highway,
}

impl HashFunction {
    /// Its name: `sha256` or `highway128`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Sha256 => "sha256",
            Self::Highway => "highway128",
        }
    }

    /// The function with this name.
    pub fn of_name(name: &[u8]) -> Option<HashFunction> {
        [Self::Sha256, Self::Highway].into_iter().find(|function| function.name().as_bytes() == name)
    }

    /// The function that has made the sum of at least one key. Terms of 128 bits never reach the
    /// highest 64 bits, which are zero in one of 2^64 other sums.
    pub fn of_sum(sum: Sum) -> HashFunction {
        if sum.0[3] == 0 { Self::Highway } else { Self::Sha256 }
    }
}

/// The key of the contributions, and their function. Without the key, clients cannot choose pairs
/// whose contributions cancel out.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Secret {
    bytes: [u8; 32],
    function: HashFunction,
    /// Whether new contributions are zero, so that sums mean nothing.
    is_stopped: bool,
}

impl Secret {
    pub(crate) fn new(bytes: [u8; 32]) -> Self {
        Secret { bytes, function: HashFunction::default(), is_stopped: false }
    }

    pub(crate) fn with_function(&self, function: HashFunction) -> Self {
        Secret { function, ..*self }
    }

    pub(crate) fn bytes(&self) -> &[u8; 32] {
        &self.bytes
    }

    pub(crate) fn function(&self) -> HashFunction {
        self.function
    }

    pub(crate) fn stop_hashing(&mut self) {
        self.is_stopped = true;
    }

    pub(crate) fn is_stopped(&self) -> bool {
        self.is_stopped
    }

    /// The contribution of `pair` under `key` to the sum, computed from its bytes.
    pub(crate) fn contribution(&self, key: &[u8], pair: &StoredValueRef<'_>) -> Sum {
        let parts_sum = match pair.elements() {
            Some(Elements::Large(collection)) => Some(collection.sum_under(self)),
            _ => pair.is_chunked().then(|| chunks::sum_of(pair.value, self)),
        };
        self.contribution_with(key, pair, parts_sum)
    }

    /// The same, but it trusts the sum that a chunked value or a large collection keeps.
    pub(crate) fn kept_contribution(&self, key: &[u8], pair: &StoredValueRef<'_>) -> Sum {
        let parts_sum = match pair.elements() {
            Some(Elements::Large(collection)) => Some(collection.sum(self)),
            _ => pair.chunks().map(chunks::Chunks::sum),
        };
        self.contribution_with(key, pair, parts_sum)
    }

    /// The hash of one chunk of a value.
    pub(crate) fn chunk_hash(&self, number: usize, chunk: &[u8]) -> Sum {
        let mut fields = [0; FIELDS_BYTES];
        fields[8..16].copy_from_slice(&(number as u64).to_le_bytes());
        fields[28..32].fill(u8::MAX);
        fields[32..].copy_from_slice(&(chunk.len() as u32).to_le_bytes());
        self.hash(&fields, b"", chunk)
    }

    fn contribution_with(&self, key: &[u8], stored: &StoredValueRef<'_>, parts_sum: Option<Sum>) -> Sum {
        let mut fields = [0; FIELDS_BYTES];
        fields[..8].copy_from_slice(&stored.created.get().to_le_bytes());
        fields[8..16].copy_from_slice(&stored.version.index.get().to_le_bytes());
        fields[16..20].copy_from_slice(&stored.version.op.to_le_bytes());
        fields[20..28].copy_from_slice(&stored.deadline_ms.unwrap_or(0).to_le_bytes());
        fields[28..32].copy_from_slice(&(key.len() as u32).to_le_bytes());
        fields[32..].copy_from_slice(&length_and_form(stored).to_le_bytes());
        match parts_sum {
            Some(sum) => self.hash(&fields, key, &sum.to_bytes()),
            None => self.hash(&fields, key, stored.stored_bytes()),
        }
    }

    fn hash(&self, fields: &[u8; FIELDS_BYTES], key: &[u8], value: &[u8]) -> Sum {
        if self.is_stopped {
            return Sum::ZERO;
        }
        #[cfg(test)]
        crate::base::work::note_hashed(key.len() + value.len());
        match self.function {
            HashFunction::Sha256 => {
                // `finalize` fills its result byte by byte first, which takes long in test builds.
                let mut hash = [0; 32];
                let hasher = Sha256::new().chain_update(self.bytes).chain_update(fields);
                hasher.chain_update(key).chain_update(value).finalize_into((&mut hash).into());
                Sum::from_bytes(hash)
            }
            HashFunction::Highway => {
                let mut hasher = HighwayHasher::new(Key(Sum::from_bytes(self.bytes).0));
                // Each call has its own overhead, and copies the start and the end of its bytes.
                let mut joined = [0; JOINED_BYTES_MAX];
                if let Some(joined) = joined.get_mut(..FIELDS_BYTES + key.len() + value.len()) {
                    joined[..FIELDS_BYTES].copy_from_slice(fields);
                    joined[FIELDS_BYTES..][..key.len()].copy_from_slice(key);
                    joined[FIELDS_BYTES + key.len()..].copy_from_slice(value);
                    hasher.append(joined);
                } else {
                    [fields, key, value].into_iter().for_each(|part| hasher.append(part));
                }
                let [low, high] = hasher.finalize128();
                Sum([low, high, 0, 0])
            }
        }
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(..)")
    }
}

/// A number modulo 2^256: the contribution of one pair, or a sum of contributions.
#[derive(Clone, Copy, Default, PartialEq, Eq, Hash)]
pub struct Sum([u64; 4]);

impl Sum {
    /// The sum of an empty set.
    pub const ZERO: Sum = Sum([0; 4]);

    /// Decodes little-endian bytes.
    pub fn from_bytes(bytes: [u8; 32]) -> Self {
        let (limbs, _) = bytes.as_chunks::<8>();
        Sum(std::array::from_fn(|i| u64::from_le_bytes(limbs[i])))
    }

    /// Encodes as little-endian bytes.
    pub fn to_bytes(self) -> [u8; 32] {
        let mut bytes = [0; 32];
        for (chunk, limb) in bytes.chunks_exact_mut(8).zip(self.0) {
            chunk.copy_from_slice(&limb.to_le_bytes());
        }
        bytes
    }
}

impl Add for Sum {
    type Output = Sum;

    fn add(self, other: Sum) -> Sum {
        let mut carry = false;
        Sum(std::array::from_fn(|i| {
            let (limb, over) = self.0[i].carrying_add(other.0[i], carry);
            carry = over;
            limb
        }))
    }
}

impl Sub for Sum {
    type Output = Sum;

    fn sub(self, other: Sum) -> Sum {
        let mut borrow = false;
        Sum(std::array::from_fn(|i| {
            let (limb, under) = self.0[i].borrowing_sub(other.0[i], borrow);
            borrow = under;
            limb
        }))
    }
}

impl fmt::Debug for Sum {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Hexadecimal, with the least significant byte first.
impl fmt::Display for Sum {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.to_bytes().iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

/// A summary of a set of pairs: their number, their size and the sum of their contributions.
/// [`ReadView::range_digest`](crate::ReadView::range_digest) returns it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct RangeDigest {
    /// The number of pairs.
    pub count: u64,
    /// The size of all keys and values in bytes.
    pub bytes: u64,
    /// The sum of the contributions, modulo 2^256.
    pub sum: Sum,
}

impl RangeDigest {
    /// The digest of one pair.
    pub(crate) fn of_one(key_bytes: usize, value_bytes: usize, contribution: Sum) -> Self {
        RangeDigest { count: 1, bytes: (key_bytes + value_bytes) as u64, sum: contribution }
    }

    /// The digest of this set without `part`; `None` if `part` is larger than the set.
    pub fn checked_sub(self, part: RangeDigest) -> Option<RangeDigest> {
        let count = self.count.checked_sub(part.count)?;
        let bytes = self.bytes.checked_sub(part.bytes)?;
        Some(RangeDigest { count, bytes, sum: self.sum - part.sum })
    }
}

/// The state hash: covers the pairs, the clock, the memory limit and the settings, of which it gets
/// the hash.
pub(crate) fn state_hash(
    pairs: &RangeDigest,
    clock_ms: u64,
    memory_limit_bytes: Option<u64>,
    settings: Option<[u8; 32]>,
) -> [u8; 32] {
    assert!(pairs.count < 1 << 48, "the number of pairs fits into six bytes");
    let mut state = [0; STATE_BYTES];
    state[..32].copy_from_slice(&pairs.sum.to_bytes());
    state[32..40].copy_from_slice(&clock_ms.to_le_bytes());
    state[40..48].copy_from_slice(&memory_limit_bytes.unwrap_or(0).to_le_bytes());
    state[48..54].copy_from_slice(&pairs.count.to_le_bytes()[..6]);
    state[54] = STATE_VERSION | if memory_limit_bytes.is_some() { IS_LIMITED } else { 0 };
    let hash = Sha256::digest(state).into();
    settings.map_or(hash, |settings| Sha256::new().chain_update(hash).chain_update(settings).finalize().into())
}

/// The SHA-256 of number (u32), count (u64) and sum of each space but 0, which must be in order and
/// not empty. `None` if there is no such space.
pub(crate) fn spaces_hash(spaces: impl Iterator<Item = (Space, RangeDigest)>) -> Option<[u8; 32]> {
    let mut hash = None::<Sha256>;
    for (space, pairs) in spaces.filter(|(space, _)| *space != Space::ZERO) {
        let hash = hash.get_or_insert_default();
        hash.update(space.get().to_le_bytes());
        hash.update(pairs.count.to_le_bytes());
        hash.update(pairs.sum.to_bytes());
    }
    hash.map(|hash| hash.finalize().into())
}

/// Adds the result of [`spaces_hash`] to a state hash.
pub(crate) fn with_spaces(state: [u8; 32], spaces: Option<[u8; 32]>) -> [u8; 32] {
    spaces.map_or(state, |spaces| Sha256::digest([&state[..], &spaces, &[1]].concat()).into())
}

impl AddAssign for RangeDigest {
    fn add_assign(&mut self, other: RangeDigest) {
        self.count += other.count;
        self.bytes += other.bytes;
        self.sum = self.sum + other.sum;
    }
}

impl SubAssign for RangeDigest {
    fn sub_assign(&mut self, part: RangeDigest) {
        *self = self.checked_sub(part).expect("the part belongs to the set");
    }
}

impl std::iter::Sum for RangeDigest {
    fn sum<I: Iterator<Item = RangeDigest>>(parts: I) -> Self {
        parts.fold(RangeDigest::default(), |mut whole, part| {
            whole += part;
            whole
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::version::Version;
    use kv_wal::Index;
    use proptest::prelude::*;

    fn stored(value: &'static [u8]) -> StoredValueRef<'static> {
        let version = Version { index: Index::new(0x0102_0304_0506_0708), op: 0x090a_0b0c };
        let created = Index::new(0x1112_1314_1516_1718);
        StoredValueRef::new(value, version, created, Some(0x2122_2324_2526_2728))
    }

    /// The encoding in the picture above, byte by byte. If this fails, replicas of different
    /// releases disagree.
    #[test]
    fn contribution_hashes_the_canonical_encoding() {
        let mut encoding = vec![7; 32];
        encoding.extend([0x18, 0x17, 0x16, 0x15, 0x14, 0x13, 0x12, 0x11]);
        encoding.extend([0x08, 0x07, 0x06, 0x05, 0x04, 0x03, 0x02, 0x01]);
        encoding.extend([0x0c, 0x0b, 0x0a, 0x09]);
        encoding.extend([0x28, 0x27, 0x26, 0x25, 0x24, 0x23, 0x22, 0x21]);
        encoding.extend([3, 0, 0, 0, 5, 0, 0, 0]);
        encoding.extend(b"keyvalue");
        let expected = Sum::from_bytes(Sha256::digest(&encoding).into());
        // "keyvalue" split after 3 and 4 bytes: the hash depends on the lengths.
        assert_eq!(Secret::new([7; 32]).contribution(b"key", &stored(b"value")), expected);
        assert_ne!(Secret::new([7; 32]).contribution(b"keyv", &stored(b"alue")), expected);
        assert_ne!(Secret::new([8; 32]).contribution(b"key", &stored(b"value")), expected);
        let mut for_ever = stored(b"value");
        for_ever.deadline_ms = None;
        assert_ne!(Secret::new([7; 32]).contribution(b"key", &for_ever), expected);
    }

    /// Every processor must give the bits of the portable code, whose published vectors the crate
    /// `highway` tests.
    #[test]
    fn highway_hashes_the_same_encoding_under_the_secret() {
        let secret = Secret::new(std::array::from_fn(|at| at as u8)).with_function(HashFunction::Highway);
        let key = Key([0x0706_0504_0302_0100, 0x0f0e_0d0c_0b0a_0908, 0x1716_1514_1312_1110, 0x1f1e_1d1c_1b1a_1918]);
        static VALUE: [u8; 255] = [0xa5; 255];
        for length in 0..VALUE.len() {
            let mut encoding = 0x1112_1314_1516_1718u64.to_le_bytes().to_vec();
            encoding.extend([8, 7, 6, 5, 4, 3, 2, 1, 0x0c, 0x0b, 0x0a, 0x09]);
            encoding.extend(0x2122_2324_2526_2728u64.to_le_bytes());
            encoding.extend([3, 0, 0, 0, length as u8, 0, 0, 0]);
            encoding.extend(b"key".iter().chain(&VALUE[..length]));
            let [low, high] = highway::PortableHash::new(key).hash128(&encoding);
            let contribution = secret.contribution(b"key", &stored(&VALUE[..length]));
            assert_eq!(contribution, Sum([low, high, 0, 0]));
            assert_eq!(HashFunction::of_sum(contribution), HashFunction::Highway);
        }
    }

    #[test]
    fn the_state_hash_covers_sum_clock_limit_and_count() {
        let pairs = RangeDigest { count: 2, bytes: 9, sum: Sum([1, 2, 3, 4]) };
        let mut encoding = pairs.sum.to_bytes().to_vec();
        encoding.extend([7, 0, 0, 0, 0, 0, 0, 0]);
        encoding.extend([5, 0, 0, 0, 0, 0, 0, 0]);
        encoding.extend([2, 0, 0, 0, 0, 0, 0x83]);
        let expected: [u8; 32] = Sha256::digest(&encoding).into();
        assert_eq!(state_hash(&pairs, 7, Some(5), None), expected);
        assert_ne!(state_hash(&pairs, 8, Some(5), None), expected);
        assert_ne!(state_hash(&pairs, 7, Some(0), None), state_hash(&pairs, 7, None, None));
        let with_settings: [u8; 32] = Sha256::digest([expected, [9; 32]].concat()).into();
        assert_eq!(state_hash(&pairs, 7, Some(5), Some([9; 32])), with_settings);
    }

    #[test]
    fn carries_run_through_all_limbs() {
        let one = Sum([1, 0, 0, 0]);
        assert_eq!(Sum([u64::MAX; 4]) + one, Sum::ZERO);
        assert_eq!(Sum::ZERO - one, Sum([u64::MAX; 4]));
        assert_eq!(Sum([u64::MAX, u64::MAX, 4, 9]) + one, Sum([0, 0, 5, 9]));
    }

    #[test]
    fn the_secret_is_not_printed() {
        assert_eq!(format!("{:?}", Secret::new([0xAB; 32])), "Secret(..)");
    }

    proptest! {
        #[test]
        fn sums_are_a_commutative_group(a in any::<[u64; 4]>(), b in any::<[u64; 4]>(), c in any::<[u64; 4]>()) {
            let (a, b, c) = (Sum(a), Sum(b), Sum(c));
            prop_assert_eq!(a + b, b + a);
            prop_assert_eq!((a + b) + c, a + (b + c));
            prop_assert_eq!(a + b - b, a);
            prop_assert_eq!(Sum::from_bytes(a.to_bytes()), a);
        }
    }
}
