//! Values that may take long to free.

use std::ops::{Deref, DerefMut};

use kv_node_util::blocking::block;

/// Holds a value that may be the last owner of millions of elements. Other tasks do not
/// wait while it is dropped, whether its own task fails or is cancelled.
pub(crate) struct Large<T>(Option<T>);

impl<T> Large<T> {
    pub(crate) fn new(value: T) -> Large<T> {
        Large(Some(value))
    }
}

impl<T> Deref for Large<T> {
    type Target = T;

    fn deref(&self) -> &T {
        self.0.as_ref().expect("present until the end")
    }
}

impl<T> DerefMut for Large<T> {
    fn deref_mut(&mut self) -> &mut T {
        self.0.as_mut().expect("present until the end")
    }
}

impl<T> Drop for Large<T> {
    fn drop(&mut self) {
        if let Some(value) = self.0.take() {
            block(|| drop(value));
        }
    }
}
