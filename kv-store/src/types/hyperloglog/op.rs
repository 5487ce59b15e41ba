//! The ops of HyperLogLogs. They use integers only, so all replicas get the same bytes.
//!
//! ```text
//! Add   := 0  many(hash:8)
//! Merge := 1  many(bytes(source))
//! ```

use std::collections::BTreeSet;
use std::ops::Range;

use super::{HEADER_BYTES, Sketch, Union, murmur_hash_64a};
use crate::base::fields::{Fields, Source};
use crate::base::limits::OpError;
use crate::base::wire::Sink;
use crate::keyspace::applying::{Applying, Draft};
use crate::keyspace::journal::mutation::{Edit, owned};
use crate::outcome::Outcome;
use crate::types::shared::Reach;

/// Unchanged bytes up to this length cost less than another edit.
const GAP_BYTES_MAX: usize = 32;

/// A change of a HyperLogLog. An absent key is created, and the expiry time stays. Since
/// [level 5](crate::Op#levels).
///
/// ```
/// use kv_store::values::hyperloglog::{HyperLogLogOp, estimate_cardinality};
/// use kv_store::{Index, Outcome, Store};
///
/// let mut store = Store::new([7; 32]);
/// store.set_level(Store::LEVEL_MAX);
/// let add = HyperLogLogOp::add(["ada", "grace", "ada"]).on(b"visitors");
/// assert_eq!(store.apply(Index::new(1), 0, &add.encode()?), Outcome::Count(1));
/// assert_eq!(estimate_cardinality(&[store.get(b"visitors").unwrap().value]), Ok(2));
/// # Ok::<(), kv_store::OpError>(())
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum HyperLogLogOp<'a> {
    /// Adds elements (Redis: PFADD). Outcome `Count`: 1 if the value has changed.
    Add {
        /// The hashes of the elements, as [`HyperLogLogOp::add`] computes them.
        hashes: Vec<u64>,
    },
    /// Adds the elements of other HyperLogLogs (Redis: PFMERGE). Outcome `Done`.
    Merge {
        /// Their keys.
        sources: Vec<&'a [u8]>,
    },
}

impl<'a> HyperLogLogOp<'a> {
    /// The op that adds these elements.
    pub fn add(elements: impl IntoIterator<Item = impl AsRef<[u8]>>) -> Self {
        HyperLogLogOp::Add { hashes: elements.into_iter().map(|element| murmur_hash_64a(element.as_ref())).collect() }
    }

    pub(crate) fn write<S: Sink>(&self, out: &mut Fields<'_, S>) {
        match self {
            HyperLogLogOp::Add { hashes } => {
                out.u8(0).many(hashes, |out, hash| out.raw(|out| out.put(&hash.to_le_bytes())))
            }
            HyperLogLogOp::Merge { sources } => out.u8(1).many(sources, |out, key| out.key(key)),
        };
    }

    pub(crate) fn read(tag: u8, from: &mut Source<'_, 'a>) -> Result<Self, OpError> {
        Ok(match tag {
            0 => HyperLogLogOp::Add { hashes: from.many(|from| from.reader.u64().ok_or(OpError::Malformed))? },
            1 => HyperLogLogOp::Merge { sources: from.many(|from| from.key())? },
            found => return Err(OpError::UnknownTag { found }),
        })
    }

    pub(crate) fn reach(&self) -> Reach<'_, 'a> {
        match self {
            HyperLogLogOp::Add { .. } => Reach::QUICK,
            HyperLogLogOp::Merge { .. } => Reach::SLOW,
        }
    }

    /// The [feature level](crate::Op#levels) that has brought the op.
    pub(crate) fn level(&self) -> u16 {
        match self {
            HyperLogLogOp::Add { .. } | HyperLogLogOp::Merge { .. } => 5,
        }
    }

    pub(crate) fn apply(&self, entry: &mut Applying<'_>, key: &[u8]) -> Result<Outcome, Outcome> {
        let present = entry.string(key)?;
        let mut sketch = present.map_or_else(|| Ok(Sketch::new()), |stored| Sketch::parse(stored.value))?;
        let outcome = match self {
            HyperLogLogOp::Add { hashes } => {
                if !sketch.add(hashes) && present.is_some() {
                    return Ok(Outcome::Count(0));
                }
                Outcome::Count(1)
            }
            HyperLogLogOp::Merge { sources } => {
                let mut union = Union::new();
                let mut seen = BTreeSet::new();
                for source in sources.iter().filter(|source| seen.insert(**source)) {
                    if let Some(stored) = entry.string(source)? {
                        union.add(&Sketch::parse(stored.value)?);
                    }
                }
                sketch.merge(&union);
                Outcome::Done
            }
        };
        let value = sketch.to_bytes();
        let report =
            entry.edited(&["pfadd"], || present.map_or_else(Vec::new, |stored| edits_between(stored.value, &value)));
        Ok(entry.write_if_allowed(key, Draft::over(present, value), report, outcome))
    }
}

/// The edits that turn one value into the other; none if it has become shorter. They include the
/// header, in which a Redis replica may have cached a count of its own.
fn edits_between(old: &[u8], new: &[u8]) -> Vec<Edit> {
    let mut parts: Vec<Range<usize>> = Vec::new();
    for at in
        (0..new.len()).filter(|at| old.len() <= new.len() && (*at < HEADER_BYTES || old.get(*at) != Some(&new[*at])))
    {
        match parts.last_mut() {
            Some(part) if at - part.end <= GAP_BYTES_MAX => part.end = at + 1,
            _ => parts.push(at..at + 1),
        }
    }
    parts.into_iter().map(|part| Edit::Bytes(part.start as u64, owned(&new[part]))).collect()
}
