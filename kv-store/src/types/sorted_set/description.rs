//! A sorted set as edits, and its edits as ops.

use std::collections::BTreeSet;
use std::ops::Range;

use bytes::Bytes;

use super::{ScoreCondition, SortedRange, SortedSetOp, SortedSetRef};
use crate::base::kind::Kind;
use crate::base::score::Score;
use crate::keyspace::journal::mutation::{Edit, owned};
use crate::types::piece::{Extent, Piece, Visit, in_chunks, in_slices};

impl SortedSetRef<'_> {
    pub(crate) fn describe<E>(self, extent: Extent, visit: Visit<'_, E>) -> Result<(), E> {
        let members = extent.ordered(self.range(0..self.len())).map(|(member, score)| (owned(member), score));
        in_chunks(members, |(member, _)| member.len(), |members| visit(Piece::Edit(Edit::Scores(members))))
    }

    /// Edits that make these members of a copy equal to its own.
    pub(crate) fn describe_names(self, names: &BTreeSet<Bytes>) -> Vec<Edit> {
        let mut scores = Vec::new();
        let mut removed = Vec::new();
        for name in names {
            match self.score(name) {
                Some(score) => scores.push((name.clone(), score)),
                None => removed.push(name.clone()),
            }
        }
        vec![Edit::Scores(scores), Edit::NamesRemoved(Kind::SortedSet, removed)]
    }
}

impl<'a> SortedSetOp<'a> {
    pub(crate) fn scoring<E>(
        members: &'a [(Bytes, Score)],
        mut visit: impl FnMut(Self) -> Result<(), E>,
    ) -> Result<(), E> {
        let members = members.iter().map(|(member, score)| (&member[..], *score));
        let add = |members| visit(SortedSetOp::Add { members, condition: ScoreCondition::default() });
        in_chunks(members, |(member, _)| member.len(), add)
    }

    pub(crate) fn removing<E>(members: &'a [Bytes], mut visit: impl FnMut(Self) -> Result<(), E>) -> Result<(), E> {
        in_slices(members, |members| visit(SortedSetOp::Remove { members }))
    }

    pub(crate) fn removing_ranks(ranks: &Range<u64>) -> Self {
        SortedSetOp::RemoveRange(SortedRange::Indexes(ranks.start as i64, ranks.end as i64 - 1))
    }

    /// Whether descriptions become ops of this form.
    pub(crate) fn builds(&self) -> bool {
        matches!(self, SortedSetOp::Add { .. })
    }
}
