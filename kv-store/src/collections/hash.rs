//! The handle of a hash.

use std::time::Duration;

use bytes::Bytes;

use super::{AsElement, Check, Collection, Reader, Runner, Step, StepError, any, is_done, kind, number};
use crate::base::expiry::Expiry;
use crate::base::kind::Kind;
use crate::op::builder::ttl_ms;
use crate::outcome::Outcome;
use crate::types::hash::HashRef;
use crate::types::hash::op::HashOp;
use crate::types::requirement::Requirement;
use crate::types::string::put::PutManyCondition;

/// Fields with values, in no particular order. A field is any bytes, and `T` is the type of the
/// values. The [module](super) has an example.
pub type Hash<S, T = Bytes> = Collection<S, T, kind::Hash>;

impl<S: Runner, T: Send + 'static> Hash<S, T> {
    /// Sets a field, and removes its TTL. Returns whether it is new.
    pub fn insert(&self, field: impl AsRef<[u8]>, value: &(impl AsElement<T> + ?Sized)) -> S::Output<bool> {
        self.put(field.as_ref(), value, false)
    }

    /// Sets a field unless it is present. Returns whether it did.
    pub fn insert_new(&self, field: impl AsRef<[u8]>, value: &(impl AsElement<T> + ?Sized)) -> S::Output<bool> {
        self.put(field.as_ref(), value, true)
    }

    fn put(&self, field: &[u8], value: &(impl AsElement<T> + ?Sized), if_absent: bool) -> S::Output<bool> {
        self.write(|| {
            let value = self.codec.encode(value)?;
            Step::new(&HashOp::Set { fields: vec![(field, &value)], if_absent }.on(&self.key), any)
        })
    }

    /// Sets a field that is absent again after this time.
    pub fn insert_with_ttl(
        &self,
        field: impl AsRef<[u8]>,
        value: &(impl AsElement<T> + ?Sized),
        ttl: Duration,
    ) -> S::Output<()> {
        self.write(|| {
            let value = self.codec.encode(value)?;
            let deadline = Expiry::In(ttl_ms(ttl));
            let fields = vec![(field.as_ref(), &value[..])];
            let condition = PutManyCondition::Always;
            let op = HashOp::SetUntil { fields, deadline, condition, if_key_present: None };
            Step::new(&op.on(&self.key), |outcome| is_done(outcome).map(drop))
        })
    }

    /// Sets fields, all or none. Returns how many are new.
    pub fn extend<'a, F: AsRef<[u8]>, E: AsElement<T> + ?Sized + 'a>(
        &self,
        all: impl IntoIterator<Item = (F, &'a E)>,
    ) -> S::Output<u64> {
        self.write(|| {
            let (names, values): (Vec<F>, Vec<&E>) = all.into_iter().unzip();
            let values = self.codec.encode_all(values)?;
            let fields = names.iter().map(F::as_ref).zip(values.iter().map(Vec::as_slice)).collect();
            Step::new(&HashOp::Set { fields, if_absent: false }.on(&self.key), number)
        })
    }

    /// Removes a field. Returns whether it was present.
    pub fn remove(&self, field: impl AsRef<[u8]>) -> S::Output<bool> {
        self.write(|| Step::new(&HashOp::Remove { fields: vec![field.as_ref()] }.on(&self.key), any))
    }

    /// Adds to a field whose value is a whole number as text, and returns the sum. An absent field
    /// counts as 0.
    pub fn increment(&self, field: impl AsRef<[u8]>, by: i64) -> S::Output<i64> {
        let read = |outcome| if let Outcome::Integer(sum) = outcome { Ok(sum) } else { Err(outcome.into()) };
        self.write(|| Step::new(&HashOp::Increment { field: field.as_ref(), by }.on(&self.key), read))
    }
}

impl<S: Reader, T: Send + 'static> Hash<S, T> {
    /// The number of fields.
    pub fn len(&self) -> S::Output<u64> {
        self.read(|stored, _| Ok(HashRef::of(stored)?.len()))
    }

    /// Whether it has no fields.
    pub fn is_empty(&self) -> S::Output<bool> {
        self.read(|stored, _| Ok(HashRef::of(stored)?.is_empty()))
    }

    /// The value of a field.
    pub fn get(&self, field: impl AsRef<[u8]>) -> S::Output<Option<T>> {
        let field = field.as_ref().to_vec();
        self.read(move |stored, codec| Ok(HashRef::of(stored)?.get(&field).map(|one| codec.decode(one)).transpose()?))
    }

    /// Whether it has a field.
    pub fn contains(&self, field: impl AsRef<[u8]>) -> S::Output<bool> {
        let field = field.as_ref().to_vec();
        self.read(move |stored, _| Ok(HashRef::of(stored)?.get(&field).is_some()))
    }

    /// All fields with their values.
    pub fn all(&self) -> S::Output<Vec<(Bytes, T)>> {
        self.read(|stored, codec| {
            HashRef::of(stored)?
                .iter()
                .map(|(field, value)| Ok((field.to_vec().into(), codec.decode(value)?)))
                .collect()
        })
    }
}

#[expect(clippy::missing_errors_doc, reason = "an argument exceeds a limit, or does not fit the codec")]
impl<S, T> Hash<S, T> {
    /// The condition that a field has this value.
    pub fn if_value(&self, field: impl AsRef<[u8]>, value: &(impl AsElement<T> + ?Sized)) -> Result<Check, StepError> {
        Check::element(&self.key, Requirement::Field { field: field.as_ref(), value: &self.codec.encode(value)? })
    }

    /// The condition that a field is present.
    pub fn if_present(&self, field: impl AsRef<[u8]>) -> Result<Check, StepError> {
        Check::element(&self.key, Requirement::Member { kind: Kind::Hash, name: field.as_ref(), is_present: true })
    }

    /// The condition that a field is absent.
    pub fn if_absent(&self, field: impl AsRef<[u8]>) -> Result<Check, StepError> {
        Check::element(&self.key, Requirement::Member { kind: Kind::Hash, name: field.as_ref(), is_present: false })
    }
}
