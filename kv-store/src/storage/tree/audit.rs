//! Verifies a tree against its own sums, a slice of the keys at a time.
//!
//! A write subtracts the contribution of the old pair from the sums above it. If that is hashed
//! from corrupt bytes, the sum of the leaf stays wrong after the pair is gone. Splits and merges
//! move this difference to another leaf, but never remove it. So the audit also finds a corrupt
//! pair that was overwritten or deleted meanwhile, unless its record stored its contribution.

use std::ops::ControlFlow;

use super::leaf::Leaf;
use super::{Node, Subtree, Tree, digest_of, kept_digest_of};
use crate::storage::corruption::{AuditedSlice, Corruption};
use crate::storage::digest::Secret;
use crate::storage::value::{KEY_OVERHEAD_BYTES, StoredValueRef};

/// The slice that is being verified.
struct Slice<'a, F> {
    from: &'a [u8],
    bytes_max: u64,
    secret: Option<&'a Secret>,
    check: F,
    bytes: u64,
}

/// `Break` has the key at which the next slice begins.
type Progress = Result<ControlFlow<Vec<u8>>, Corruption>;

impl Tree {
    /// Verifies the pairs from `from` on until they count for `bytes_max`, and the nodes above
    /// them. `check` sees each of these pairs.
    pub(crate) fn audit(
        &self,
        from: &[u8],
        bytes_max: u64,
        check: impl FnMut(&[u8], &StoredValueRef<'_>) -> Result<(), Corruption>,
    ) -> Result<AuditedSlice, Corruption> {
        let mut slice = Slice { from, bytes_max, secret: self.secret(), check, bytes: 0 };
        let next = slice.subtree(&self.root, None)?.break_value();
        Ok(AuditedSlice { bytes: slice.bytes, next })
    }

    /// Verifies the pairs of these keys, and the nodes on their paths.
    pub(crate) fn audit_keys(&self, keys: &[&[u8]]) -> Result<(), Corruption> {
        self.root.audit_keys(keys, self.secret())
    }
}

impl<F: FnMut(&[u8], &StoredValueRef<'_>) -> Result<(), Corruption>> Slice<'_, F> {
    /// All keys of `subtree` must be before `to`.
    fn subtree(&mut self, subtree: &Subtree, to: Option<&[u8]>) -> Progress {
        require(subtree.node.digest(self.secret) == subtree.digest, Corruption::Pairs)?;
        let children = match &*subtree.node {
            Node::Leaf(leaf) => return self.leaf(leaf, &subtree.from, to),
            Node::Inner(children) => children,
        };
        for at in children.child_of(self.from)..children.len() {
            require(children.find(&children[at].from) == Ok(at), Corruption::Index)?;
            let to = children.get(at + 1).map(|next| &*next.from).or(to);
            if let ControlFlow::Break(next) = self.subtree(&children[at], to)? {
                return Ok(ControlFlow::Break(next));
            }
        }
        Ok(ControlFlow::Continue(()))
    }

    fn leaf(&mut self, leaf: &Leaf, from: &[u8], to: Option<&[u8]>) -> Progress {
        for at in leaf.find(self.from).unwrap_or_else(|at| at)..leaf.count() {
            let (key, pair) = leaf.stored(at);
            verify_outside(leaf, at, self.secret)?;
            let is_in_range = from <= key && to.is_none_or(|to| key < to);
            require(is_in_range && leaf.find(key) == Ok(at), Corruption::Index)?;
            (self.check)(key, &pair)?;
            self.bytes += key.len() as u64 + pair.size_bytes() + KEY_OVERHEAD_BYTES;
            if self.bytes >= self.bytes_max {
                return Ok(ControlFlow::Break([key, &[0]].concat()));
            }
        }
        Ok(ControlFlow::Continue(()))
    }
}

impl Subtree {
    fn audit_keys(&self, keys: &[&[u8]], secret: Option<&Secret>) -> Result<(), Corruption> {
        require(self.node.digest(secret) == self.digest, Corruption::Pairs)?;
        match &*self.node {
            Node::Leaf(leaf) => {
                keys.iter().flat_map(|key| leaf.find(key)).try_for_each(|at| verify_outside(leaf, at, secret))
            }
            Node::Inner(children) => keys
                .chunk_by(|one, next| children.child_of(one) == children.child_of(next))
                .try_for_each(|run| children[children.child_of(run[0])].audit_keys(run, secret)),
        }
    }
}

/// Verifies what the sum of a leaf does not cover: a large collection, and the bytes of a pair
/// whose contribution is stored.
fn verify_outside(leaf: &Leaf, at: usize, secret: Option<&Secret>) -> Result<(), Corruption> {
    let (key, pair) = leaf.stored(at);
    let large = pair.large().zip(secret);
    large.map_or(Ok(()), |(large, secret)| large.audit(secret))?;
    let Some(stored) = leaf.stored_contribution(at) else { return Ok(()) };
    let computed = if large.is_some() { kept_digest_of(key, &pair, secret) } else { digest_of(key, &pair, secret) };
    require(stored == computed.sum, Corruption::Pairs)
}

fn require(holds: bool, otherwise: Corruption) -> Result<(), Corruption> {
    if holds { Ok(()) } else { Err(otherwise) }
}

#[cfg(test)]
impl Tree {
    /// Flips a bit in the record of `key`, `from_end` bytes before its last one, as faulty memory
    /// would: no sum changes.
    pub(crate) fn flip_bit(&mut self, key: &[u8], from_end: usize) {
        let mut node = triomphe::Arc::make_mut(&mut self.root.node);
        loop {
            match node {
                Node::Leaf(leaf) => return leaf.flip_bit(leaf.find(key).expect("the key is present"), from_end),
                Node::Inner(children) => {
                    let at = children.child_of(key);
                    node = triomphe::Arc::make_mut(&mut children.at_mut(at).node);
                }
            }
        }
    }

    /// Makes the second child of the root begin at another key, or have another count.
    pub(crate) fn damage_root(&mut self, from: Option<&[u8]>) {
        let Node::Inner(children) = triomphe::Arc::make_mut(&mut self.root.node) else { panic!("too few pairs") };
        match from {
            Some(from) => children.at_mut(1).from = from.into(),
            None => children.at_mut(1).digest.count ^= 1,
        }
    }
}
