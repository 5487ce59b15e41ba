//! Encodes the messages between nodes as frames with a length and a checksum, for tokio-util's
//! codec traits.

mod fields;
pub(crate) mod frame;
pub(crate) mod hello;
pub(crate) mod pieces;

use bytes::{Buf, Bytes};

pub use fields::Frame;
pub use frame::{FRAME_BYTES_MAX, FrameCodec, WireError};
pub(crate) use hello::Hello;

fn take_bool(head: &mut Bytes) -> Option<bool> {
    match head.try_get_u8().ok()? {
        0 => Some(false),
        1 => Some(true),
        _ => None,
    }
}
