//! Commands, keys and values of your own types, written as JSON by serde. The status and the
//! counters of a node can be written by any format of serde.
//!
//! JSON tells the names of fields, so a later version of a type can have more of them: give them
//! `#[serde(default)]`, and see the [guide](crate::guides::state_machine_upgrade) for the other
//! changes.

mod exact;
#[cfg(feature = "store")]
mod order;
#[cfg(feature = "store")]
mod page;
mod status;
#[cfg(feature = "store")]
mod store;
#[cfg(feature = "store")]
mod stored;
#[cfg(feature = "store")]
mod transaction;
#[cfg(feature = "store")]
mod update;
#[cfg(feature = "store")]
mod watch;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

#[cfg(feature = "store")]
pub use self::{
    page::{TypedPage, Unreadable},
    store::{TypedError, TypedStore},
    transaction::{Stored, TypedTransaction},
    watch::{TypedChange, TypedUpdate, TypedWatch},
};

/// A command of a type of your own, for [`StateMachine::Command`](crate::StateMachine::Command).
///
/// ```
/// use bytes::Bytes;
/// use kv_repl::json::Json;
/// use serde::{Deserialize, Serialize};
///
/// #[derive(Debug, PartialEq, Serialize, Deserialize)]
/// enum Command {
///     Deposit { account: String, amount: i64 },
/// }
///
/// // In the state machine: `type Command = Json<Command>;`. A client writes such a command:
/// let deposit = || Command::Deposit { account: "alice".to_owned(), amount: 5 };
/// let command: Bytes = Json(deposit()).into();
/// // `apply` reads it:
/// assert_eq!(Json::read(&command).ok(), Some(deposit()));
/// assert_eq!(Json::<Command>::read(b"?").ok(), None, "answer that the command is unknown");
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Json<T>(pub T);

impl<T: DeserializeOwned> Json<T> {
    /// Reads a value. A command may come from a newer version, which knows more commands.
    ///
    /// A float can come back with another last digit, which is the same on all nodes. If every bit
    /// matters, send [`f64::to_bits`], an integer of the smallest unit, or text. serde_json's
    /// feature `float_roundtrip` also makes it exact, but do not change that in a cluster with
    /// data: nodes with and without it compute different states from the same log.
    ///
    /// # Errors
    ///
    /// The bytes are not such a value.
    pub fn read(bytes: &[u8]) -> Result<T, serde_json::Error> {
        serde_json::from_slice(bytes)
    }
}

impl<T: Serialize + DeserializeOwned> Json<T> {
    /// Wraps a command that [`Json::read`] can read back. Use it for commands with floats:
    /// `Json(command)` writes NaN and the infinities as `null`. A finite float is accepted even if
    /// `read` changes its last digit.
    ///
    /// ```
    /// use kv_repl::json::Json;
    ///
    /// assert!(Json::checked(vec![0.1, 1e300]).is_ok());
    /// let refused = Json::checked(vec![0.1, f64::NAN]).unwrap_err();
    /// assert_eq!(refused.to_string(), "JSON cannot hold the float NaN");
    /// ```
    ///
    /// # Errors
    ///
    /// The command contains a float that is not finite, has no form in JSON, or cannot be read back
    /// from it.
    pub fn checked(command: T) -> Result<Json<T>, serde_json::Error> {
        exact::to_vec(&command, Self::read).map(|_| Json(command))
    }
}

impl<T: Serialize> From<Json<T>> for Bytes {
    /// # Panics
    ///
    /// If the value has no form in JSON: a map whose keys are neither text nor numbers.
    fn from(Json(value): Json<T>) -> Bytes {
        serde_json::to_vec(&value).expect("the value has a form in JSON").into()
    }
}

/// Stores the elements of a [collection](crate::collections) as JSON, with the guarantees of
/// [`TypedStore`] for values.
///
/// ```
#[doc = include_str!("../doc/store.md")]
/// #[derive(Debug, PartialEq, serde::Serialize, serde::Deserialize)]
/// struct Mail {
///     to: String,
/// }
///
/// let outbox = store.list("outbox").with(json::codec::<Mail>());
/// outbox.push_back(&Mail { to: "ada".into() }).await?;
/// assert_eq!(outbox.pop_front().await?, Some(Mail { to: "ada".into() }));
#[doc = include_str!("../doc/store_end.md")]
/// ```
///
/// In a [`Document`](crate::collections::Document), a part can be read and changed alone, also by
/// the `JSON.*` commands of a Redis client:
///
/// ```
#[doc = include_str!("../doc/store.md")]
/// #[derive(Debug, PartialEq, serde::Serialize, serde::Deserialize)]
/// struct Run {
///     cost: f64,
///     steps: Vec<String>,
/// }
///
/// let run = store.document("run:7").with(json::codec::<Run>());
/// run.set_new(&Run { cost: 0.0, steps: Vec::new() }).await?;
///
/// let cost = run.member("cost").with(json::codec::<f64>());
/// let steps = run.member("steps").with(json::codec::<Vec<String>>());
/// let pay = cost.plan().increment(&0.25)?;
/// let record = steps.plan().push("fetch".into())?;
/// assert!(store.transact(&Transaction::new().step(&pay).step(&record)).await?.is_done());
/// assert_eq!(run.get().await?, Some(Run { cost: 0.25, steps: vec!["fetch".into()] }));
#[doc = include_str!("../doc/store_end.md")]
/// ```
#[cfg(feature = "store")]
pub fn codec<T: Serialize + DeserializeOwned>() -> kv_store::collections::Codec<T> {
    kv_store::collections::Codec::new(|value| Ok(stored::to_vec(value)?), |json| Ok(stored::read(json)?))
}
