//! `FT.INFO`. Clients read it partly by position, so the order is Redis', and our own figures are
//! last. Releases of Redis differ in it: node-redis 4 expects that of RediSearch 2.4.

use bytes::Bytes;
use kv_node_resp::{Frame, Protocol};

use crate::budget::Budget;
use crate::catalog;
use crate::definition::{Definition, Field, FieldKind, Flag, name_in};
use crate::error::{Result, shown};
use crate::index::{Index, in_order};
use crate::language::Language;
use crate::parts::{Part, PartRow};
use crate::tables::Key;
use crate::value::{Value, show_number};
use crate::vector::{Element, Metric};

type Entries = Vec<(&'static str, Frame)>;

/// Redis' figures about its own data structures. They are always 0, and only hold their places.
const FOREIGN_FIGURES: [&str; 14] = [
    "max_doc_id",
    "num_terms",
    "num_records",
    "inverted_sz_mb",
    "vector_index_sz_mb",
    "total_inverted_index_blocks",
    "offset_vectors_sz_mb",
    "doc_table_size_mb",
    "sortable_values_size_mb",
    "key_table_size_mb",
    "records_per_doc_avg",
    "bytes_per_record_avg",
    "offsets_per_term_avg",
    "offset_bits_per_record_avg",
];

/// The figures of an index.
#[derive(Default)]
pub(crate) struct Census {
    indexed_count: u64,
    failed_count: u64,
    /// The documents that every search reads, because the tables do not have them.
    unlisted_count: u64,
    reserved_bytes: u64,
    tables_bytes: u64,
    /// The last key with a value that does not fit, and what is wrong with it.
    last_failure: Option<(Bytes, Bytes)>,
}

impl Census {
    pub(crate) fn of(index: &Index) -> Result<Census> {
        let definition = &index.definition;
        let budget = &Budget::new(index.limits, None);
        let reserved_bytes = catalog::reservation_of(definition).bytes_in(&index.database);
        let mut census = Census { reserved_bytes, tables_bytes: index.tables_bytes() as u64, ..Census::default() };
        let mut keys = None;
        let mut known: Option<Key> = None;
        let found = index.look_up(budget, |lookup| Ok((lookup.indexed_count(), lookup.unfit())))?;
        if let Some(((indexed_count, (failed_count, last_unfit)), mut unknown)) = found {
            census.indexed_count = indexed_count;
            census.failed_count = failed_count;
            // Only the document says which of its values does not fit.
            unknown.extend(last_unfit.clone());
            keys = Some(in_order(unknown));
            known = last_unfit;
        }
        index.for_each_document(keys.as_deref(), budget, &mut |document| {
            let is_new = u64::from(known.as_deref() != Some(document.key));
            census.unlisted_count += is_new;
            match document.unfit_field(definition, budget)? {
                None => census.indexed_count += is_new,
                Some(field) => {
                    let text = format!("the value of '{}' is no valid {}", shown(&field.name), field.kind.name());
                    census.failed_count += is_new;
                    census.last_failure = Some((Bytes::copy_from_slice(document.key), text.into()));
                }
            }
            Ok(())
        })?;
        Ok(census)
    }

    fn figures(&mut self) -> [&mut u64; 5] {
        let Census { indexed_count, failed_count, unlisted_count, reserved_bytes, tables_bytes, .. } = self;
        [indexed_count, failed_count, unlisted_count, reserved_bytes, tables_bytes]
    }

    /// One row: the figures, and under the last key that has failed, why it has.
    pub(crate) fn into_part(mut self) -> Part {
        let values = self.figures().map(|figure| Value::Number(*figure as f64)).into();
        let key = self.last_failure.as_ref().map(|(key, _)| key.clone()).unwrap_or_default();
        let properties = self.last_failure.map(|(key, text)| (key, Value::Text(text))).into_iter().collect();
        Part { total_count: 1, rows: vec![PartRow { key, values, properties, ..PartRow::default() }] }
    }

    pub(crate) fn of_part(part: &Part) -> Census {
        let mut census = Census::default();
        for row in &part.rows {
            for (figure, value) in census.figures().into_iter().zip(&row.values) {
                *figure += value.number().unwrap_or_default() as u64;
            }
            if let Some((key, Value::Text(text))) = row.properties.first() {
                census.last_failure = Some((key.clone(), text.clone()));
            }
        }
        census
    }

    pub(crate) fn reply(self, definition: &Definition, protocol: Protocol) -> Frame {
        let attributes = definition.fields.iter().map(|field| attribute(field, protocol)).collect();
        let mut entries = vec![
            ("index_name", Frame::Bulk(definition.name.clone())),
            ("index_options", Frame::Array(Vec::new())),
            ("index_definition", keys_of(definition)),
            ("attributes", Frame::Array(attributes)),
            ("num_docs", Frame::count(self.indexed_count)),
        ];
        for name in FOREIGN_FIGURES {
            let is_double = name.ends_with("_mb") || name.ends_with("_avg");
            entries.push((name, if is_double { double(0.0) } else { Frame::Integer(0) }));
        }
        entries.extend([
            ("hash_indexing_failures", Frame::count(self.failed_count)),
            // A search sees every write, so no client has to wait for the tables.
            ("indexing", Frame::Integer(0)),
            ("percent_indexed", double(1.0)),
            ("gc_stats", map(Vec::new())),
            ("cursor_stats", map(Vec::new())),
        ]);
        if let Some(words) = &definition.stop_words {
            entries.push(("stopwords_list", Frame::Array(words.iter().map(|word| bulk(word)).collect())));
        }
        entries.extend([
            ("Index Errors", errors(self.failed_count, self.last_failure)),
            ("memory_formula", Frame::count(u64::from(definition.formula.number()))),
            ("memory_reserved", Frame::count(self.reserved_bytes)),
            ("memory_used", Frame::count(self.tables_bytes)),
            ("docs_outside_tables", Frame::count(self.unlisted_count)),
        ]);
        map(entries)
    }
}

fn keys_of(definition: &Definition) -> Frame {
    let mut entries = vec![
        ("key_type", simple(if definition.is_json { "JSON" } else { "HASH" })),
        ("prefixes", Frame::Array(definition.prefixes.iter().cloned().map(Frame::Bulk).collect())),
    ];
    if definition.language != Language::ENGLISH {
        entries.push(("default_language", simple(definition.language.name())));
    }
    entries.push(("default_score", double(definition.score)));
    map(entries)
}

fn errors(count: u64, last: Option<(Bytes, Bytes)>) -> Frame {
    let (key, text) = last.unzip();
    map(vec![
        ("indexing failures", Frame::count(count)),
        ("last indexing error", text.map_or(simple("N/A"), Frame::Bulk)),
        ("last indexing error key", key.map_or(simple("N/A"), Frame::Bulk)),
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
