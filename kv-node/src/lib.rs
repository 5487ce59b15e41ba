#![doc = include_str!("../README.md")]
#![forbid(unsafe_code)]

pub mod cli;
mod system;

#[cfg(feature = "testing")]
#[doc(inline)]
pub use kv_server::testing;
#[doc(inline)]
pub use kv_server::{
    About, AnswerCall, Backend, CLIENTS_COUNT_MAX, CallRefused, FollowerMode, MakeCall, Membership, Node, NodeOptions,
    REDIS_VERSION, SERVER_NAME, embedded, resp, server,
};
