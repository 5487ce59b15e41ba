//! Builds a large collection from its elements in order, in O(n) but for sorting its index.

use super::element::{self, delivery_key, index_entry, name_hash, number_of};
use super::flat::FlatBuf;
use super::trees::Trees;
use super::{LargeBuf, LargeRef};
use crate::base::kind::{Kind, Layout};
use crate::base::score::Score;
use crate::storage::digest::Secret;
use crate::storage::stream_records;
use crate::storage::tree::{Builder, UnsortedBuilder};
use crate::storage::value::StoredValueRef;

pub(crate) struct CollectionBuilder {
    /// All elements, until they are too many for it.
    few: FlatBuf,
    many: Option<Box<TreesBuilder>>,
    last_key: Option<Vec<u8>>,
}

struct TreesBuilder {
    trees: Trees,
    keyed: Builder,
    index: UnsortedBuilder,
    by_delivery: UnsortedBuilder,
}

impl CollectionBuilder {
    pub(crate) fn new(kind: Kind, secret: &Secret) -> CollectionBuilder {
        CollectionBuilder { few: FlatBuf::new(kind, secret), many: None, last_key: None }
    }

    /// Adds an element. Returns `false` if it is not valid, or not after the previous one.
    #[must_use]
    pub(crate) fn push(&mut self, key: &[u8], value: &[u8], deadline_ms: Option<u64>) -> bool {
        let is_named =
            || key.split_first_chunk().is_some_and(|(hash, name)| u32::from_be_bytes(*hash) == name_hash(name));
        let kind = self.few.as_ref().kind();
        let is_valid = match kind.layout() {
            Layout::NamedValues => is_named(),
            _ if deadline_ms.is_some() => false,
            Layout::Bytes => false,
            Layout::Keyed => true,
            Layout::Names => is_named() && value.is_empty(),
            Layout::Sequence => key.len() == size_of::<u64>(),
            Layout::ScoredNames => Score::split_key(key).is_some() && value.is_empty(),
            Layout::Records => stream_records::is_valid(key, value),
        };
        if !is_valid || self.last_key.as_deref() >= Some(key) {
            return false;
        }
        key.clone_into(self.last_key.get_or_insert_default());
        if self.many.is_none() && self.few.has_room(key, value) {
            self.few.insert(key, element::of(value, deadline_ms));
            return true;
        }
        let many = self.many.get_or_insert_with(|| {
            let trees = Trees::new(kind, self.few.secret());
            let keyed = Builder::new(Some(self.few.secret().clone()));
            let (index, by_delivery) = Default::default();
            let mut many = Box::new(TreesBuilder { trees, keyed, index, by_delivery });
            self.few.as_ref().elements().for_each(|(key, element)| many.push(key, element));
            many
        });
        many.push(key, element::of(value, deadline_ms));
        true
    }

    /// `None` if there are no elements, a member came twice, or a stream has no head.
    pub(crate) fn finish(self) -> Option<LargeBuf> {
        let built = match self.many {
            Some(many) => many.finish()?,
            None => Some(self.few).filter(has_distinct_members).map(LargeBuf::Flat)?,
        };
        let is_whole = |large: LargeRef<'_>| match large.kind().layout() {
            Layout::Records => large.get(&[stream_records::HEAD]).is_some(),
            _ => large.len() > 0,
        };
        is_whole(built.as_ref()).then_some(built)
    }
}

fn has_distinct_members(few: &FlatBuf) -> bool {
    let sorted_set = Some(few.as_ref()).filter(|flat| flat.kind().layout() == Layout::ScoredNames);
    let mut members: Vec<_> = sorted_set.into_iter().flat_map(|flat| flat.named()).map(|(name, _)| name).collect();
    members.sort_unstable();
    members.is_sorted_by(|a, b| a < b)
}

impl TreesBuilder {
    fn push(&mut self, key: &[u8], element: StoredValueRef<'_>) {
        if number_of(self.trees.kind, key).is_some() {
            return self.trees.insert(key, element);
        }
        assert!(self.keyed.push(key, &element), "the keys are in order");
        if let Some((key, value)) = index_entry(self.trees.kind, key, &element) {
            self.index.push(&key, value);
        }
        if let Some(key) = delivery_key(self.trees.kind, key, &element) {
            self.by_delivery.push(&key, b"");
        }
    }

    fn finish(self) -> Option<LargeBuf> {
        let TreesBuilder { mut trees, keyed, index, by_delivery } = self;
        [trees.keyed, trees.index, trees.by_delivery] = [keyed.finish(), index.finish()?, by_delivery.finish()?]
            .map(|tree| (tree.total().count > 0).then_some(tree));
        Some(LargeBuf::Trees(trees.into()))
    }
}
