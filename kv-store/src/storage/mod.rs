//! How keys and values are laid out in memory, and hashed.
//!
//! A collection is one pair. Its elements are entries of a key and a value, in one of two forms:
//!
//! | | [`packed`], in the pair's record | [`large`] |
//! |---|---|---|
//! | hash | field, value; in the order of insertion | hash of the field and field, value |
//! | set | member; integers by value, others as inserted | hash of the member and member |
//! | sorted set | score and member; sorted | score and member |
//! | list | value | label, value |
//! | stream | never | its [records](stream_records) |
//!
//! The form is replicated state: a large collection never becomes packed again. A hash becomes
//! large when a field gets an expiry time. No collection is without elements. The layouts of the
//! large form are not: each replica may have another one.

pub(crate) mod chunks;
pub(crate) mod corruption;
pub(crate) mod digest;
pub(crate) mod elements;
pub(crate) mod expiry;
pub(crate) mod key_tree;
pub(crate) mod large;
pub(crate) mod packed;
pub(crate) mod stream_records;
pub(crate) mod tree;
pub(crate) mod value;
pub(crate) mod window;
