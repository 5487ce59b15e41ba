//! The handle of a list.

use std::ops::RangeBounds;
use std::time::Duration;

use bytes::Bytes;

use super::{AsElement, Attempt, Codec, Collection, Reader, Runner, Step, StepError, Wait};
use super::{is_done, kind, number, ranks, slices};
use crate::base::ranks::End;
use crate::op::Op;
use crate::outcome::Outcome;
use crate::types::list::ListRef;
use crate::types::list::op::ListOp;

/// A sequence of elements, which grows and shrinks at both ends. The [module](super) has an
/// example.
pub type List<S, T = Bytes> = Collection<S, T, kind::List>;

impl<S: Runner, T: Send + 'static> List<S, T> {
    /// Adds an element at the back, and returns the new length.
    pub fn push_back(&self, element: &(impl AsElement<T> + ?Sized)) -> S::Output<u64> {
        self.push(End::Back, [element])
    }

    /// Adds an element at the front, and returns the new length.
    pub fn push_front(&self, element: &(impl AsElement<T> + ?Sized)) -> S::Output<u64> {
        self.push(End::Front, [element])
    }

    /// Adds elements at the back, all or none, and returns the new length.
    pub fn extend<'a, E: AsElement<T> + ?Sized + 'a>(&self, all: impl IntoIterator<Item = &'a E>) -> S::Output<u64> {
        self.push(End::Back, all)
    }

    fn push<'a, E: AsElement<T> + ?Sized + 'a>(
        &self,
        end: End,
        all: impl IntoIterator<Item = &'a E>,
    ) -> S::Output<u64> {
        self.write(|| {
            let values = self.codec.encode_all(all)?;
            Step::new(&ListOp::Push { end, values: slices(&values), if_present: false }.on(&self.key), number)
        })
    }

    /// Removes the first element, and returns it.
    pub fn pop_front(&self) -> S::Output<Option<T>> {
        self.write(|| pop(&self.key, End::Front, self.codec))
    }

    /// Removes the last element, and returns it.
    pub fn pop_back(&self) -> S::Output<Option<T>> {
        self.write(|| pop(&self.key, End::Back, self.codec))
    }

    /// Moves the first element to the back of another list of the same store, and returns it.
    pub fn move_front_to<O>(&self, target: &List<O, T>) -> S::Output<Option<T>> {
        let op = ListOp::Move { from: End::Front, target: &target.key, to: End::Back };
        self.write(|| taking_one(&op.on(&self.key), self.codec))
    }

    /// Replaces the element at an index. A negative one counts from the back. Returns `false` if
    /// there is none; in a transaction, an absent list is a failure.
    pub fn set(&self, index: i64, element: &(impl AsElement<T> + ?Sized)) -> S::Output<bool> {
        let read = |outcome| if outcome == Outcome::NoSource { Ok(false) } else { is_done(outcome) };
        self.write(|| Step::new(&ListOp::Replace { index, value: &self.codec.encode(element)? }.on(&self.key), read))
    }

    /// Removes all elements that equal this one, and returns their number. It takes O(n).
    pub fn remove(&self, element: &(impl AsElement<T> + ?Sized)) -> S::Output<u64> {
        self.write(|| {
            let op = ListOp::Remove { from: End::Front, count: u64::MAX, value: &self.codec.encode(element)? };
            Step::new(&op.on(&self.key), number)
        })
    }

    /// Keeps only the elements from index `first` to index `last`. Negative ones count from the
    /// back, so `trim(-100, -1)` keeps the last hundred.
    pub fn trim(&self, first: i64, last: i64) -> S::Output<()> {
        self.write(|| Step::new(&ListOp::Trim { first, last }.on(&self.key), |outcome| is_done(outcome).map(drop)))
    }
}

impl<S: Reader, T: Send + 'static> List<S, T> {
    /// The number of elements.
    pub fn len(&self) -> S::Output<u64> {
        self.read(|stored, _| Ok(ListRef::of(stored)?.len()))
    }

    /// Whether it has no elements.
    pub fn is_empty(&self) -> S::Output<bool> {
        self.read(|stored, _| Ok(ListRef::of(stored)?.is_empty()))
    }

    /// The element at an index. A negative one counts from the back.
    pub fn get(&self, index: i64) -> S::Output<Option<T>> {
        self.read(move |stored, codec| Ok(ListRef::of(stored)?.get(index).map(|one| codec.decode(one)).transpose()?))
    }

    /// The elements at these indexes; `range(..)` returns all.
    pub fn range(&self, indexes: impl RangeBounds<u64>) -> S::Output<Vec<T>> {
        let ranks = ranks(indexes);
        self.read(|stored, codec| Ok(codec.decode_all(ListRef::of(stored)?.range(ranks))?))
    }

    /// Like `pop_front`, but waits up to `timeout` for an element. Callers that wait are served in
    /// no particular order.
    ///
    /// An element is lost if the caller dies, or drops the future, while the pop is under way. A
    /// [`Queue`](super::Queue) delivers it again.
    pub fn wait_pop_front(&self, timeout: Duration) -> S::Output<Option<T>> {
        self.wait_pop(End::Front, timeout)
    }

    /// Like `wait_pop_front`, at the other end.
    pub fn wait_pop_back(&self, timeout: Duration) -> S::Output<Option<T>> {
        self.wait_pop(End::Back, timeout)
    }

    fn wait_pop(&self, end: End, timeout: Duration) -> S::Output<Option<T>> {
        let key = self.key.clone();
        let codec = self.codec;
        self.store.run_wait(Wait {
            key: self.key.clone(),
            timeout,
            line: Some(0),
            attempt: Box::new(move |view, _| match ListRef::of(view.get(&key))?.is_empty() {
                true => Ok(Attempt::Sleep(Duration::MAX)),
                false => pop(&key, end, codec).map(Attempt::Run),
            }),
        })
    }
}

fn pop<T: 'static>(key: &[u8], end: End, codec: Codec<T>) -> Result<Step<Option<T>>, StepError> {
    taking_one(&ListOp::Pop { end, count: 1, others: Vec::new() }.on(key), codec)
}

pub(super) fn taking_one<T: 'static>(op: &Op<'_>, codec: Codec<T>) -> Result<Step<Option<T>>, StepError> {
    Step::new(op, move |outcome| match outcome {
        Outcome::Popped { elements, .. } => Ok(elements.first().map(|element| codec.decode(element)).transpose()?),
        Outcome::NotDone => Ok(None),
        refused => Err(refused.into()),
    })
}
