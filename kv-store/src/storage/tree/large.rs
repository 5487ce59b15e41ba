//! A large record in an allocation of its own, which copies of its leaf share.
//!
//! With values of about a kilobyte there are many of these, so the allocation has no spare byte:
//! the pointer is thin, the length is stored with the bytes, and there is no count of weak
//! references.
//!
//! | instead | why not |
//! |---|---|
//! | `Arc<[u8]>` | it avoids the `unsafe` code of `triomphe`, but costs a pointer of 16 bytes and two counts |
//! | records of up to 1,280 bytes in the leaf | large, growing allocations fragment the heap: two to three times the memory for large values |
//! | larger leaves | less memory, but slower gets and overwrites |
//! | a full leaf moves records to a sibling before it splits | inserts are slower, and small values gain nothing |
//! | a leaf splits where its records best fill a size class of the allocator | small collections take no less memory |

use std::borrow::Cow;
use std::ops::Deref;

use triomphe::{Arc, ThinArc};

use super::buffer::ZEROS;
use crate::storage::chunks::Chunks;
use crate::storage::value::Body;
use crate::storage::window::{MOVED_BYTES_MAX, Window};

/// The bytes of a record, and its value if that is outside of them.
#[derive(Clone, Debug)]
pub(crate) struct Large(ThinArc<Option<Body>, u8>);

const _: () = assert!(size_of::<Large>() == 8);

impl Large {
    /// Allocates a record of this many bytes, and fills it with `write`.
    pub(super) fn of(bytes: usize, body: Option<Body>, write: impl FnOnce(&mut [u8])) -> Large {
        let zeros = ZEROS.get(..bytes).map_or_else(|| Cow::Owned(vec![0; bytes]), Cow::Borrowed);
        let mut record = Large(ThinArc::from_header_and_slice(body, &zeros));
        assert!(record.change(write), "a new record is not shared");
        record
    }

    pub(crate) fn body(&self) -> Option<&Body> {
        self.0.header.header.as_ref()
    }

    /// Changes the chunked value, if there is one. The record must not be shared.
    pub(super) fn change_chunks(&mut self, change: impl FnOnce(&mut Chunks)) {
        self.0.with_arc_mut(|shared| {
            if let Some(Body::Chunks(chunks)) = Arc::get_mut(shared).expect("it is not shared").header_mut() {
                change(chunks);
            }
        });
    }

    /// Moves the record to a new allocation if it begins in the window, and the part of its
    /// collection that is there.
    pub(super) fn compact(&mut self, window: Window) {
        if window.has_start() && self.len() <= MOVED_BYTES_MAX && ThinArc::strong_count(&self.0) == 1 {
            self.0 = ThinArc::from_header_and_slice(self.body().cloned(), self);
        }
        self.0.with_arc_mut(|shared| {
            if let Some(Some(Body::Collection(collection))) = Arc::get_mut(shared).map(|own| own.header_mut()) {
                collection.compact(window);
            }
        });
    }

    /// Changes the bytes in place if they are not shared. Returns whether it did.
    pub(super) fn change(&mut self, change: impl FnOnce(&mut [u8])) -> bool {
        self.0.with_arc_mut(|shared| match Arc::get_mut(shared) {
            Some(own) => {
                change(own.slice_mut());
                true
            }
            None => false,
        })
    }
}

impl Deref for Large {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.0.slice
    }
}

/// Lets `Bytes` own the record.
impl AsRef<[u8]> for Large {
    fn as_ref(&self) -> &[u8] {
        self
    }
}
