//! Picks the first matches of an order, or counts groups of matches, without reading them.
//!
//! Ties break by key, as in a scan.

use bytes::Bytes;
use roaring::RoaringBitmap;

use super::Tables;
use super::column::{Column, Values};
use super::postings::{Dictionary, Id, Postings, Union};
use super::scorer::Scorer;
use super::selection::entries_count_max;
use crate::budget::{Budget, TOO_LARGE};
use crate::error::Result;
use crate::planted::{self, Mistake};
use crate::value::Value;

/// So many matches are gathered beyond twice the wanted number, before the last ones are dropped.
const SLACK_COUNT: usize = if cfg!(test) { 2 } else { 32 };

pub(super) struct Collector<'a> {
    pub(super) tables: &'a Tables,
    pub(super) budget: &'a Budget,
}

/// Values of a field, each with the number of documents that have it.
pub(crate) type Groups = Vec<(Value, u64)>;

impl Collector<'_> {
    /// The number of all matches, and those with the highest scores. Each score is multiplied by
    /// the `factor`.
    pub(super) fn by_score(&self, count: usize, scorer: Scorer<'_>, factor: f64) -> Result<(u64, Vec<(Id, f64)>)> {
        let mut total_count = 0;
        let mut best = Vec::new();
        let mut threshold = f64::NEG_INFINITY;
        scorer.run(|start, scores| {
            let matches_count = scores.ids.count();
            total_count += matches_count as u64;
            scores.ids.for_each(|at| {
                let score = factor * scores.values[at];
                if score < threshold {
                    return;
                }
                best.push(((start + at) as Id, score));
                if best.len() > count.saturating_mul(2).saturating_add(SLACK_COUNT) {
                    threshold = self.keep_best(count, &mut best);
                }
            });
            self.budget.spend(matches_count)?;
            if size_of_val(&best[..]) <= self.budget.left_bytes() { Ok(()) } else { Err(TOO_LARGE) }
        })?;

        self.keep_best(count, &mut best);
        Ok((total_count, best))
    }

    /// Drops all but so many matches. Returns a score below which no other can be among them.
    #[inline(never)]
    fn keep_best(&self, count: usize, best: &mut Vec<(Id, f64)>) -> f64 {
        if best.len() <= count {
            return f64::NEG_INFINITY;
        }

        let key = |id: &Id| self.tables.directory.key(*id);
        let (_, (_, threshold), _) = best.select_nth_unstable_by(count, |(one, score), (other, other_score)| {
            Value::order_of_numbers(*other_score, *score).then_with(|| key(one).cmp(key(other)))
        });
        let threshold = *threshold;
        best.truncate(count);
        threshold
    }

    /// The documents with the first keys.
    pub(super) fn by_key(&self, count: usize, ids: RoaringBitmap) -> Result<RoaringBitmap> {
        if ids.len() <= count as u64 {
            return Ok(ids);
        }

        // If they are spread evenly, the first ones come soon.
        let directory = &self.tables.directory;
        let mut first = Vec::new();
        for id in directory.in_key_order().take(ids.len() as usize) {
            if first.len() == count {
                break;
            }
            self.budget.spend(8)?;
            if ids.contains(id) {
                first.push(id);
            }
        }

        if first.len() < count {
            self.budget.check_room(ids.len() as usize * size_of::<Id>())?;
            self.budget.spend(ids.len() as usize * 8)?;
            first = ids.iter().collect();
            first.select_nth_unstable_by_key(count, |id| directory.key(*id));
            first.truncate(count);
        }
        first.sort_unstable();
        Ok(first.into_iter().collect())
    }

    /// Some of these documents, among which are the first ones in the order of a field.
    pub(super) fn by_field(
        &self,
        count: usize,
        column: &Column,
        is_descending: bool,
        ids: RoaringBitmap,
    ) -> Result<RoaringBitmap> {
        if let Values::Numbers { ranks, several } = &column.values {
            // These sort by their first number, which the column does not know.
            let unranked = self.among(several, &ids)?;
            let ranked = ranks.range(0..=u64::MAX);
            let ids = ids - &unranked;
            let first =
                if is_descending { self.by_rank(count, ranked.rev(), ids)? } else { self.by_rank(count, ranked, ids)? };
            return Ok(first | unranked);
        }

        let Some(texts) = &column.sort_texts else { return Ok(ids) };
        let unranked = self.among(&texts.unranked, &ids)?;
        let plain = self.among(&texts.plain, &ids)?;
        let mut first = self.by_text(count, &texts.others, is_descending, ids - &plain - &unranked)?;
        if let Values::Tags(tags) = &column.values {
            first |= self.by_text(count, tags, is_descending, plain)?;
        }
        Ok(first | unranked)
    }

    fn by_text(
        &self,
        count: usize,
        texts: &Dictionary,
        is_descending: bool,
        ids: RoaringBitmap,
    ) -> Result<RoaringBitmap> {
        fn entries<'a>(texts: impl Iterator<Item = (&'a [u8], &'a Postings)>) -> impl Iterator<Item = (u64, Id)> {
            (0..).zip(texts).flat_map(|(rank, (_, postings))| postings.iter().map(move |id| (rank, id)))
        }

        if is_descending {
            self.by_rank(count, entries(texts.iter().rev()), ids)
        } else {
            self.by_rank(count, entries(texts.iter()), ids)
        }
    }

    /// The first of these documents in the order of the entries, in which each has at most one.
    /// Those without an entry are last. Returns all if it is cheaper to read them.
    fn by_rank(
        &self,
        count: usize,
        entries: impl Iterator<Item = (u64, Id)>,
        ids: RoaringBitmap,
    ) -> Result<RoaringBitmap> {
        if ids.len() <= count as u64 {
            return Ok(ids);
        }

        let entries_count_max = entries_count_max(&ids);
        let mut found = Vec::new();
        let mut tie_start = 0;
        let mut last_rank = None;
        for (passed_count, (rank, id)) in entries.enumerate() {
            if found.len() >= count && (last_rank != Some(rank) || planted::is(Mistake::TiesCut)) {
                break;
            }
            if passed_count == entries_count_max {
                return Ok(ids);
            }
            self.budget.spend(8)?;
            if ids.contains(id) {
                if last_rank.replace(rank) != Some(rank) {
                    tie_start = found.len();
                }
                found.push(id);
            }
        }

        let is_enough = found.len() >= count;
        let (before, tie) = found.split_at(if is_enough { tie_start } else { found.len() });
        let before = self.set_of(before)?;
        let tie = if is_enough { self.set_of(tie)? } else { ids - &before };
        Ok(self.by_key(count.saturating_sub(before.len() as usize), tie)? | before)
    }

    /// Groups these documents by a field. Also returns those that only a read can assign.
    pub(super) fn groups(&self, column: &Column, ids: RoaringBitmap) -> Result<(Groups, RoaringBitmap)> {
        let Some(texts) = &column.sort_texts else { return Ok((Groups::new(), ids)) };
        let mut unread = self.among(&texts.unranked, &ids)?;
        let plain = self.among(&texts.plain, &ids)?;
        let others = ids - &plain - &unread;

        let mut groups = Groups::new();
        match self.count_texts(&texts.others, &others, &mut groups)? {
            None => unread |= others,
            Some(count) if count < others.len() => groups.push((Value::Absent, others.len() - count)),
            Some(_) => {}
        }
        if let Values::Tags(tags) = &column.values
            && self.count_texts(tags, &plain, &mut groups)?.is_none()
        {
            unread |= plain;
        }
        Ok((groups, unread))
    }

    /// Adds a group for each text of these documents, and returns how many have one. `None` if it
    /// is cheaper to read them.
    fn count_texts(&self, texts: &Dictionary, ids: &RoaringBitmap, groups: &mut Groups) -> Result<Option<u64>> {
        if texts.count() > entries_count_max(ids) {
            return Ok(None);
        }

        let mut total_count = 0;
        for (text, postings) in texts.iter() {
            let count = postings.count_among(ids, self.budget)?;
            if count > 0 {
                self.budget.hold(2 * size_of::<(Value, u64)>() + text.len())?;
                groups.push((Value::Text(Bytes::copy_from_slice(text)), count));
                total_count += count;
            }
        }
        Ok(Some(total_count))
    }

    fn among(&self, postings: &Postings, ids: &RoaringBitmap) -> Result<RoaringBitmap> {
        let mut union = Union::default();
        union.add(postings, self.budget)?;
        Ok(union.within(ids))
    }

    fn set_of(&self, ids: &[Id]) -> Result<RoaringBitmap> {
        let mut union = Union::default();
        for id in ids {
            union.add_id(*id, self.budget)?;
        }
        Ok(union.finish())
    }
}
