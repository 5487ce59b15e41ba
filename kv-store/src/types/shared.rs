//! What the ops of several types of collections share.

use bytes::Bytes;
use sha2::{Digest as _, Sha256};

use crate::base::fields::Fields;
use crate::base::kind::Kind;
use crate::base::limits::OUTCOME_BYTES_MAX;
use crate::base::ranks::End;
use crate::base::score::Score;
use crate::keyspace::applying::Applying;
use crate::keyspace::applying::report::Notices;
use crate::keyspace::editor::{Content, Editor};
use crate::keyspace::results::Fingerprint;
use crate::outcome::Outcome;
use crate::storage::elements::Elements;
use crate::storage::large::LargeBuf;

/// An op that takes more elements than this may be slow.
pub(crate) const QUICK_COUNT_MAX: u64 = 1000;

/// What can be said of an op on a collection without applying it.
#[derive(Clone, Copy)]
pub(crate) struct Reach<'o, 'a> {
    /// The keys that it may change beside its own.
    pub(crate) others: &'o [&'a [u8]],
    /// Whether it replaces its key by what it computes from other keys.
    pub(crate) replaces: bool,
    /// Whether it may look at many elements that it does not list.
    pub(crate) is_slow: bool,
    /// How many elements it may change that it does not list, and that are not next to each other.
    pub(crate) scattered_count: u64,
}

impl<'o, 'a> Reach<'o, 'a> {
    pub(crate) const QUICK: Self = Reach { others: &[], replaces: false, is_slow: false, scattered_count: 0 };
    pub(crate) const SLOW: Self = Reach { is_slow: true, ..Reach::QUICK };
    pub(crate) const REPLACES: Self = Reach { replaces: true, scattered_count: u64::MAX, ..Reach::SLOW };

    /// An op that takes up to `count` consecutive elements of its key, or of `others`.
    pub(crate) fn taking(count: u64, others: &'o [&'a [u8]]) -> Self {
        Reach { others, is_slow: count > QUICK_COUNT_MAX, ..Reach::QUICK }
    }
}

/// Copies of these elements, if an outcome has room for them and their scores. Otherwise it copies
/// none, and stops at the first one that does not fit.
pub(super) fn copies_for_outcome<'a>(elements: impl Iterator<Item = &'a [u8]>) -> Option<Vec<Bytes>> {
    const OVERHEAD_BYTES: usize = 16;
    let mut left_bytes = OUTCOME_BYTES_MAX - OVERHEAD_BYTES;
    let fitting = elements.map(|element| {
        left_bytes = left_bytes.checked_sub(element.len() + OVERHEAD_BYTES)?;
        Some(element)
    });
    Some(fitting.collect::<Option<Vec<_>>>()?.into_iter().map(Bytes::copy_from_slice).collect())
}

impl Applying<'_> {
    /// Takes elements from the first of these lists or sorted sets that is present.
    pub(super) fn pop(
        &mut self,
        kind: Kind,
        first: &[u8],
        others: &[&[u8]],
        end: End,
        count: u64,
    ) -> Result<Outcome, Outcome> {
        let mut keys = (0..).zip([first].into_iter().chain(others.iter().copied()));
        let Some((position, key)) = keys.find(|(_, key)| self.live(key).is_some()) else { return Ok(Outcome::NotDone) };
        let notices: Notices = match (kind, end) {
            (Kind::List, End::Front) => &["lpop"],
            (Kind::List, End::Back) => &["rpop"],
            (_, End::Front) => &["zpopmin"],
            (_, End::Back) => &["zpopmax"],
        };
        self.edit(key, kind, notices, |editor| {
            let ranks = end.ranks(count, editor.elements().len());
            let mut scores = Vec::new();
            let elements = editor.elements().range(ranks.clone()).map(|(key, value)| {
                let Some((member, score)) = Score::split_key(key) else { return value };
                scores.push(score);
                member
            });
            let Some(mut elements) = copies_for_outcome(elements) else { return Outcome::TooLarge };
            if end == End::Back {
                elements.reverse();
                scores.reverse();
            }
            if kind == Kind::List {
                editor.pop(end, count)
            } else {
                editor.remove_members(ranks)
            }
            Outcome::Popped { key: position, elements, scores }
        })
    }

    /// Removes members, and counts those that were present.
    pub(super) fn remove_names(
        &mut self,
        key: &[u8],
        kind: Kind,
        notices: Notices,
        names: &[&[u8]],
    ) -> Result<Outcome, Outcome> {
        self.edit(key, kind, notices, |editor| {
            Outcome::Count(names.iter().filter(|name| editor.remove(name)).count() as u64)
        })
    }

    /// Makes the result of an op on these sources the value of `key`: a prepared one, or that of
    /// `build`. `write` encodes the op.
    pub(super) fn store_result(
        &mut self,
        key: &[u8],
        (kind, sources): (Kind, &[&[u8]]),
        notices: Notices,
        write: impl FnOnce(&mut Fields<'_, Vec<u8>>),
        build: impl FnOnce(&Self) -> Result<Editor, Outcome>,
    ) -> Result<Outcome, Outcome> {
        let fingerprint = self.fingerprint(sources, |out| write(out.u8(kind as u8)));
        let result = match fingerprint.and_then(|fingerprint| self.results().take(fingerprint)) {
            Some(built) => self.editor_of(LargeBuf::Trees(built)),
            None => build(self)?,
        };
        if let (Some(fingerprint), Content::Large(LargeBuf::Trees(collection))) = (fingerprint, &result.content) {
            let state_bytes = self.memory_bytes();
            self.results().keep(fingerprint, collection, state_bytes);
        }
        self.replace(key, notices, result)
    }

    /// `None` if no source is large, one is a string, or the store has no sums.
    fn fingerprint(&self, sources: &[&[u8]], write: impl FnOnce(&mut Fields<'_, Vec<u8>>)) -> Option<Fingerprint> {
        let sources = sources.iter().map(|key| self.live(key).map_or(Some(None), |stored| stored.elements().map(Some)));
        let sources: Vec<Option<Elements<'_>>> = sources.collect::<Option<_>>()?;
        if !self.store.has_sums() || !sources.iter().any(|source| matches!(source, Some(Elements::Large(_)))) {
            return None;
        }
        let mut encoded = Vec::new();
        write(&mut Fields::new(&mut encoded));
        let mut hash = Sha256::new().chain_update(self.level().to_le_bytes()).chain_update(encoded);
        // Each of these forms says its own length.
        for source in sources {
            match source {
                None => hash.update([0]),
                Some(Elements::Packed(bytes)) => hash.update(bytes),
                Some(Elements::Large(large)) => {
                    hash.update([u8::MAX, large.kind() as u8]);
                    hash.update(large.sum(self.secret()).to_bytes());
                }
            }
        }
        Some(hash.finalize().into())
    }
}
