//! Errors of native functions, as scripts and clients see them.

use mlua::{Error, Lua, Value};

use super::machine::PRELUDE_NAME;

/// Longer errors and status replies are cut off.
const TEXT_BYTES_MAX: usize = 1 << 20;

/// What a native function raises.
#[derive(Clone, Debug, thiserror::Error)]
pub(super) enum Raised {
    /// A text, as from Lua's own functions.
    #[error("{0}")]
    Text(String),
    /// A table with the field `err`, as from `redis.call`.
    #[error("{0}")]
    Reply(String),
    /// The script has to end.
    #[error("{0}")]
    Stopped(String),
    /// Stands for an error of a [callback](super::callbacks).
    #[error("error in a callback")]
    Thrown,
}

/// An error that names the line of the script which has called the native function.
pub(super) fn raise(lua: &Lua, text: impl std::fmt::Display) -> Error {
    Error::external(Raised::Text(format!("{}{text}", position(lua))))
}

/// An error of `redis.call` and its relatives. The text begins with a code.
pub(super) fn raise_reply(text: impl Into<String>) -> Error {
    Error::external(Raised::Reply(text.into()))
}

/// A string of a script as the text of an error or a status.
pub(super) fn lossy(text: &[u8]) -> String {
    String::from_utf8_lossy(shortened(text)).into_owned()
}

pub(super) fn shortened(text: &[u8]) -> &[u8] {
    &text[..text.len().min(TEXT_BYTES_MAX)]
}

/// Where the running native function was called. Functions of the prelude count as part of it.
fn position(lua: &Lua) -> String {
    let place_at = |level| {
        lua.inspect_stack(level, |caller| {
            let source = caller.source();
            let place = || Some(format!("{}:{}: ", source.short_src.as_ref()?, caller.current_line()?));
            (source.source.as_deref() != Some(PRELUDE_NAME)).then(|| place().unwrap_or_default())
        })
    };
    (1..).map_while(place_at).flatten().next().unwrap_or_default()
}

/// About how much memory an error takes.
pub(super) fn size_of_error(error: &Error) -> usize {
    let own = match (error, error.downcast_ref()) {
        (Error::CallbackError { traceback, cause }, _) => traceback.len() + size_of_error(cause),
        (_, Some(Raised::Text(text) | Raised::Reply(text))) | (Error::RuntimeError(text), _) => text.len(),
        _ => 0,
    };
    own + 2 * size_of::<Error>()
}

/// The text for the client of an error that the script has not caught, with its code.
pub(super) fn text_for_client(value: &Value) -> String {
    match value {
        Value::Error(error) => error_for_client(error),
        Value::Table(table) => match table.raw_get::<Value>("err") {
            Ok(Value::String(text)) => lossy(&text.as_bytes()),
            _ => "ERR unknown error".to_owned(),
        },
        Value::String(text) => format!("ERR {}", lossy(&text.as_bytes())),
        other => format!("ERR {}", other.to_string().unwrap_or_default()),
    }
}

/// The same for an error that is not a value of the script.
pub(super) fn error_for_client(error: &Error) -> String {
    match error.downcast_ref::<Raised>() {
        Some(Raised::Text(text)) => format!("ERR {text}"),
        Some(Raised::Reply(text) | Raised::Stopped(text)) => text.clone(),
        Some(Raised::Thrown) | None => format!("ERR {}", plain_text(error)),
    }
}

/// The text of an error that the interpreter has raised.
pub(super) fn plain_text(error: &Error) -> String {
    match error {
        Error::CallbackError { cause, .. } | Error::WithContext { cause, .. } => plain_text(cause),
        // The interpreter adds where the native function was called.
        Error::RuntimeError(text) => text.split("\nstack traceback:").next().unwrap_or_default().to_owned(),
        Error::MemoryError(text) => text.clone(),
        Error::SyntaxError { message, .. } => message.clone(),
        other => other.to_string(),
    }
}

/// The first uncaught error of a script.
pub(super) struct Failure {
    pub(super) text: String,
    pub(super) place: Option<SourceLine>,
}

/// A chunk and a line.
pub(super) type SourceLine = (String, usize);

/// Where an error has happened. Called by a message handler, which runs on top of its stack.
pub(super) fn place_of_error(lua: &Lua) -> Option<SourceLine> {
    // The functions in between are native, or the prelude's.
    (1..12).find_map(|level| {
        lua.inspect_stack(level, |function| {
            let source = function.source().source?.into_owned();
            let line = function.current_line()?;
            (source != PRELUDE_NAME).then_some((source, line))
        })?
    })
}
