//! The public modules by topic. They only re-export.

pub mod record {
    //! The encoding of an entry, the same in the log and on the wire.
    //!
    //! The leader encodes an entry once, when it appends it. The same bytes are then in the
    //! leader's log, in AppendEntries frames, and in the logs of the followers. The checksum is
    //! computed once, and verified at every hop and every read.
    //!
    //! ```text
    //!  0        4        8               16              24              32    33
    //!  +--------+--------+---------------+---------------+---------------+-----+-------------------+
    //!  | length | crc32c |     index     |     term      |   stamp, ms   |kind | payload           |
    //!  +--------+--------+---------------+---------------+---------------+-----+-------------------+
    //!     u32      u32          u64             u64             u64         u8    `length` bytes
    //! ```
    //!
    //! All integers are little-endian. `length` counts the payload only. The checksum covers the
    //! four length bytes and everything after the checksum field, so every byte of the frame is
    //! covered.

    pub use crate::entry::{DecodeError, HEADER_BYTES};
}

pub mod limits {
    //! The largest sizes that a log accepts.

    pub use crate::entry::PAYLOAD_BYTES_MAX;
    #[cfg(all(unix, feature = "file"))]
    pub use crate::{
        format::{BATCH_BYTES_MAX, STATE_BYTES_MAX},
        wal::QUEUE_BYTES_MAX,
    };
}

#[cfg(all(unix, feature = "file", any(test, feature = "testing")))]
pub mod testing {
    //! A simulated disk, for tests of programs that use the log.

    pub use crate::simulated_disk::SimFs;
}
