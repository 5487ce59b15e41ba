//! JSON documents.
//!
//! A value of up to 2,000 bytes is one string of bytes, in the [binary] form that ops carry too. A
//! larger one is a [node], whose members, items or text are elements of a large collection. So a
//! change costs about the same in a document of any size.
//!
//! ```text
//! text --parse--> binary value --op--> draft --> store --read--> JsonRef --print--> text
//! ```
//!
//! Sums, checkpoints and the audit see an ordinary collection. An op changes a copy-on-write draft,
//! which makes it atomic without an undo log, and tells the memory limit its exact size. The
//! journal reports `Edit::Replaced`, with a value in which the changes are noted.
//!
//! Ops have only paths of names and indexes. The leader resolves wildcards and filters as it runs
//! scripts, and logs the paths that it has found.
//!
//! | instead | why not |
//! |---|---|
//! | a chunked string | an insertion moves all later chunks |
//! | an element for each item, as in lists | each number of a vector would take 40 bytes, and not 8 |
//! | JSONPath in apply | each release would have to evaluate it alike for ever, regular expressions included |
//! | a crate for JSON text | those that keep the order of members and read doubles exactly build a tree first, which the store would copy again |
//!
//! | file | contents |
//! |---|---|
//! | `binary`, `path` | the bytes of values, and of the paths to them |
//! | `parse`, `print` | JSON text |
//! | `node`, `read` | the elements of a large document; values in either form |
//! | `splice`, `store`, `draft` | the four basic changes: in a binary value, in nodes, in a document |
//! | `page` | many changes in one page of an array |
//! | `op`, `apply` | the ops: their bytes, and what they do |
//! | `description` | a document as pieces |

mod apply;
mod binary;
pub(crate) mod condition;
mod description;
mod draft;
mod node;
mod op;
mod page;
mod parse;
mod path;
mod print;
mod read;
mod splice;
mod store;
#[cfg(test)]
mod tests;

pub use self::binary::{Binary, BinaryRef, JsonKind, Number, Writer};
pub use self::condition::are_equal;
pub use self::description::JsonPiece;
pub use self::op::{JsonChange, JsonOp};
pub use self::parse::ParseError;
pub use self::path::{Path, PathRef, Step};
pub use self::print::{Printer, Style, TooLong};
pub use self::read::JsonRef;

/// Most arrays and objects within each other. A name counts as one more level for each full KiB,
/// which bounds the length of a path.
pub const DEPTH_MAX: usize = 256;
/// Longest name of a member, in bytes.
pub const NAME_BYTES_MAX: usize = 64 << 10;
/// Largest document, as the memory limit counts it.
pub const DOCUMENT_BYTES_MAX: u64 = 128 << 20;

/// The levels that a name of this length counts, beside that of its object.
fn extra_levels(name_bytes: usize) -> usize {
    name_bytes >> 10
}
