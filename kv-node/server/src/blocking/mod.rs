//! Blocking pops: the clients that wait for elements, and the elements on their way to a client.

pub(crate) mod members;
pub(crate) mod parking;
pub(crate) mod waiters;
