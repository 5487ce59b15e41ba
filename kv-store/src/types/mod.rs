//! The data types. The folder of each has its reads, its ops with their bytes, and what they do.

pub(crate) mod generic;
pub(crate) mod hash;
pub(crate) mod hyperloglog;
pub(crate) mod json;
pub(crate) mod list;
pub(crate) mod loss;
pub(crate) mod parking;
pub(crate) mod piece;
pub(crate) mod requirement;
pub(crate) mod set;
pub(crate) mod shared;
pub(crate) mod sorted_set;
pub(crate) mod stream;
pub(crate) mod string;

#[cfg(test)]
mod tests;
