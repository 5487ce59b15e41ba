//! The handles of a JSON document, and of a part of one.

use std::fmt;
use std::ops::{Bound, RangeBounds};

use bytes::Bytes;

use super::{AsElement, Check, Codec, Collection, ElementError, Planner, Reader, Runner, Step, StepError};
use super::{any, is_done, kind};
use crate::outcome::Outcome;
use crate::types::json::condition::{Expected, PartCondition};
use crate::types::json::{self, Binary, BinaryRef, JsonChange, JsonKind, JsonOp, JsonRef, Path};
use crate::types::json::{DEPTH_MAX, NAME_BYTES_MAX};

/// A JSON document, as the `JSON.*` commands of Redis have it. It needs
/// [level 6](crate::Op#levels).
///
/// The [`Codec`] converts between `T` and JSON text. Without one, values are that text.
/// `kv_repl::json::codec` is the one for the types of serde. Members keep their order, and floats
/// all their bits. A write keeps the TTL of the key.
///
/// A [`Part`] reads or changes one value, at about the same cost in a document of any size.
///
#[cfg_attr(feature = "durable", doc = "```")]
#[cfg_attr(not(feature = "durable"), doc = "```ignore")]
/// use kv_store::collections::Codec;
/// use kv_store::{DurableOptions, DurableStore};
///
/// # let dir = tempfile::tempdir()?;
/// let (store, _) = DurableStore::open(dir.path(), DurableOptions::recommended())?;
/// let user = store.document("user:1");
/// user.set(r#"{"name": "ada", "visits": 0, "tags": ["new"]}"#)?;
///
/// let visits = user.member("visits").with(Codec::<u64>::text());
/// assert_eq!(visits.increment(&1)?, 1);
/// user.member("tags").item(0).set(r#""regular""#)?;
/// user.merge(r#"{"name": null}"#)?;
/// assert_eq!(user.get()?.expect("present"), r#"{"visits":1,"tags":["regular"]}"#);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub type Document<S, T = Bytes> = Collection<S, T, kind::Document>;

/// The value at one path in a [`Document`], which has an example.
///
/// | a write fails with | if |
/// |---|---|
/// | [`Outcome::NoSource`] | the key or the value is absent; for `set` and `merge`, its parent |
/// | [`Outcome::WrongType`] | the key is no document, or the value is not the array or number that the write needs |
/// | [`Outcome::Overflow`], [`Outcome::NotANumber`] | a sum of integers is out of range; one of floats is not finite |
/// | [`Outcome::TooLarge`] | the document would exceed its [limit](crate::values::json::DOCUMENT_BYTES_MAX) |
/// | [`ElementError`] | a text is not JSON, a name is too long, or values are nested too deeply |
///
/// In a transaction, such a failure undoes all steps, and so does a `set_new` without a parent. A
/// `remove` or `pop` may find nothing, unless the transaction is
/// [strict](crate::Transaction::strict). But a `pop` fails if the whole document is absent.
///
#[cfg_attr(feature = "durable", doc = "```")]
#[cfg_attr(not(feature = "durable"), doc = "```ignore")]
/// use kv_store::collections::Codec;
/// use kv_store::{DurableOptions, DurableStore, Transaction};
///
/// # let dir = tempfile::tempdir()?;
/// let (store, _) = DurableStore::open(dir.path(), DurableOptions::recommended())?;
/// store.document("ada").set(r#"{"balance": 50}"#)?;
/// store.document("bob").set("{}")?;
/// let balance = |name| store.document(name).member("balance").with(Codec::<i64>::text());
///
/// let is_covered = balance("ada").if_in_range(30..)?;
/// let debit = balance("ada").plan().increment(&-30)?;
/// let credit = balance("bob").plan().increment(&30)?;
/// let transfer = Transaction::new().only_if(&is_covered).step(&debit).step(&credit);
/// assert!(store.transact(&transfer).is_err(), "there is no balance to add to");
///
/// balance("bob").set(&0)?;
/// assert!(store.transact(&transfer)?.is_done());
/// assert!(!store.transact(&transfer)?.is_done(), "only 20 are left");
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub struct Part<S, T = Bytes> {
    /// Private, because its methods change the whole key.
    document: Document<S, T>,
    /// An invalid name fails each call.
    path: Result<Path, ElementError>,
}

impl<S: Clone, T> Document<S, T> {
    /// The member with this name, if the document is an object. Its values are JSON text, unless
    /// you choose another type [`with`](Part::with) a codec.
    pub fn member(&self, name: &str) -> Part<S> {
        self.root().member(name)
    }

    /// The whole document as a part, for one that is an array or a number.
    pub fn root(&self) -> Part<S, T> {
        Part { document: self.clone(), path: Ok(Path::default()) }
    }
}

impl<S: Runner + Clone, T: Send + 'static> Document<S, T> {
    /// Creates or replaces the document.
    pub fn set(&self, value: &(impl AsElement<T> + ?Sized)) -> S::Output<()> {
        self.root().set(value)
    }

    /// Creates the document unless it is present. Returns whether it did.
    pub fn set_new(&self, value: &(impl AsElement<T> + ?Sized)) -> S::Output<bool> {
        self.root().set_new(value)
    }

    /// Applies a merge patch: see [`Part::merge`].
    pub fn merge(&self, patch: impl AsRef<[u8]>) -> S::Output<()> {
        self.root().merge(patch)
    }
}

impl<S: Reader + Clone, T: Send + 'static> Document<S, T> {
    /// The whole document.
    pub fn get(&self) -> S::Output<Option<T>> {
        self.root().get()
    }
}

impl<S: Clone, T> Part<S, T> {
    /// The member of this object with this name.
    pub fn member(&self, name: &str) -> Part<S> {
        if name.len() > NAME_BYTES_MAX {
            let reason = format!("a member name of {} bytes exceeds the limit of {NAME_BYTES_MAX}", name.len());
            return self.with_path(Err(invalid(reason)));
        }
        self.child(json::Step::Member(name.as_bytes()))
    }

    /// The item of this array at an index. A negative one counts from the back.
    pub fn item(&self, index: i64) -> Part<S> {
        self.child(json::Step::Item(index))
    }

    fn child(&self, step: json::Step<'_>) -> Part<S> {
        self.with_path(self.path.clone().map(|path| path.as_ref().join(step)))
    }

    fn with_path(&self, path: Result<Path, ElementError>) -> Part<S> {
        Part { document: self.document.clone().with(Codec::bytes()), path }
    }
}

impl<S, T> Part<S, T> {
    /// The same part, with a value of another type.
    pub fn with<U>(self, codec: Codec<U>) -> Part<S, U> {
        Part { document: self.document.with(codec), path: self.path }
    }

    /// The same part, but its writes are not executed. Each returns a [`Step`] for a transaction.
    pub fn plan(&self) -> Part<Planner, T> {
        Part { document: self.document.plan(), path: self.path.clone() }
    }

    fn encode(&self, value: &(impl AsElement<T> + ?Sized)) -> Result<Binary, ElementError> {
        let codec = self.document.codec;
        let text = codec.encode(value)?;
        let binary = parse(&text)?;
        // An integer of more than 64 bits becomes a float, which its type may not accept.
        let stored = binary.json().to_text();
        if stored != text
            && let Err(error) = codec.decode(&stored)
        {
            return Err(invalid(format!("it cannot be read back from a document: {}", error.reason)));
        }
        Ok(binary)
    }

    fn step<R>(
        &self,
        change: JsonChange<'_>,
        read: impl Fn(Outcome) -> Result<R, StepError> + Send + Sync + 'static,
    ) -> Result<Step<R>, StepError> {
        let path = self.path.as_ref().map_err(ElementError::clone)?;
        let op = JsonOp::At { path: path.as_ref(), change };
        if op.is_too_deep() {
            return Err(invalid(format!("the document would have more than {DEPTH_MAX} levels")).into());
        }
        Step::new(&op.on(&self.document.key), read)
    }
}

impl<S: Runner, T: Send + 'static> Part<S, T> {
    /// Replaces the value, or adds it as the last member of its object.
    pub fn set(&self, value: &(impl AsElement<T> + ?Sized)) -> S::Output<()> {
        self.document.write(|| self.step(JsonChange::set(self.encode(value)?.as_ref()), require_set))
    }

    /// Adds the value to its object. Returns `false` if it is present, or if there is no such
    /// object.
    pub fn set_new(&self, value: &(impl AsElement<T> + ?Sized)) -> S::Output<bool> {
        self.document.write(|| {
            let value = self.encode(value)?;
            self.step(JsonChange::Set { value: value.as_ref(), if_present: Some(false) }, is_set)
        })
    }

    /// Applies a merge patch (RFC 7396), which is JSON text. An object is merged member by member,
    /// and `null` removes a member. Anything else replaces the value.
    pub fn merge(&self, patch: impl AsRef<[u8]>) -> S::Output<()> {
        self.document.write(|| self.step(JsonChange::Merge(parse(patch.as_ref())?.as_ref()), require_set))
    }

    /// Removes the value, and returns whether it was present. As in Redis, the key is removed with
    /// its root, or with the last member or item of its root.
    pub fn remove(&self) -> S::Output<bool> {
        self.document.write(|| self.step(JsonChange::Remove, any))
    }

    /// Adds to a number, and returns the sum, which is an integer if both are. The sum is stored
    /// even if it does not fit `T`.
    pub fn increment(&self, by: &(impl AsElement<T> + ?Sized)) -> S::Output<T> {
        let codec = self.document.codec;
        self.document.write(|| {
            let by = self.encode(by)?.json().number().ok_or_else(|| invalid("the increment is not a number"))?;
            self.step(JsonChange::Add(by), move |outcome| Ok(codec.decode(&result_of(&outcome)?.to_text())?))
        })
    }
}

impl<S: Runner, E: Send + 'static> Part<S, Vec<E>> {
    /// Adds an item at the back of an array, and returns the new length.
    pub fn push(&self, item: E) -> S::Output<u64> {
        let read = |outcome: Outcome| {
            let length = result_of(&outcome)?.number().and_then(|length| length.integer()?.try_into().ok());
            length.ok_or_else(|| StepError::from(outcome))
        };
        self.document.write(|| {
            let items = self.encode(&vec![item])?;
            if items.json().kind() != JsonKind::Array {
                return Err(invalid("the codec does not write an array").into());
            }
            self.step(JsonChange::Insert { index: None, items: items.as_ref() }, read)
        })
    }

    /// Removes the last item of an array, and returns it. An absent array has none.
    pub fn pop(&self) -> S::Output<Option<E>> {
        let codec = self.document.codec;
        let read = move |outcome: Outcome| match result_of(&outcome) {
            Ok(items) => Ok(codec.decode(&items.to_text())?.pop()),
            Err(StepError::Refused(Outcome::NoSource)) => Ok(None),
            Err(error) => Err(error),
        };
        self.document.write(|| self.step(JsonChange::Pop(-1), read))
    }
}

impl<S: Reader, T: Send + 'static> Part<S, T> {
    /// The value.
    pub fn get(&self) -> S::Output<Option<T>> {
        self.read(|value, codec| value.map(|value| codec.decode(&value.to_text())).transpose())
    }

    /// The number of items of an array, members of an object, or bytes of a string. It is 0 for
    /// other values, and for an absent one.
    pub fn len(&self) -> S::Output<u64> {
        self.read(|value, _| Ok(value.map_or(0, JsonRef::len)))
    }

    /// Whether its length is 0.
    pub fn is_empty(&self) -> S::Output<bool> {
        self.read(|value, _| Ok(value.is_none_or(JsonRef::is_empty)))
    }

    fn read<R: Send + 'static>(
        &self,
        read: impl FnOnce(Option<JsonRef<'_>>, Codec<T>) -> Result<R, ElementError> + Send + 'static,
    ) -> S::Output<R> {
        let path = self.path.clone();
        self.document.read(move |stored, codec| {
            let path = path?;
            let root = stored.map(JsonRef::of).transpose()?;
            Ok(read(root.and_then(|root| root.at(path.as_ref())), codec)?)
        })
    }
}

/// Conditions for [`Transaction::only_if`](crate::Transaction::only_if). The transaction fails if
/// the key is present and is no document.
impl<S, T> Part<S, T> {
    /// The condition that the value is present, even as `null`.
    pub fn if_present(&self) -> Result<Check, StepError> {
        self.check(Expected::Present)
    }

    /// The condition that the value or its whole document is absent.
    pub fn if_absent(&self) -> Result<Check, StepError> {
        self.check(Expected::Absent)
    }

    /// The condition that the value equals this one. The order of members does not matter, and 1
    /// equals 1.0.
    pub fn if_value(&self, value: &(impl AsElement<T> + ?Sized)) -> Result<Check, StepError> {
        self.check(Expected::Value(self.encode(value)?))
    }

    /// The condition that the value is a number in this range.
    pub fn if_in_range(&self, range: impl RangeBounds<T>) -> Result<Check, StepError>
    where
        T: AsElement<T>,
    {
        let number = |limit: &T| self.encode(limit)?.json().number().ok_or_else(|| invalid("a bound is not a number"));
        let bound = |bound: Bound<&T>| match bound {
            Bound::Included(limit) => number(limit).map(Bound::Included),
            Bound::Excluded(limit) => number(limit).map(Bound::Excluded),
            Bound::Unbounded => Ok(Bound::Unbounded),
        };
        self.check(Expected::Between(bound(range.start_bound())?, bound(range.end_bound())?))
    }

    fn check(&self, expected: Expected) -> Result<Check, StepError> {
        Ok(Check::part(PartCondition { key: self.document.key.clone(), path: self.path.clone()?, expected }))
    }
}

impl<S: Clone, T> Clone for Part<S, T> {
    fn clone(&self) -> Self {
        Part { document: self.document.clone(), path: self.path.clone() }
    }
}

impl<S, T> fmt::Debug for Part<S, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let show = |step: json::Step<'_>| match step {
            json::Step::Member(name) => format!(".{}", String::from_utf8_lossy(name)),
            json::Step::Item(index) => format!("[{index}]"),
        };
        let path = self.path.as_ref().map(|path| path.as_ref().steps().map(show).collect::<String>());
        f.debug_struct("Part").field("key", &self.document.key).field("path", &path).finish_non_exhaustive()
    }
}

fn invalid(reason: impl Into<String>) -> ElementError {
    ElementError { reason: reason.into(), stored: None }
}

fn parse(text: &[u8]) -> Result<Binary, ElementError> {
    Binary::parse(text).map_err(|error| invalid(format!("invalid JSON: {error}")))
}

/// Whether a value was set. `Overflow` says that its array has no such index.
fn is_set(outcome: Outcome) -> Result<bool, StepError> {
    if matches!(outcome, Outcome::NoSource | Outcome::Overflow) { Ok(false) } else { is_done(outcome) }
}

fn require_set(outcome: Outcome) -> Result<(), StepError> {
    if is_set(outcome)? { Ok(()) } else { Err(Outcome::NoSource.into()) }
}

/// The result of a change at one path. There is none if the path is absent, and it is `null` if the
/// value has another type.
fn result_of(outcome: &Outcome) -> Result<JsonRef<'_>, StepError> {
    let Outcome::Popped { elements, .. } = outcome else { return Err(outcome.clone().into()) };
    let bytes = elements.first().ok_or(Outcome::NoSource)?;
    let result = BinaryRef::new(bytes).ok_or_else(|| outcome.clone())?.json();
    if result.kind() == JsonKind::Null { Err(Outcome::WrongType.into()) } else { Ok(result) }
}
