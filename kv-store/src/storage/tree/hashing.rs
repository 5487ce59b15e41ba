//! Hashes leaves on all processors while a tree is being built. Hashing takes about as long as
//! reading the pairs.
//!
//! Leaves are queued in batches, and each thread takes the next batch. When the last leaf is
//! queued, the building thread hashes too. So all leaves are hashed even if no other thread can be
//! started.

use std::num::NonZero;
use std::panic::resume_unwind;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{LazyLock, Mutex, PoisonError};
use std::thread::{self, JoinHandle};

use triomphe::Arc;

use super::{Node, Subtree};
use crate::storage::digest::Secret;

/// Leaves in a batch. Fewer are not worth a thread.
pub(super) const BATCH_LEAVES: usize = if cfg!(test) { 4 } else { 256 };

/// The number of the batch, and its leaves in order.
type Batch = (usize, Vec<Subtree>);

/// The queue of leaves, and the threads that hash them.
#[derive(Debug)]
pub(super) struct Hashing {
    secret: Option<Secret>,
    batches: usize,
    into: Sender<Batch>,
    out: Arc<Mutex<Receiver<Batch>>>,
    threads_max: usize,
    threads: Vec<JoinHandle<Vec<Batch>>>,
    /// How many more threads this and other trees may start.
    free_count: &'static AtomicUsize,
}

/// The right to run one thread, which returns when this is dropped.
struct Permit(&'static AtomicUsize);

impl Permit {
    fn take(free_count: &'static AtomicUsize) -> Option<Permit> {
        free_count.fetch_update(Relaxed, Relaxed, |count| count.checked_sub(1)).ok()?;
        Some(Permit(free_count))
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.0.fetch_add(1, Relaxed);
    }
}

impl Hashing {
    pub(super) fn new(secret: Option<Secret>) -> Hashing {
        // Asking reads files, and each large collection is a tree.
        static OTHERS: LazyLock<usize> =
            LazyLock::new(|| thread::available_parallelism().map_or(0, |all| NonZero::get(all) - 1));
        // Enough for the tree of a checkpoint, and for a collection within it.
        static FREE_COUNT: LazyLock<AtomicUsize> = LazyLock::new(|| AtomicUsize::new(2 * *OTHERS));

        // Without a secret the leaves are only counted, not hashed.
        let threads_max = if secret.is_some() { *OTHERS } else { 0 };
        Hashing::with_threads(secret, threads_max, &FREE_COUNT)
    }

    fn with_threads(secret: Option<Secret>, threads_max: usize, free_count: &'static AtomicUsize) -> Hashing {
        let (into, out) = channel();
        Hashing {
            secret,
            batches: 0,
            into,
            out: Arc::new(Mutex::new(out)),
            threads_max,
            threads: Vec::new(),
            free_count,
        }
    }

    /// Queues the next leaves.
    pub(super) fn take(&mut self, leaves: Vec<Subtree>) {
        if self.threads.len() < self.threads_max && leaves.len() >= BATCH_LEAVES {
            self.start_thread();
        }
        let sent = self.into.send((self.batches, leaves));
        assert!(sent.is_ok(), "`self` also holds the receiver");
        self.batches += 1;
    }

    fn start_thread(&mut self) {
        let Some(permit) = Permit::take(self.free_count) else { return };
        let out = self.out.clone();
        let secret = self.secret.clone();
        let thread = thread::Builder::new().name("kv-store-hash".to_owned());
        let work = move || {
            let _permit = permit;
            hash_all(&out, secret.as_ref())
        };
        match thread.spawn(work) {
            Ok(thread) => self.threads.push(thread),
            Err(_) => self.threads_max = self.threads.len(),
        }
    }

    /// Returns all leaves in order, with their digests.
    pub(super) fn finish(self) -> Vec<Subtree> {
        let Hashing { secret, into, out, threads, .. } = self;
        // Closes the queue, so that the threads end when it is empty.
        drop(into);
        let mut batches = hash_all(&out, secret.as_ref());
        for thread in threads {
            batches.extend(thread.join().unwrap_or_else(|panic| resume_unwind(panic)));
        }
        batches.sort_unstable_by_key(|(place, _)| *place);
        batches.into_iter().flat_map(|(_, leaves)| leaves).collect()
    }
}

/// Hashes batches from the queue until it is closed and empty.
fn hash_all(out: &Mutex<Receiver<Batch>>, secret: Option<&Secret>) -> Vec<Batch> {
    let next = || out.lock().unwrap_or_else(PoisonError::into_inner).recv().ok();
    let hashed = std::iter::from_fn(next).map(|(place, mut leaves)| {
        leaves.iter_mut().for_each(|leaf| hash(leaf, secret));
        (place, leaves)
    });
    hashed.collect()
}

fn hash(subtree: &mut Subtree, secret: Option<&Secret>) {
    let Some(Node::Leaf(leaf)) = Arc::get_mut(&mut subtree.node) else { unreachable!("a new leaf is not shared") };
    subtree.digest = leaf.hash(secret);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::version::Version;
    use crate::storage::digest::{RangeDigest, Sum};
    use crate::storage::tree::digest_of;
    use crate::storage::tree::leaf::Leaf;
    use crate::storage::value::StoredValueRef;
    use kv_wal::Index;

    fn leaf(number: u64) -> Subtree {
        let value = [7; 500];
        let mut leaf = Leaf::new();
        for at in 0..3 {
            let stored = StoredValueRef::new(&value[..at * 240], Version::default(), Index::new(number), None);
            leaf.insert(at, &(3 * number + at as u64).to_be_bytes(), &stored, (at == 2).then_some(Sum::ZERO));
        }
        let node = Node::Leaf(leaf);
        Subtree::with_digest(node, RangeDigest::default())
    }

    #[test]
    fn trees_that_are_built_at_once_share_one_limit() {
        static FREE_COUNT: AtomicUsize = AtomicUsize::new(3);
        let mut trees = [(); 3].map(|()| Hashing::with_threads(None, 2, &FREE_COUNT));
        for tree in &mut trees {
            (0..3).for_each(|_| tree.take((0..).take(BATCH_LEAVES).map(leaf).collect()));
        }

        assert_eq!(trees.each_ref().map(|tree| tree.threads.len()), [2, 1, 0]);
        assert_eq!(trees.map(|tree| tree.finish().len()), [3 * BATCH_LEAVES; 3]);
        assert_eq!(FREE_COUNT.load(Relaxed), 3);
    }

    /// It also works if no thread can be started.
    #[test]
    fn any_number_of_threads_gives_the_same_leaves_in_order() {
        static FREE_COUNT: AtomicUsize = AtomicUsize::new(5);
        let secret = Some(Secret::new([3; 32]));
        for threads in [0, 1, 5] {
            let mut hashing = Hashing::with_threads(secret.clone(), threads, &FREE_COUNT);
            for first in (0..50).step_by(BATCH_LEAVES) {
                hashing.take((first..50).take(BATCH_LEAVES).map(leaf).collect());
            }
            assert_eq!(hashing.threads.len(), threads);
            let hashed = hashing.finish();
            assert_eq!(hashed.len(), 50);
            for (number, found) in (0..).zip(hashed) {
                let Node::Leaf(leaf) = &*leaf(number).node else { unreachable!("made above") };
                assert_eq!(*found.from, *leaf.key(0));
                let pairs = (0..3).map(|at| leaf.stored(at));
                assert_eq!(found.digest, pairs.map(|(key, stored)| digest_of(key, &stored, secret.as_ref())).sum());
            }
        }
    }
}
