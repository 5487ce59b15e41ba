//! The handle of a set.

use std::hash::{BuildHasher, RandomState};

use bytes::Bytes;

use super::list::taking_one;
use super::{AsElement, Check, Collection, Reader, Runner, Step, StepError, any, kind, number, slices};
use crate::base::kind::Kind;
use crate::types::requirement::Requirement;
use crate::types::set::SetRef;
use crate::types::set::op::SetOp;

/// Distinct members, in no particular order. The [module](super) has an example.
pub type Set<S, T = Bytes> = Collection<S, T, kind::Set>;

impl<S: Runner, T: Send + 'static> Set<S, T> {
    /// Adds a member. Returns whether it is new.
    pub fn insert(&self, member: &(impl AsElement<T> + ?Sized)) -> S::Output<bool> {
        self.write(|| Step::new(&SetOp::Add { members: vec![&self.codec.encode(member)?] }.on(&self.key), any))
    }

    /// Adds members, all or none. Returns how many are new.
    pub fn extend<'a, E: AsElement<T> + ?Sized + 'a>(&self, all: impl IntoIterator<Item = &'a E>) -> S::Output<u64> {
        self.write(|| Step::new(&SetOp::Add { members: slices(&self.codec.encode_all(all)?) }.on(&self.key), number))
    }

    /// Removes a member. Returns whether it was present.
    pub fn remove(&self, member: &(impl AsElement<T> + ?Sized)) -> S::Output<bool> {
        self.write(|| Step::new(&SetOp::Remove { members: vec![&self.codec.encode(member)?] }.on(&self.key), any))
    }

    /// Removes a random member, and returns it.
    pub fn pop(&self) -> S::Output<Option<T>> {
        let op = SetOp::Pop { count: 1, seed: RandomState::new().hash_one(0) };
        self.write(|| taking_one(&op.on(&self.key), self.codec))
    }
}

impl<S: Reader, T: Send + 'static> Set<S, T> {
    /// The number of members.
    pub fn len(&self) -> S::Output<u64> {
        self.read(|stored, _| Ok(SetRef::of(stored)?.len()))
    }

    /// Whether it has no members.
    pub fn is_empty(&self) -> S::Output<bool> {
        self.read(|stored, _| Ok(SetRef::of(stored)?.is_empty()))
    }

    /// Whether it has a member.
    pub fn contains(&self, member: &(impl AsElement<T> + ?Sized)) -> S::Output<bool> {
        let member = self.codec.encode(member);
        self.read(|stored, _| Ok(SetRef::of(stored)?.contains(&member?)))
    }

    /// All members.
    pub fn all(&self) -> S::Output<Vec<T>> {
        self.read(|stored, codec| Ok(codec.decode_all(SetRef::of(stored)?.iter())?))
    }
}

#[expect(clippy::missing_errors_doc, reason = "the member exceeds a limit, or does not fit the codec")]
impl<S, T> Set<S, T> {
    /// The condition that a member is present.
    pub fn if_present(&self, member: &(impl AsElement<T> + ?Sized)) -> Result<Check, StepError> {
        self.if_member(Kind::Set, member, true)
    }

    /// The condition that a member is absent.
    pub fn if_absent(&self, member: &(impl AsElement<T> + ?Sized)) -> Result<Check, StepError> {
        self.if_member(Kind::Set, member, false)
    }
}

impl<S, T, K> Collection<S, T, K> {
    pub(super) fn if_member(
        &self,
        kind: Kind,
        member: &(impl AsElement<T> + ?Sized),
        is_present: bool,
    ) -> Result<Check, StepError> {
        Check::element(&self.key, Requirement::Member { kind, name: &self.codec.encode(member)?, is_present })
    }
}
