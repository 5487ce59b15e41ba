//! `FT.TAGVALS`: the distinct tags of a field in all documents.

use std::collections::BTreeSet;

use bytes::Bytes;
use kv_node_resp::Frame;

use crate::budget::Budget;
use crate::definition::{FieldKind, Flag};
use crate::error::{Result, mistake};
use crate::index::Index;
use crate::parts::{Part, PartRow};
use crate::words::Words;

/// A row for each tag, which is its key, in order. The only word of the request names the field.
pub(crate) fn part(index: &Index, words: &[Bytes]) -> Result<Part> {
    let place = index.definition.position(Words::new(words).value()?).ok_or_else(|| mistake("No such field"))?;
    let field = &index.definition.fields[place];
    if !matches!(field.kind, FieldKind::Tag { .. }) {
        return Err(mistake("Not a tag field"));
    }
    if field.has(Flag::NoIndex) {
        return Ok(Part::default());
    }

    let budget = &Budget::start(index.limits, None)?;
    let mut tags = BTreeSet::<Bytes>::new();
    let mut add = |tag: &[u8]| {
        budget.spend(32)?;
        if (!tag.is_empty() || field.has(Flag::IndexEmpty)) && !tags.contains(tag) {
            budget.hold(size_of::<PartRow>() + tag.len())?;
            tags.insert(Bytes::copy_from_slice(tag));
        }
        Ok(())
    };

    let unknown = index.look_up(budget, |lookup| lookup.for_each_tag(place, &mut add))?.map(|((), unknown)| unknown);
    index.for_each_document(unknown.as_deref(), budget, &mut |document| {
        if index.is_indexed(&document, budget)? {
            document.any_tag(field, budget, |tag| add(tag).map(|()| false))?;
        }
        Ok(())
    })?;

    let rows: Vec<PartRow> = tags.into_iter().map(|key| PartRow { key, ..PartRow::default() }).collect();
    Ok(Part { total_count: rows.len() as u64, rows })
}

/// The rows are in order, and several shards can have the same.
pub(crate) fn reply(Part { mut rows, .. }: Part) -> Frame {
    rows.dedup_by(|one, other| one.key == other.key);
    Frame::Set(rows.into_iter().map(|row| Frame::Bulk(row.key)).collect())
}
