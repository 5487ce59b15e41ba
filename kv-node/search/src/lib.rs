//! JSONPath, and the search of hashes and JSON documents.
//!
//! This crate is internal to kv-node. Any release may change or remove any of its items.
//!
//! A search is a function of a read view, a [`Definition`] and a request, so its result is as
//! current as the view. The tables of an [`Indexer`] only narrow down which documents it reads. The
//! crate knows no sockets, no replication and no users.
//!
//! ```text
//! request -> options, query -> scan -> hits -> search:    sort, page, fields -> reply
//!                               ^          |-> aggregate: rows, steps        -> reply
//! view, tables -> documents ----'          `-> parts of shards, merged       -> the same
//! ```

#![forbid(unsafe_code)]

mod aggregate;
pub mod aliases;
mod best;
mod budget;
pub mod catalog;
mod definition;
mod document;
mod error;
mod formula;
mod geo;
mod highlight;
mod index;
mod info;
mod language;
mod options;
mod parts;
pub mod path;
mod planted;
mod query;
mod reader;
mod reply;
mod scan;
mod scoring;
mod search;
mod tables;
mod tag_values;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
#[cfg(test)]
mod tests;
mod text;
mod value;
mod vector;
mod words;

pub use aggregate::{Paging, Rows};
pub use budget::{Limits, TOO_LARGE, TOO_LONG};
pub use definition::Definition;
pub use error::SearchError;
pub use formula::Formula;
pub use index::{Index, Searchable};
pub use parts::{Parts, Question};
pub use tables::{Figures, Indexer, Progress};
