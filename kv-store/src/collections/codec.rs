//! Converts elements to bytes and back.

use std::error::Error;
use std::fmt::{self, Display};
use std::str::FromStr;

use bytes::Bytes;
use thiserror::Error;

type BoxError = Box<dyn Error + Send + Sync>;

/// How elements of type `T` are stored. Sets compare their members by these bytes, so equal values
/// must have one encoding there: a `HashMap` does not.
///
/// Any format of serde takes two closures. `kv_repl::json::codec` is the one for JSON.
///
/// ```
/// use kv_store::collections::Codec;
///
/// let codec = Codec::<u32>::new(|number| Ok(number.to_be_bytes().into()), |bytes| Ok(u32::from_be_bytes(bytes.try_into()?)));
/// assert_eq!(codec.decode(&codec.encode(&7)?)?, 7);
/// assert_eq!(codec.decode(b"?").unwrap_err().stored.unwrap(), "?");
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub struct Codec<T> {
    encode: fn(&T) -> Result<Vec<u8>, BoxError>,
    decode: fn(&[u8]) -> Result<T, BoxError>,
}

/// An element cannot be encoded, or a stored one is not of the type.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("cannot {} the element: {reason}", if .stored.is_some() { "decode" } else { "encode" })]
#[non_exhaustive]
pub struct ElementError {
    /// The message of the codec.
    pub reason: String,
    /// The bytes that could not be decoded. After a pop, they are no longer in the store.
    pub stored: Option<Bytes>,
}

impl<T> Codec<T> {
    /// A codec of these functions.
    pub fn new(encode: fn(&T) -> Result<Vec<u8>, BoxError>, decode: fn(&[u8]) -> Result<T, BoxError>) -> Self {
        Codec { encode, decode }
    }

    /// The bytes of an element.
    ///
    /// # Errors
    ///
    /// The value has no encoding.
    pub fn encode(self, element: &(impl AsElement<T> + ?Sized)) -> Result<Vec<u8>, ElementError> {
        element.encode(self)
    }

    /// The element with these bytes.
    ///
    /// # Errors
    ///
    /// The bytes are not of this type.
    pub fn decode(self, bytes: &[u8]) -> Result<T, ElementError> {
        let failed = |error: BoxError| ElementError { reason: error.to_string(), stored: Some(bytes.to_vec().into()) };
        (self.decode)(bytes).map_err(failed)
    }

    pub(super) fn encode_all<'a, E: AsElement<T> + ?Sized + 'a>(
        self,
        elements: impl IntoIterator<Item = &'a E>,
    ) -> Result<Vec<Vec<u8>>, ElementError> {
        elements.into_iter().map(|element| self.encode(element)).collect()
    }

    pub(super) fn decode_all<'a>(self, elements: impl Iterator<Item = &'a [u8]>) -> Result<Vec<T>, ElementError> {
        elements.map(|element| self.decode(element)).collect()
    }
}

impl Codec<Bytes> {
    /// Stores bytes as they are.
    pub fn bytes() -> Self {
        Codec::new(|bytes| Ok(bytes.to_vec()), |bytes| Ok(Bytes::copy_from_slice(bytes)))
    }
}

impl<T: Display + FromStr<Err: Into<BoxError>>> Codec<T> {
    /// Stores strings, numbers and addresses as their text, as clients of Redis do.
    pub fn text() -> Self {
        Codec::new(|value| Ok(value.to_string().into()), |bytes| str::from_utf8(bytes)?.parse().map_err(Into::into))
    }
}

impl<T> Clone for Codec<T> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<T> Copy for Codec<T> {}

impl<T> fmt::Debug for Codec<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Codec<{}>", std::any::type_name::<T>())
    }
}

/// What can be passed for an element of type `T`: a `T`, and for bytes also text and slices.
pub trait AsElement<T> {
    /// See [`Codec::encode`].
    ///
    /// # Errors
    ///
    /// The value has no encoding.
    fn encode(&self, codec: Codec<T>) -> Result<Vec<u8>, ElementError>;
}

impl<T> AsElement<T> for T {
    fn encode(&self, codec: Codec<T>) -> Result<Vec<u8>, ElementError> {
        (codec.encode)(self).map_err(|error| ElementError { reason: error.to_string(), stored: None })
    }
}

impl AsElement<String> for str {
    fn encode(&self, codec: Codec<String>) -> Result<Vec<u8>, ElementError> {
        codec.encode(&self.to_owned())
    }
}

impl AsElement<Bytes> for [u8] {
    fn encode(&self, codec: Codec<Bytes>) -> Result<Vec<u8>, ElementError> {
        codec.encode(&Bytes::copy_from_slice(self))
    }
}

impl<const N: usize> AsElement<Bytes> for [u8; N] {
    fn encode(&self, codec: Codec<Bytes>) -> Result<Vec<u8>, ElementError> {
        codec.encode(self.as_slice())
    }
}

impl AsElement<Bytes> for Vec<u8> {
    fn encode(&self, codec: Codec<Bytes>) -> Result<Vec<u8>, ElementError> {
        codec.encode(self.as_slice())
    }
}

impl AsElement<Bytes> for str {
    fn encode(&self, codec: Codec<Bytes>) -> Result<Vec<u8>, ElementError> {
        codec.encode(self.as_bytes())
    }
}

impl AsElement<Bytes> for String {
    fn encode(&self, codec: Codec<Bytes>) -> Result<Vec<u8>, ElementError> {
        codec.encode(self.as_bytes())
    }
}
