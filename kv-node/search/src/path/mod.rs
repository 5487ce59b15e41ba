//! Paths in the two syntaxes of Redis: JSONPath, and the legacy one, which differs only in its
//! beginning.
//!
//! ```text
//! path     := "$" segment* | "." | [name] segment*
//! segment  := ("." | "..") (name | "*") | ["." | ".."] "[" selector ("," selector)* "]"
//! selector := string | index | [index] ":" [index] [":" [step]] | "*" | "?" any
//! any      := all ("||" all)*
//! all      := test ("&&" test)*
//! test     := "!" test | "(" any ")" | operand [("==" | "!=" | "<" | "<=" | ">" | ">=" | "=~") operand]
//! operand  := ("@" | "$") segment* | string | number | "true" | "false" | "null"
//! ```

mod folding;
mod parse;
mod pattern;
mod select;
#[cfg(test)]
mod tests;

use std::cmp::Ordering;

use bytes::Bytes;
use kv_store::unstable::json::{Binary, Path, PathRef, Step};

pub(crate) use self::pattern::PATTERN_BYTES_MAX;
use self::pattern::Pattern;
pub use self::select::{Budget, Match, TooMuchWork, position};
use crate::error::{SearchError, shown};
pub use kv_store::unstable::json::are_equal;

/// The error for a member's name that is too long, in a path or in a value.
pub const NAME_TOO_LONG: &str = "ERR the name of a JSON member exceeds the limit of 64 KiB";

/// A parsed path.
#[derive(Debug)]
pub struct Query {
    /// As the client wrote it.
    pub text: Bytes,
    /// Whether it is no JSONPath, and so has one result.
    pub is_legacy: bool,
    form: Form,
}

#[derive(Debug)]
enum Form {
    Root,
    Plain(Path),
    Segments(Vec<Segment>),
}

#[derive(Debug)]
struct Segment {
    /// Whether it selects among the children of all descendants too.
    is_recursive: bool,
    selectors: Vec<Selector>,
}

#[derive(Debug)]
enum Selector {
    Name(String),
    Index(i64),
    Wildcard,
    Slice { start: Option<i64>, end: Option<i64>, step: usize },
    Filter(Box<Test>),
}

#[derive(Debug)]
enum Test {
    Any(Vec<Test>),
    All(Vec<Test>),
    Not(Box<Test>),
    Exists(Operand),
    Compare(Operand, Relation, Operand),
    /// The right side is a pattern that was compiled with the path.
    Matches(Operand, Pattern),
    /// The right side finds patterns in the document.
    MatchesFound(Operand, Operand),
}

#[derive(Debug)]
enum Operand {
    Literal(Binary),
    /// From the value that is tested on.
    Relative(Vec<Segment>),
    /// From the root on.
    Absolute(Vec<Segment>),
}

#[derive(Clone, Copy, Debug)]
enum Relation {
    Equal,
    NotEqual,
    /// The order must be this one, or else the values equal if the flag is set.
    Order(Ordering, bool),
}

impl Query {
    /// The default path of commands.
    pub const LEGACY_ROOT: Query = Query { text: Bytes::from_static(b"."), is_legacy: true, form: Form::Root };

    /// Parses a path in either syntax.
    pub fn parse(text: &Bytes) -> Result<Query, SearchError> {
        let is_legacy = !matches!(text[..], [b'$'] | [b'$', b'.' | b'[', ..]);
        let form = if text == "." || text == "$" { Form::Root } else { Form::of(parse::segments(text, is_legacy)?) };
        Ok(Query { text: Bytes::copy_from_slice(text), is_legacy, form })
    }

    /// Its names and indexes, if it has nothing else. It then has at most one match.
    pub fn plain(&self) -> Option<PathRef<'_>> {
        match &self.form {
            Form::Root => Some(PathRef::ROOT),
            Form::Plain(path) => Some(path.as_ref()),
            Form::Segments(_) => None,
        }
    }

    /// Whether it visits each value of a document at most a few times.
    pub fn is_linear(&self) -> bool {
        let Form::Segments(segments) = &self.form else { return true };
        let is_simple =
            |segment: &Segment| matches!(&segment.selectors[..], [one] if !matches!(one, Selector::Filter(_)));
        segments.iter().all(is_simple) && segments.iter().filter(|segment| segment.is_recursive).count() <= 1
    }

    /// Its text, for an error.
    pub fn shown(&self) -> String {
        shown(&self.text)
    }

    /// Its text as JSONPath, for an error.
    pub fn shown_with_root(&self) -> String {
        match self.text[..] {
            _ if !self.is_legacy => self.shown(),
            [b'.'] => "$".to_owned(),
            [b'.', ..] => format!("${}", self.shown()),
            _ => format!("$.{}", self.shown()),
        }
    }
}

impl Form {
    fn of(segments: Vec<Segment>) -> Form {
        let mut path = Path::default();
        for segment in &segments {
            match &segment.selectors[..] {
                [Selector::Name(name)] if !segment.is_recursive => path.push(Step::Member(name.as_bytes())),
                [Selector::Index(index)] if !segment.is_recursive => path.push(Step::Item(*index)),
                _ => return Form::Segments(segments),
            }
        }
        Form::Plain(path)
    }
}

/// Parses any bytes as a path, and runs it on a document. Checks that each match is the value at
/// its plain path. The fuzz target and the tests call it.
///
/// # Panics
///
/// If a check fails, which is a bug in this crate.
#[cfg(any(test, feature = "testing"))]
pub fn exercise(data: &[u8]) {
    use kv_store::unstable::JsonRefExt;

    let text = br#"{"a":[1,2.5,"b",{"a":null,"b":[true,[]]}],"b":{"a":"^a","c":-3},"":"abc"}"#;
    let document = Binary::parse(text).expect("it is JSON");
    let Ok(query) = Query::parse(&Bytes::copy_from_slice(data)) else { return };
    let Ok(matches) = query.matches(document.json(), &mut Budget::for_documents_of(0)) else { return };
    let values = query.values(document.json(), &mut Budget::for_documents_of(0)).expect("it does no more work");
    assert_eq!(values.len(), matches.len());
    for (value, found) in values.into_iter().zip(matches) {
        assert_eq!(document.json().at(found.path.as_ref()).map(|at| at.to_text()), Some(value.to_text()));
    }
}
