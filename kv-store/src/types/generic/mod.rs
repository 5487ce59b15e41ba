//! Ops on keys of any type, and on whole spaces.

mod copy;
mod expiry;
pub(crate) mod reads;
mod remove;
pub(crate) mod spaces;
