//! The size that counts against the memory limit. It is a formula and no measurement, so that all
//! replicas refuse the same writes.

use super::read_view::ReadView;
use crate::base::space::Space;
use crate::storage::key_tree::{Footprint, KeyTree};
use crate::storage::value::{KEY_OVERHEAD_BYTES, StoredValueRef};

/// The name of the [setting](crate::Op::SetSetting) whose value is the
/// [name](MemoryFormula::name) of the formula.
pub const MEMORY_FORMULA_SETTING: &[u8] = b"maxmemory-formula";

/// How [`ReadView::memory_bytes`] is computed. [`MEMORY_FORMULA_SETTING`] chooses it, since
/// [level 5](crate::Op#levels).
///
/// ```
/// use kv_store::memory::{MEMORY_FORMULA_SETTING, MemoryFormula};
/// use kv_store::{Condition, Expiry, Index, Op, Store};
///
/// let mut store = Store::new([7; 32]);
/// store.set_level(Store::LEVEL_MAX);
/// let (condition, deadline) = (Condition::Always, Expiry::At(9_000));
/// let put = Op::Put { key: b"key", value: b"value", condition, deadline, want_previous: false };
/// store.apply(Index::new(1), 0, &put.encode()?);
/// assert_eq!(store.memory_bytes(), 3 + 5 + 64);
///
/// let value = Some(MemoryFormula::V2.name().as_bytes());
/// store.apply(Index::new(2), 0, &Op::SetSetting { name: MEMORY_FORMULA_SETTING, value, is_rule: false }.encode()?);
/// assert_eq!(store.memory_bytes(), 3 + 5 + 64 + 3 + 16);
/// # Ok::<(), kv_store::OpError>(())
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum MemoryFormula {
    /// The [bytes](ReadView::bytes) of keys and values, and [`KEY_OVERHEAD_BYTES`] for each key.
    #[default]
    V1,
    /// The same, and what indexes take:
    ///
    /// - The key and 16 bytes if a key has an expiry time, and again if one of its fields has one.
    /// - 12 bytes for each element of a large hash, set or JSON document; 24 for a field with an
    ///   expiry time, and for a member of a large sorted set.
    ///
    /// A write is admitted by its size under `V1`, so the last one may exceed the limit by its
    /// share of this. Setting the expiry time of a key is never refused.
    V2,
}

impl MemoryFormula {
    /// Its name: `1` or `2`.
    pub fn name(self) -> &'static str {
        match self {
            Self::V1 => "1",
            Self::V2 => "2",
        }
    }

    /// The formula with this name.
    pub fn of_name(name: &[u8]) -> Option<MemoryFormula> {
        [Self::V1, Self::V2].into_iter().find(|formula| formula.name().as_bytes() == name)
    }
}

impl ReadView {
    /// The size of all spaces that counts against the memory limit, by the
    /// [formula](ReadView::memory_formula) in force. It is the same on every replica. In a server,
    /// it includes what is reserved for search indexes, since [level 6](crate::Op#levels).
    pub fn memory_bytes(&self) -> u64 {
        self.memory_bytes_by(self.memory_formula())
    }

    /// The same by any formula.
    pub(crate) fn memory_bytes_by(&self, formula: MemoryFormula) -> u64 {
        let surcharge_bytes = match formula {
            MemoryFormula::V1 => 0,
            MemoryFormula::V2 => self.tree.surcharge_bytes() + self.others.summary().1,
        };
        self.growing_bytes() + surcharge_bytes
    }

    /// The size that tells whether a transaction has grown the state. It is that of
    /// [`MemoryFormula::V1`], so that keys can get an expiry time at the memory limit.
    pub(crate) fn growing_bytes(&self) -> u64 {
        self.data_bytes() + self.reserved_bytes()
    }

    /// The share of one space in [`memory_bytes`](ReadView::memory_bytes). Space 0 has all that is
    /// reserved.
    #[inline]
    pub(crate) fn memory_bytes_in(&self, space: Space) -> u64 {
        let surcharge_bytes = match self.memory_formula() {
            MemoryFormula::V1 => 0,
            MemoryFormula::V2 => self.keys_of(space).map_or(0, KeyTree::surcharge_bytes),
        };
        self.growing_bytes_in(space) + surcharge_bytes
    }

    /// The share of one space in [`growing_bytes`](ReadView::growing_bytes).
    #[inline]
    pub(crate) fn growing_bytes_in(&self, space: Space) -> u64 {
        let total = self.keys_of(space).map(|keys| keys.total()).unwrap_or_default();
        let reserved_bytes = if space == Space::ZERO { self.reserved_bytes() } else { 0 };
        total.bytes + total.count * KEY_OVERHEAD_BYTES + reserved_bytes
    }

    /// The share of one key in [`memory_bytes`](ReadView::memory_bytes), without what is reserved.
    pub(crate) fn memory_bytes_of(&self, key: &[u8], stored: &StoredValueRef<'_>) -> u64 {
        let surcharge_bytes = match self.memory_formula() {
            MemoryFormula::V1 => 0,
            MemoryFormula::V2 => Footprint::of(stored).surcharge_bytes(key),
        };
        key.len() as u64 + stored.size_bytes() + KEY_OVERHEAD_BYTES + surcharge_bytes
    }

    /// The size of the keys and values by [`MemoryFormula::V1`], without any search indexes.
    pub fn data_bytes(&self) -> u64 {
        let own = self.tree.total();
        let (others, _) = self.others.summary();
        own.bytes + others.bytes + (own.count + others.count) * KEY_OVERHEAD_BYTES
    }

    /// The formula in force.
    pub fn memory_formula(&self) -> MemoryFormula {
        self.settings
            .as_ref()
            .filter(|_| self.has_level_5_settings)
            .map_or(MemoryFormula::V1, |settings| settings.formula)
    }
}
