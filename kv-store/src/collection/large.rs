//! The large form of a collection: a shared handle to trees of elements.
//!
//! The sum of the elements depends neither on the key of the collection nor on its version. So a
//! rename, a copy or a new TTL touches no element.

use std::thread;

use kv_wal::Index;
use triomphe::Arc;

use super::{Kind, Score};
use crate::audit::Corruption;
use crate::digest::{RangeDigest, Secret};
use crate::pair::{PairRef, Version};
use crate::tree::{self, Builder, Tree};

/// What each element counts against the memory limit, beside its key and value. It is also more
/// than a file needs for it.
pub(super) const ELEMENT_OVERHEAD_BYTES: u64 = 16;
/// Freeing this many elements takes long enough to be worth a thread.
const FREED_ELSEWHERE_MIN: u64 = 100_000;

/// The length of the hash before a name.
pub(super) const NAME_HASH_BYTES: usize = 4;

#[derive(Clone, Debug)]
pub(crate) struct Collection(Arc<Trees>);

#[derive(Clone, Debug)]
struct Trees {
    kind: Kind,
    elements: Tree,
    /// For a sorted set, the score of each member, by the hash of its name. It is in no file and no
    /// hash.
    scores: Option<Tree>,
}

/// The hash of a field or member. It orders them, and is the cursor of a scan.
pub(super) fn name_hash(name: &[u8]) -> u32 {
    // The product spreads the checksums of similar names.
    (!crc32c::crc32c(name)).wrapping_mul(0x9e37_79b1)
}

/// The key of a field or member.
pub(super) fn name_key(name: &[u8]) -> Vec<u8> {
    [&name_hash(name).to_be_bytes(), name].concat()
}

fn element(value: &[u8]) -> PairRef<'_> {
    PairRef::new(value, Version::default(), Index::ZERO, None)
}

impl Collection {
    pub(super) fn new(kind: Kind, secret: &Secret) -> Collection {
        let scores = (kind == Kind::SortedSet).then(|| Tree::new(None));
        Collection(Arc::new(Trees { kind, elements: Tree::new(Some(secret.clone())), scores }))
    }

    pub(crate) fn kind(&self) -> Kind {
        self.0.kind
    }

    pub(crate) fn elements(&self) -> &Tree {
        &self.0.elements
    }

    /// The tree that finds an element by [`name_key`].
    pub(super) fn by_name(&self) -> &Tree {
        self.0.scores.as_ref().unwrap_or(&self.0.elements)
    }

    /// What it counts against the memory limit.
    pub(crate) fn size_bytes(&self) -> u64 {
        let size = |tree: &Tree| tree.total().bytes + tree.total().count * ELEMENT_OVERHEAD_BYTES;
        size(&self.0.elements) + self.0.scores.as_ref().map_or(0, size)
    }

    /// The digest of its elements, computed from their bytes.
    pub(crate) fn digest_under(&self, secret: &Secret) -> RangeDigest {
        self.elements().range(b"", None).map(|(key, pair)| tree::digest_of(key, &pair, Some(secret))).sum()
    }

    /// Sets an element. The member of a sorted set must not be present with another score.
    pub(super) fn insert(&mut self, key: &[u8], value: &[u8]) {
        let Trees { elements, scores, .. } = Arc::make_mut(&mut self.0);
        elements.insert(key, element(value));
        if let Some(scores) = scores {
            let (score, member) = key.split_at(Score::BYTES);
            scores.insert(&name_key(member), element(score));
        }
    }

    pub(super) fn remove(&mut self, key: &[u8]) {
        let Trees { elements, scores, .. } = Arc::make_mut(&mut self.0);
        elements.remove(key);
        if let Some(scores) = scores {
            scores.remove(&name_key(&key[Score::BYTES..]));
        }
    }

    /// Flips a bit of its first element, as faulty memory would.
    #[cfg(test)]
    pub(crate) fn flip_bit(&mut self, from_end: usize) {
        let key = self.elements().nth(0).expect("it is not empty").0.to_vec();
        Arc::make_mut(&mut self.0).elements.flip_bit(&key, from_end);
    }

    /// Verifies its trees against their sums and each other.
    pub(crate) fn audit(&self) -> Result<(), Corruption> {
        let Trees { elements, scores, .. } = &*self.0;
        let has_score = |scores: &Tree, key: &[u8]| {
            let (score, member) = key.split_at(Score::BYTES);
            scores.total().count == elements.total().count
                && scores.get(&name_key(member)).is_some_and(|found| found.value == score)
        };
        let check = |key: &[u8], _: &PairRef<'_>| match scores {
            Some(scores) if !has_score(scores, key) => Err(Corruption::Index),
            _ => Ok(()),
        };
        elements.audit(b"", u64::MAX, check).map(drop)
    }
}

impl Drop for Trees {
    fn drop(&mut self) {
        // The copy in a view or a savepoint usually shares all but a few nodes with the store.
        if self.elements.owns_at_least(FREED_ELSEWHERE_MIN) {
            let trees = (std::mem::replace(&mut self.elements, Tree::new(None)), self.scores.take());
            // Without a thread, they are freed here.
            let _ = thread::Builder::new().name("kv-store-free".to_owned()).spawn(move || drop(trees));
        }
    }
}

/// Builds a collection from the elements in a file.
pub(crate) struct CollectionBuilder {
    kind: Kind,
    elements: Builder,
    scores: Vec<(Vec<u8>, Score)>,
}

impl CollectionBuilder {
    pub(crate) fn new(kind: Kind, secret: &Secret) -> CollectionBuilder {
        CollectionBuilder { kind, elements: Builder::new(Some(secret.clone())), scores: Vec::new() }
    }

    /// Adds an element. Returns `false` if it is not valid, or not after the previous one.
    #[must_use]
    pub(crate) fn push(&mut self, key: &[u8], value: &[u8]) -> bool {
        let is_named =
            || key.split_first_chunk().is_some_and(|(hash, name)| u32::from_be_bytes(*hash) == name_hash(name));
        let is_valid = match self.kind {
            Kind::String => false,
            Kind::Hash => is_named(),
            Kind::Set => is_named() && value.is_empty(),
            Kind::List => key.len() == size_of::<u64>(),
            Kind::SortedSet => {
                let split = Score::split_key(key).filter(|_| value.is_empty());
                self.scores.extend(split.map(|(member, score)| (name_key(member), score)));
                split.is_some()
            }
        };
        is_valid && self.elements.push(key, &element(value))
    }

    /// `None` if there are no elements, or a member came twice.
    pub(crate) fn finish(mut self) -> Option<Collection> {
        let mut scores = (self.kind == Kind::SortedSet).then(|| Builder::new(None));
        self.scores.sort_unstable();
        for (key, score) in &self.scores {
            scores.as_mut()?.push(key, &element(&score.to_bytes())).then_some(())?;
        }
        let (elements, scores) = (self.elements.finish(), scores.map(Builder::finish));
        (elements.total().count > 0).then(|| Collection(Arc::new(Trees { kind: self.kind, elements, scores })))
    }
}
