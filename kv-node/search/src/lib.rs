//! JSONPath.
//!
//! This crate is internal to kv-node. Any release may change or remove any of its items.

#![forbid(unsafe_code)]

mod error;
pub mod path;

pub use error::SearchError;
