//! Strings. Their ops are variants of [`Op`](crate::Op) itself.

pub(crate) mod bit_field;
mod bits;
pub(crate) mod conditional;
pub(crate) mod numbers;
mod parts;
pub(crate) mod put;
