//! `FT.INFO`. Clients rebuild their schemas from it, partly by position, so the order is Redis'.

use bytes::Bytes;
use kv_node_resp::{Frame, Protocol};

use crate::budget::Budget;
use crate::definition::{Definition, Field, FieldKind, Flag, name_in};
use crate::error::{Result, shown};
use crate::scan::Index;
use crate::value::show_number;
use crate::vector::{Element, Metric};

type Entries = Vec<(&'static str, Frame)>;

impl Index {
    /// Answers `FT.INFO`. It counts the documents.
    pub fn info(&self, protocol: Protocol) -> Result<Frame> {
        let definition = &self.definition;
        let budget = &Budget::new(self.limits, None);
        let mut indexed_count = 0u64;
        let mut failed_count = 0u64;
        let mut last_failure = None;
        self.for_each_document(budget, &mut |document| {
            match document.unfit_field(definition, budget)? {
                None => indexed_count += 1,
                Some(field) => {
                    failed_count += 1;
                    last_failure = Some((document.key, field));
                }
            }
            Ok(())
        })?;
        let attributes = definition.fields.iter().map(|field| attribute(field, protocol)).collect();
        let mut entries = vec![
            ("index_name", Frame::Bulk(definition.name.clone())),
            ("index_options", Frame::Array(Vec::new())),
            ("index_definition", keys_of(definition)),
            ("attributes", Frame::Array(attributes)),
            ("num_docs", Frame::count(indexed_count)),
            ("hash_indexing_failures", Frame::count(failed_count)),
            // A search sees every write, so nothing is ever waiting to be indexed.
            ("indexing", Frame::Integer(0)),
            ("percent_indexed", double(1.0)),
        ];
        if let Some(words) = &definition.stop_words {
            entries.push(("stopwords_list", Frame::Array(words.iter().map(|word| bulk(word)).collect())));
        }
        entries.push(("Index Errors", errors(failed_count, last_failure)));
        Ok(map(entries))
    }
}

fn keys_of(definition: &Definition) -> Frame {
    map(vec![
        ("key_type", simple(if definition.is_json { "JSON" } else { "HASH" })),
        ("prefixes", Frame::Array(definition.prefixes.iter().cloned().map(Frame::Bulk).collect())),
        ("default_score", double(definition.score)),
    ])
}

fn errors(count: u64, last: Option<(&[u8], &Field)>) -> Frame {
    let text = |field: &Field| format!("the value of '{}' is no valid {}", shown(&field.name), field.kind.name());
    map(vec![
        ("indexing failures", Frame::count(count)),
        ("last indexing error", last.map_or(simple("N/A"), |(_, field)| Frame::text(text(field)))),
        ("last indexing error key", last.map_or(simple("N/A"), |(key, _)| bulk(key))),
    ])
}

fn attribute(field: &Field, protocol: Protocol) -> Frame {
    let mut entries = vec![
        ("identifier", Frame::Bulk(field.identifier.clone())),
        ("attribute", Frame::Bulk(field.name.clone())),
        ("type", simple(field.kind.name())),
    ];
    match field.kind {
        FieldKind::Text { weight } => entries.push(("WEIGHT", double(weight))),
        FieldKind::Tag { separator } => entries.push(("SEPARATOR", bulk(separator.as_slice()))),
        FieldKind::Numeric | FieldKind::Geo => {}
        FieldKind::Vector { shape, graph } => {
            entries.extend([
                ("algorithm", simple(if graph.is_some() { "HNSW" } else { "FLAT" })),
                ("data_type", simple(name_in(&Element::NAMES, shape.element))),
                ("dim", Frame::count(shape.dimensions_count)),
                ("distance_metric", simple(name_in(&Metric::NAMES, shape.metric))),
            ]);
            entries.extend(["M", "ef_construction"].into_iter().zip(graph.into_iter().flatten().map(Frame::count)));
        }
    }
    let flags = field.flags.iter().map(|flag| simple(name_in(&Flag::NAMES, *flag)));
    if protocol == Protocol::Resp2 {
        return Frame::Array(
            entries.into_iter().flat_map(|(name, value)| [simple(name), value]).chain(flags).collect(),
        );
    }
    entries.push(("flags", Frame::Array(flags.collect())));
    map(entries)
}

fn map(entries: Entries) -> Frame {
    Frame::Map(entries.into_iter().map(|(name, value)| (simple(name), value)).collect())
}

fn simple(text: &'static str) -> Frame {
    Frame::Simple(text.into())
}

fn bulk(bytes: &[u8]) -> Frame {
    Frame::Bulk(Bytes::copy_from_slice(bytes))
}

fn double(number: f64) -> Frame {
    Frame::Double(show_number(number).into())
}
