//! What the ops of several types of collections share.

use bytes::Bytes;
use sha2::{Digest as _, Sha256};

use crate::base::fields::Fields;
use crate::base::kind::Kind;
use crate::base::limits::OUTCOME_BYTES_MAX;
use crate::base::ranks::End;
use crate::base::score::Score;
use crate::keyspace::applying::Applying;
use crate::keyspace::editor::{Content, Editor};
use crate::keyspace::results::Fingerprint;
use crate::outcome::Outcome;
use crate::storage::elements::Elements;

/// An op that takes more elements than this may be slow.
pub(super) const QUICK_COUNT_MAX: u64 = 1000;

/// What an op does beside changing the elements of its key.
pub(crate) enum Reach<'o, 'a> {
    /// Nothing, and it is quick.
    Quick,
    /// Nothing, but it may look at many elements.
    Slow,
    /// It may change these keys too.
    Also(&'o [&'a [u8]], Pace),
    /// It replaces the key by what it computes from other keys.
    Replaces,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Pace {
    Quick,
    Slow,
}

impl Pace {
    pub(super) fn of_count(count: u64) -> Pace {
        if count > QUICK_COUNT_MAX { Pace::Slow } else { Pace::Quick }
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
        self.edit(key, kind, |editor| {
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
            editor.remove_ranks(ranks);
            Outcome::Popped { key: position, elements, scores }
        })
    }

    /// Removes members, and counts those that were present.
    pub(super) fn remove_names(&mut self, key: &[u8], kind: Kind, names: &[&[u8]]) -> Result<Outcome, Outcome> {
        self.edit(key, kind, |editor| Outcome::Count(names.iter().filter(|name| editor.remove(name)).count() as u64))
    }

    /// Makes the result of an op on these sources the value of `key`: a prepared one, or that of
    /// `build`. `write` encodes the op.
    pub(super) fn store_result(
        &mut self,
        key: &[u8],
        (kind, sources): (Kind, &[&[u8]]),
        write: impl FnOnce(&mut Fields<'_, Vec<u8>>),
        build: impl FnOnce(&Self) -> Result<Editor, Outcome>,
    ) -> Result<Outcome, Outcome> {
        let fingerprint = self.fingerprint(sources, |out| write(out.u8(kind as u8)));
        let result = match fingerprint.and_then(|fingerprint| self.results().take(fingerprint)) {
            Some(built) => self.editor_of(built),
            None => build(self)?,
        };
        if let (Some(fingerprint), Content::Large(collection)) = (fingerprint, &result.content) {
            let state_bytes = self.memory_bytes();
            self.results().keep(fingerprint, collection, state_bytes);
        }
        self.replace(key, result)
    }

    /// `None` if no source is large, or one is a string.
    fn fingerprint(&self, sources: &[&[u8]], write: impl FnOnce(&mut Fields<'_, Vec<u8>>)) -> Option<Fingerprint> {
        let sources = sources.iter().map(|key| self.live(key).map_or(Some(None), |pair| pair.elements().map(Some)));
        let sources: Vec<Option<Elements<'_>>> = sources.collect::<Option<_>>()?;
        sources.iter().find(|source| matches!(source, Some(Elements::Large(_))))?;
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
                    hash.update(large.elements().total().sum.to_bytes());
                }
            }
        }
        Some(hash.finalize().into())
    }
}
