//! Commands, keys and values of your own types, written as JSON by serde. The status and the
//! counters of a node can be written by any format of serde.
//!
//! JSON tells the names of fields, so a later version of a type can have more of them: give them
//! `#[serde(default)]`, and see `docs/state-machine-upgrade.md` for the other changes.

mod status;
#[cfg(feature = "store")]
mod store;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

#[cfg(feature = "store")]
pub use self::store::{TypedError, TypedStore};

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
    /// # Errors
    ///
    /// The bytes are not such a value.
    pub fn read(bytes: &[u8]) -> Result<T, serde_json::Error> {
        serde_json::from_slice(bytes)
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
