//! Small types, limits and encodings that depend on nothing else in the crate.

pub(crate) mod decimal;
pub(crate) mod expiry;
pub(crate) mod fields;
pub(crate) mod hand_over;
pub(crate) mod integer;
pub(crate) mod kind;
pub(crate) mod levels;
pub(crate) mod limits;
pub(crate) mod planted;
pub(crate) mod ranks;
pub(crate) mod score;
pub(crate) mod slots;
pub(crate) mod space;
pub(crate) mod stream_id;
pub(crate) mod version;
pub(crate) mod wire;
#[cfg(test)]
pub(crate) mod work;
