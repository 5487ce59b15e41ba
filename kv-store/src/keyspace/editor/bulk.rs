//! Fills an empty hash, set or sorted set at once.
//!
//! The result is the state that adding one element after the other gives. But that would search
//! the packed form for each, change the form twice, and descend a tree for each.

use super::{Content, Editor, has_room};
use crate::base::integer::parse_integer;
use crate::base::kind::Layout;
use crate::base::score::Score;
use crate::outcome::Outcome;
use crate::storage::large::CollectionBuilder;
use crate::storage::large::element::{ELEMENT_OVERHEAD_BYTES, NAME_HASH_BYTES, name_hash};
use crate::storage::packed;

/// Up to so many elements are added one after the other just as quickly.
const FEW_COUNT_MAX: usize = 16;
/// Members that count more than this in the large form cannot be packed.
const ALWAYS_LARGE_BYTES: u64 = 2 * packed::BYTES_MAX as u64 + packed::WIDE_COUNT_MAX * large_bytes(b"", true);

/// A field or member.
#[derive(Clone, Copy)]
pub(crate) struct Named<'a> {
    name: &'a [u8],
    value: &'a [u8],
    score: Option<Score>,
}

impl<'a> Named<'a> {
    pub(crate) fn field(name: &'a [u8], value: &'a [u8]) -> Named<'a> {
        Named { name, value, score: None }
    }

    /// Only the member of a sorted set has a score.
    pub(crate) fn member(name: &'a [u8], score: Option<Score>) -> Named<'a> {
        Named { name, value: b"", score }
    }

    /// What its key in the large form has before the name.
    fn head(&self) -> u64 {
        self.score.map_or_else(|| name_hash(self.name).into(), |score| u64::from_be_bytes(score.to_bytes()))
    }
}

impl Editor {
    /// Adds all these elements if the collection is empty, and they are many and distinct.
    /// Otherwise it changes nothing, and returns `false`.
    pub(crate) fn fill<'a>(&mut self, all: impl ExactSizeIterator<Item = Named<'a>> + Clone) -> bool {
        let is_reported = self.edits.is_some() || self.fields.is_some();
        if all.len() <= FEW_COUNT_MAX || self.elements().len() > 0 || is_reported {
            return false;
        }

        let kind = self.elements().kind();
        let count = all.len() as u64;
        let may_be_long = count <= packed::long_count_max(kind, self.level)
            && all.clone().all(|element| packed::is_short(kind, (element.name, element.value)));
        let content = if may_be_long || count <= packed::COUNT_MAX {
            self.packed_of(all.collect(), may_be_long)
        } else {
            self.large_of(all)
        };
        let Some(content) = content else { return false };
        self.content = content;
        self.mark_changed();
        true
    }

    /// A sorted set with more members is certain to exceed `room_bytes`.
    pub(crate) fn members_count_max(room_bytes: u64) -> u64 {
        room_bytes.max(ALWAYS_LARGE_BYTES) / large_bytes(b"", true)
    }

    /// Fills an empty set or sorted set with distinct members. It stops as soon as the result is
    /// certain to exceed `room_bytes`.
    pub(crate) fn filled<'m>(
        mut self,
        members: impl Iterator<Item = (&'m [u8], Option<Score>)>,
        room_bytes: u64,
    ) -> Result<Editor, Outcome> {
        let mut left_bytes = room_bytes.max(ALWAYS_LARGE_BYTES);
        let fitting = members.map(|(member, score)| {
            left_bytes = left_bytes.checked_sub(large_bytes(member, score.is_some()))?;
            Some(Named::member(member, score))
        });
        let members: Vec<_> = fitting.collect::<Option<_>>().ok_or(Outcome::OutOfMemory)?;

        if !self.fill(members.iter().copied()) {
            for Named { name, score, .. } in members {
                match score {
                    Some(score) => self.put_score(name, None, score),
                    None => _ = self.put(name, b""),
                }
            }
        }
        Ok(self)
    }

    /// `None` if a name comes twice.
    fn large_of<'a>(&self, all: impl Iterator<Item = Named<'a>>) -> Option<Content> {
        let mut sorted: Vec<_> = all.map(|element| (element.head(), element.name, element.value)).collect();
        // The members of each source of a union come in order, and this sort merges such runs.
        sorted.sort_by_key(|(head, name, _)| (*head, *name));

        let kind = self.elements().kind();
        let head_bytes = if kind.layout() == Layout::ScoredNames { Score::BYTES } else { NAME_HASH_BYTES };
        let mut builder = CollectionBuilder::new(kind, &self.secret);
        let mut key = Vec::new();
        for (head, name, value) in sorted {
            key.clear();
            key.extend_from_slice(&head.to_be_bytes()[size_of::<u64>() - head_bytes..]);
            key.extend_from_slice(name);
            builder.push(&key, value, None).then_some(())?;
        }
        builder.finish().map(Content::Large)
    }

    /// `None` if a name comes twice, or the elements might outgrow the packed form. Also for a set
    /// that has other members beside integers, whose places depend on the members before them.
    fn packed_of(&self, mut all: Vec<Named<'_>>, may_be_long: bool) -> Option<Content> {
        let kind = self.elements().kind();
        let empty = packed::empty(kind);
        let fits = match kind.layout() {
            Layout::Names if may_be_long => {
                all.sort_by_cached_key(|member| parse_integer(member.name));
                true
            }
            Layout::ScoredNames => {
                all.sort_unstable_by_key(|member| (member.head(), member.name));
                has_room(
                    empty,
                    all.iter().map(|member| packed::LENGTHS_BYTES_MAX + Score::BYTES + member.name.len()).sum(),
                )
            }
            _ => may_be_long,
        };
        if !fits || has_repeated_name(&all) {
            return None;
        }

        let mut bytes = empty.to_vec();
        for Named { name, value, score } in all {
            let scored = score.map(|score| score.key(name));
            let end = packed::end(&bytes);
            packed::replace(&mut bytes, end, Some((scored.as_deref().unwrap_or(name), value)));
        }
        Some(Content::Packed(bytes))
    }
}

fn has_repeated_name(all: &[Named<'_>]) -> bool {
    let mut names: Vec<_> = all.iter().map(|element| (name_hash(element.name), element.name)).collect();
    names.sort_unstable();
    !names.is_sorted_by(|a, b| a < b)
}

/// What a member counts against the memory limit in the large form. One with a score is in two
/// trees.
const fn large_bytes(member: &[u8], has_score: bool) -> u64 {
    let named_bytes = (NAME_HASH_BYTES + member.len()) as u64 + ELEMENT_OVERHEAD_BYTES;
    let scored_bytes = (2 * Score::BYTES + member.len()) as u64 + ELEMENT_OVERHEAD_BYTES;
    if has_score { named_bytes + scored_bytes } else { named_bytes }
}
