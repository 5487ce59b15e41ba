//! Queries, with their fields and parameters resolved.
//!
//! ```text
//! query     := filter ["=>" "[" "KNN" k "@" field "$" name (option value)* "]" [attributes]]
//!
//! dialect 2                                      dialect 1
//! filter    := all ("|" all)*                    filter := any+
//! all       := unary+                            any    := unary ("|" unary)*
//! unary     := ("-" | "~") unary                 unary  := ("-" | "~") filter
//!            | fields ":" unary | atom                   | fields ":" any | word+ | atom
//!
//! atom      := ("(" filter ")" | "*" | word | phrase | clause | "ismissing(@" field ")") [attributes]
//! word      := ["*"] text ["*"] | "%" text "%" | "w'" glob "'"
//! clause    := "@" field (":{" tag ("|" tag)* "}" | ":[" value+ "]" | comparison value)
//! attributes:= "=>" "{" ("$" name ":" value [";"])* "}"
//! ```
//!
//! A parameter stands for one word, tag, number or vector. Its value is never parsed as a query.

mod clauses;
mod matching;
mod parse;
mod tokens;

use std::collections::BTreeSet;
use std::ops::Bound;
use std::rc::Rc;

use bytes::Bytes;

pub(crate) use self::matching::{Matcher, are_near, radius_for};
pub(crate) use self::parse::Parser;
pub(crate) use self::tokens::{Term, Tokens};
use crate::geo::Circle;
use crate::options::Proximity;
use crate::text::Pattern;
use crate::vector::{Shape, Vector};

pub(crate) struct Query {
    pub(crate) filter: Node,
    /// The words of the filter, which are what scores depend on.
    pub(crate) words: Vec<Rc<Word>>,
    /// The vectors of range clauses and of `KNN`.
    pub(crate) probes: Vec<Probe>,
    pub(crate) nearest: Option<Nearest>,
}

/// A condition on a document. A field is named by its place in the schema.
pub(crate) enum Node {
    Nothing,
    Everything,
    All(Vec<Node>, Proximity),
    Any(Vec<Node>),
    Not(Box<Node>),
    /// Always holds, and adds to the score if its part holds.
    Optional(Box<Node>),
    Weighted(f64, Box<Node>),
    Word(Rc<Word>),
    /// A text is empty.
    Empty(usize),
    Tags {
        field: usize,
        exact: BTreeSet<Vec<u8>>,
        patterns: Vec<Pattern>,
    },
    Range(usize, (Bound<f64>, Bound<f64>)),
    InCircle(usize, Circle),
    Missing(usize),
    /// The distance to a probe is at most the radius.
    Within {
        probe: usize,
        radius: f64,
    },
}

pub(crate) struct Word {
    /// Whether it is looked for in each field.
    pub(crate) fields: Rc<[bool]>,
    pub(crate) pattern: Pattern,
    /// Set if it finds the other forms of the word too.
    pub(crate) stem: Option<Vec<u8>>,
}

/// A vector to which the distance of a field is measured.
pub(crate) struct Probe {
    pub(crate) field: usize,
    shape: Shape,
    pub(crate) vector: Vector,
    /// The property that has the distance.
    pub(crate) name: Option<Bytes>,
}

/// Only so many documents that are nearest to a probe are results.
#[derive(Clone, Copy)]
pub(crate) struct Nearest {
    pub(crate) probe: usize,
    pub(crate) count: usize,
}

impl Node {
    /// Whether a word is among its leaves.
    pub(crate) fn has_words(&self) -> bool {
        self.has_leaf(&|leaf| matches!(leaf, Node::Word(_)))
    }

    /// Whether all its leaves are words.
    pub(crate) fn has_only_words(&self) -> bool {
        !self.has_leaf(&|leaf| !matches!(leaf, Node::Word(_)))
    }

    fn has_leaf(&self, holds: &dyn Fn(&Node) -> bool) -> bool {
        match self {
            Node::All(parts, _) | Node::Any(parts) => parts.iter().any(|part| part.has_leaf(holds)),
            Node::Not(part) | Node::Optional(part) | Node::Weighted(_, part) => part.has_leaf(holds),
            leaf => holds(leaf),
        }
    }
}

impl Query {
    /// The names of the distances, each with its probe.
    pub(crate) fn distances(&self) -> impl Iterator<Item = (&Bytes, usize)> {
        self.probes.iter().enumerate().filter_map(|(at, probe)| Some((probe.name.as_ref()?, at)))
    }

    pub(crate) fn distance_named(&self, name: &[u8]) -> Option<usize> {
        self.distances().find(|(named, _)| *named == name).map(|(_, probe)| probe)
    }
}
