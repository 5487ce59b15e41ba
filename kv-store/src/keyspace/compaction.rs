//! Defragments the memory of a store.
//!
//! Deletions, growing leaves, and the copies that writes make during a checkpoint leave holes in
//! the allocator's pages. A page returns to the system only when it is empty. Moving every node
//! once fills some pages, and empties the others.

use super::store::Store;
use crate::storage::window::Window;

impl Store {
    /// Moves about `bytes` of the data to new allocations, beginning at a position. Returns the
    /// next position, or `None` at the end. A pass begins at 0. Nothing that can be read or hashed
    /// changes, so replicas may do this independently, between any two entries.
    ///
    /// ```
    /// let mut store = kv_store::Store::new([7; 32]);
    /// let mut next = Some(0);
    /// while let Some(position) = next {
    ///     next = store.compact(position, 1 << 20);
    /// }
    /// ```
    pub fn compact(&mut self, position: u64, bytes: u32) -> Option<u64> {
        let end = position.checked_add(bytes.max(1).into())?;
        let mut window = Window(position as i64..i64::try_from(end).ok()?);
        let spaces: Vec<_> = self.spaces().map(|(space, _)| space).collect();
        for space in spaces {
            let selected = self.select(space);
            self.state.tree.compact(&mut window);
            self.expiry.compact(&mut window);
            self.select(selected);
            if window.0.end <= 0 {
                return Some(end);
            }
        }
        None
    }
}
