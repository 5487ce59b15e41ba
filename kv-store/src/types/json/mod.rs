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
