//! What one shard contributes to a request, and the request on the parts of all shards.
//!
//! ```text
//! part  := total:u64  count:u32  count x row                       numbers are big-endian
//! row   := key:text  distance:value  count:u32  count x value  count:u32  count x (name:text  value)
//! value := 0 (absent) | 1 (null) | 2 f64 | 3 f64 text | 4 text
//! text  := bytes:u32  bytes
//! ```

use std::time::Duration;

use bytes::{Buf, BufMut, Bytes};
use kv_node_resp::{Frame, Protocol};

use crate::aggregate::{Aggregation, Rows};
use crate::budget::{Budget, Limits, TOO_LARGE};
use crate::definition::Definition;
use crate::error::{Result, mistake};
use crate::index::{Index, Searchable};
use crate::info::Census;
use crate::query::Query;
use crate::reply::{self, Properties};
use crate::scan::Hit;
use crate::search::Search;
use crate::tag_values;
use crate::value::Value;

/// A request whose answer needs the documents of all shards.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Question {
    /// `FT.SEARCH`
    Search,
    /// `FT.AGGREGATE`
    Aggregate,
    /// `FT.INFO`
    Info,
    /// `FT.TAGVALS`
    TagValues,
}

/// The parts that shards have made for one request, each of other documents.
pub struct Parts {
    definition: Definition,
    limits: Limits,
    encoded: Vec<Bytes>,
}

#[derive(Default)]
pub(crate) struct Part {
    /// The number of hits, including those without a row.
    pub(crate) total_count: u64,
    pub(crate) rows: Vec<PartRow>,
}

#[derive(Clone, Default)]
pub(crate) struct PartRow {
    pub(crate) key: Bytes,
    /// The distance to the vector of `KNN`.
    pub(crate) distance: Value,
    pub(crate) values: Vec<Value>,
    pub(crate) properties: Properties,
}

impl Question {
    /// The `TIMEOUT` among the words of a request, if they are valid and have one.
    pub fn timeout(self, words: &[Bytes]) -> Option<Duration> {
        match self {
            Question::Search => Search::timeout(words),
            Question::Aggregate => Aggregation::timeout(words),
            Question::Info | Question::TagValues => None,
        }
    }
}

impl Index {
    /// The part of its documents in the answer to a request.
    pub fn part(&self, question: Question, words: &[Bytes]) -> Result<Bytes> {
        let part = match question {
            Question::Search => Search::new(words, &self.definition, self.limits)?.part(self)?,
            Question::Aggregate => Aggregation::new(words, &self.definition, self.limits)?.part(self)?,
            Question::Info => Census::of(self)?.into_part(),
            Question::TagValues => tag_values::part(self, words)?,
        };
        Ok(part.encode())
    }
}

impl Parts {
    /// The parts must have been made under this definition, and for the request that follows.
    pub fn new(definition: Definition, limits: Limits, encoded: Vec<Bytes>) -> Parts {
        Parts { definition, limits, encoded }
    }

    /// The rows of all parts, in the order in which one scan would find them.
    fn merge(&self, query: Option<&Query>, budget: &Budget) -> Result<Part> {
        let mut all = Part::default();
        for encoded in &self.encoded {
            budget.hold(encoded.len())?;
            all.decode_more(&mut encoded.clone(), budget).ok_or_else(|| match budget.left_bytes() {
                0 => TOO_LARGE,
                _ => mistake("another shard has sent a result that this release does not understand"),
            })?;
        }
        all.rows.sort_by(|one, other| one.distance.cmp(&other.distance).then_with(|| one.key.cmp(&other.key)));
        if let Some(nearest) = query.and_then(|query| query.nearest) {
            all.rows.truncate(nearest.count);
            all.total_count = all.rows.len() as u64;
        }
        Ok(all)
    }
}

impl Searchable for Parts {
    fn definition(&self) -> &Definition {
        &self.definition
    }

    fn search(&self, words: &[Bytes], protocol: Protocol) -> Result<Frame> {
        let search = Search::new(words, &self.definition, self.limits)?;
        Ok(search.answer_from(self.merge(Some(&search.query), &search.budget)?, protocol))
    }

    fn aggregate(&self, words: &[Bytes]) -> Result<Rows> {
        let aggregation = Aggregation::new(words, &self.definition, self.limits)?;
        aggregation.answer_from(self.merge(Some(&aggregation.query), &aggregation.budget)?)
    }

    fn info(&self, protocol: Protocol) -> Result<Frame> {
        let part = self.merge(None, &Budget::new(self.limits, None))?;
        Ok(Census::of_part(&part).reply(&self.definition, protocol))
    }

    fn tag_values(&self, _words: &[Bytes]) -> Result<Frame> {
        self.merge(None, &Budget::new(self.limits, None)).map(tag_values::reply)
    }
}

impl PartRow {
    /// A row for a hit, without values.
    pub(crate) fn of(hit: &Hit<'_>, query: &Query) -> PartRow {
        let distance = query.nearest.map_or(Value::Absent, |nearest| hit.distance(nearest.probe));
        PartRow { key: Bytes::copy_from_slice(hit.document.key), distance, ..PartRow::default() }
    }

    pub(crate) fn size_bytes(&self) -> usize {
        let values_bytes: usize = self.values.iter().map(Value::size_bytes).sum();
        size_of::<PartRow>() + self.key.len() + values_bytes + reply::size_bytes(&self.properties)
    }
}

impl Part {
    fn encode(&self) -> Bytes {
        let mut out = Vec::new();
        out.put_u64(self.total_count);
        out.put_u32(self.rows.len() as u32);
        for row in &self.rows {
            put_text(&row.key, &mut out);
            put_value(&row.distance, &mut out);
            out.put_u32(row.values.len() as u32);
            row.values.iter().for_each(|value| put_value(value, &mut out));
            out.put_u32(row.properties.len() as u32);
            for (name, value) in &row.properties {
                put_text(name, &mut out);
                put_value(value, &mut out);
            }
        }
        out.into()
    }

    /// Adds an encoded part. `None` if that is invalid, or has used up the budget.
    fn decode_more(&mut self, input: &mut Bytes, budget: &Budget) -> Option<()> {
        self.total_count = self.total_count.checked_add(input.try_get_u64().ok()?)?;
        for _ in 0..input.try_get_u32().ok()? {
            let mut row = PartRow { key: take_text(input)?, distance: take_value(input)?, ..PartRow::default() };
            for _ in 0..input.try_get_u32().ok()? {
                row.values.push(take_value(input)?);
            }
            for _ in 0..input.try_get_u32().ok()? {
                row.properties.push((take_text(input)?, take_value(input)?));
            }
            budget.hold(row.size_bytes().min(budget.left_bytes())).ok().filter(|()| budget.left_bytes() > 0)?;
            self.rows.push(row);
        }
        input.is_empty().then_some(())
    }
}

fn put_text(text: &[u8], out: &mut Vec<u8>) {
    out.put_u32(text.len() as u32);
    out.put_slice(text);
}

fn put_value(value: &Value, out: &mut Vec<u8>) {
    out.put_u8(match value {
        Value::Absent => 0,
        Value::Null => 1,
        Value::Number(_) => 2,
        Value::Numeral(..) => 3,
        Value::Text(_) => 4,
        Value::List(_) => unreachable!("only reducers make lists, and they run after the merge"),
    });
    if let Some(number) = value.number() {
        out.put_f64(number);
    }
    if let Value::Numeral(_, text) | Value::Text(text) = value {
        put_text(text, out);
    }
}

/// It is copied, so that a cursor keeps no whole part in memory.
fn take_text(input: &mut Bytes) -> Option<Bytes> {
    let bytes = input.try_get_u32().ok()? as usize;
    let text = Bytes::copy_from_slice(input.get(..bytes)?);
    input.advance(bytes);
    Some(text)
}

fn take_value(input: &mut Bytes) -> Option<Value> {
    Some(match input.try_get_u8().ok()? {
        0 => Value::Absent,
        1 => Value::Null,
        2 => Value::Number(input.try_get_f64().ok()?),
        3 => Value::Numeral(input.try_get_f64().ok()?, take_text(input)?),
        4 => Value::Text(take_text(input)?),
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Golden bytes: shards of neighbouring releases exchange them.
    #[test]
    fn a_part_has_one_encoding() {
        let values = vec![Value::Null, Value::Numeral(2.0, "2".into())];
        let properties = vec![("n".into(), Value::Text("t".into()))];
        let row = PartRow { key: "k".into(), distance: Value::Number(0.0), values, properties };
        let bytes = Part { total_count: 7, rows: vec![row] }.encode();
        let expected = b"\0\0\0\0\0\0\0\x07\0\0\0\x01\0\0\0\x01k\x02\0\0\0\0\0\0\0\0\
                         \0\0\0\x02\x01\x03\x40\0\0\0\0\0\0\0\0\0\0\x012\0\0\0\x01\0\0\0\x01n\x04\0\0\0\x01t";
        assert_eq!(bytes, expected[..]);
        let decode = |mut bytes: Bytes| {
            let mut part = Part::default();
            part.decode_more(&mut bytes, &Budget::untimed(1 << 20)).map(|()| part.encode())
        };
        assert_eq!(decode(bytes.clone()), Some(bytes.clone()));
        assert!((0..bytes.len()).all(|end| decode(bytes.slice(..end)).is_none()));
    }
}
