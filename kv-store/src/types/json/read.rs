//! Reads a JSON value in either form.

use std::borrow::Cow;

use super::binary::{Binary, BinaryRef, Entries, JsonKind, Number, Token, Writer};
use super::node::{Items, Node};
use super::path::{PathRef, Step, rank_of};
use super::print::TooLong;
use crate::base::kind::{Kind, WrongType};
use crate::storage::elements::Elements;
use crate::storage::large::element::ELEMENT_OVERHEAD_BYTES;
use crate::storage::value::StoredValueRef;

/// A JSON document or a value in it, borrowed from a store or a view. The members of an object are
/// in the order in which they were added.
///
/// To write one, use a [`Document`](crate::collections::Document).
///
/// ```
/// # use kv_store::unstable::json::{Binary, JsonChange, JsonOp, PathRef};
/// use kv_store::values::json::JsonRef;
/// # use kv_store::{Index, Store};
///
/// # let mut store = Store::new([7; 32]);
/// # store.set_level(Store::LEVEL_MAX);
/// # let value = Binary::parse(br#"{"name": "ada", "tags": ["new"]}"#)?;
/// # let op = JsonOp::At { path: PathRef::ROOT, change: JsonChange::set(value.as_ref()) };
/// # store.apply(Index::new(1), 0, &op.on(b"user:1").encode()?);
/// let user = JsonRef::of(store.get(b"user:1").ok_or("no such key")?)?;
/// assert_eq!(user.to_text(), br#"{"name":"ada","tags":["new"]}"#);
/// assert_eq!(user.member(b"tags").map(JsonRef::len), Some(1));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Copy)]
pub struct JsonRef<'a>(pub(super) Form<'a>);

#[derive(Clone, Copy)]
pub(super) enum Form<'a> {
    /// The binary form.
    Inline(&'a [u8]),
    Node(Node<'a>),
}

impl<'a> BinaryRef<'a> {
    /// Reads the value.
    pub fn json(self) -> JsonRef<'a> {
        JsonRef(Form::Inline(self.0))
    }
}

impl Binary {
    /// Reads the value.
    pub fn json(&self) -> JsonRef<'_> {
        self.as_ref().json()
    }
}

impl<'a> JsonRef<'a> {
    /// The document of a key.
    ///
    /// # Errors
    ///
    /// The key has another type.
    pub fn of(stored: StoredValueRef<'a>) -> Result<JsonRef<'a>, WrongType> {
        Elements::of(Some(stored), Kind::Json).map(JsonRef::root)
    }

    /// A packed document has one element, without a key.
    pub(super) fn root(elements: Elements<'a>) -> JsonRef<'a> {
        JsonRef(match elements {
            Elements::Packed(_) => Form::Inline(elements.nth(0).expect("a collection has an element").1),
            Elements::Large(elements) => Form::Node(Node::root(elements)),
        })
    }

    /// The child in one of its slots.
    fn in_slot(self, slot: &'a [u8]) -> JsonRef<'a> {
        if let Form::Node(node) = self.0
            && let Token::Node(id) = Token::of(slot)
        {
            return JsonRef(Form::Node(node.child(id)));
        }
        JsonRef(Form::Inline(slot))
    }

    fn token(self) -> Option<Token<'a>> {
        if let Form::Inline(bytes) = self.0 { Some(Token::of(bytes)) } else { None }
    }

    /// The type of the value.
    pub fn kind(self) -> JsonKind {
        match self.0 {
            Form::Node(node) => node.header().kind,
            Form::Inline(bytes) => match Token::of(bytes) {
                Token::Null => JsonKind::Null,
                Token::Boolean(_) => JsonKind::Boolean,
                Token::Number(_) => JsonKind::Number,
                Token::Content(kind, _) => kind,
                Token::Node(_) => unreachable!("only a slot names a node"),
            },
        }
    }

    /// `None` unless it is `true` or `false`.
    pub fn boolean(self) -> Option<bool> {
        if let Token::Boolean(boolean) = self.token()? { Some(boolean) } else { None }
    }

    /// `None` unless it is a number.
    pub fn number(self) -> Option<Number> {
        if let Token::Number(number) = self.token()? { Some(number) } else { None }
    }

    /// The UTF-8 of a string. A long one is copied.
    pub fn string(self) -> Option<Cow<'a, [u8]>> {
        match (self.0, self.token()) {
            (_, Some(Token::Content(JsonKind::String, text))) => Some(text.into()),
            (Form::Node(node), _) if self.kind() == JsonKind::String => {
                let mut text = Vec::with_capacity(self.len() as usize);
                node.chunks().for_each(|chunk| text.extend_from_slice(chunk));
                Some(text.into())
            }
            _ => None,
        }
    }

    /// The number of members of an object, items of an array, or bytes of a string. Otherwise 0.
    pub fn len(self) -> u64 {
        match (self.0, self.token()) {
            (Form::Node(node), _) => node.header().len,
            (_, Some(Token::Content(JsonKind::String, text))) => text.len() as u64,
            (_, Some(Token::Content(kind, content))) => Entries::of(kind, content).count() as u64,
            _ => 0,
        }
    }

    /// Whether its [length](JsonRef::len) is 0.
    pub fn is_empty(self) -> bool {
        if let Some(Token::Content(_, content)) = self.token() { content.is_empty() } else { self.len() == 0 }
    }

    /// The member of an object with this name.
    pub fn member(self, name: &[u8]) -> Option<JsonRef<'a>> {
        let slot = match (self.0, self.token()) {
            (Form::Node(node), _) if self.kind() == JsonKind::Object => node.member(name)?,
            (_, Some(Token::Content(kind @ JsonKind::Object, content))) => {
                Entries::of(kind, content).find(|member| member.0 == name)?.1
            }
            _ => return None,
        };
        Some(self.in_slot(slot))
    }

    /// The item of an array with this index. The last one has -1 too.
    pub fn item(self, index: i64) -> Option<JsonRef<'a>> {
        let rank = u64::try_from(index).ok().or_else(|| rank_of(index, self.len()))?;
        self.items_from(rank).next()
    }

    /// The items of an array from this rank on. Other values have none.
    pub fn items_from(self, rank: u64) -> impl Iterator<Item = JsonRef<'a>> {
        let slots = if self.kind() == JsonKind::Array { self.slots_from(rank) } else { Slots::none() };
        slots.map(move |(_, slot)| self.in_slot(slot))
    }

    /// The members of an object with their names, or the items of an array with empty ones. Other
    /// values have none.
    pub fn children(self) -> impl Iterator<Item = (&'a [u8], JsonRef<'a>)> {
        self.slots_from(0).map(move |(name, slot)| (name, self.in_slot(slot)))
    }

    /// Only an array can begin at another rank than 0.
    fn slots_from(self, rank: u64) -> Slots<'a> {
        match (self.0, self.token()) {
            (Form::Node(node), _) if self.kind() == JsonKind::Array => Slots::Items(node.items_from(rank)),
            (Form::Node(node), _) if self.kind() == JsonKind::Object => Slots::Members(node.members().into_iter()),
            (_, Some(Token::Content(kind, content))) => {
                let mut entries = Entries::of(kind, content);
                entries.by_ref().take(usize::try_from(rank).unwrap_or(usize::MAX)).for_each(drop);
                Slots::Inline(entries)
            }
            _ => Slots::none(),
        }
    }

    /// The child that a step leads to.
    pub(crate) fn child(self, step: Step<'_>) -> Option<JsonRef<'a>> {
        match step {
            Step::Member(name) => self.member(name),
            Step::Item(index) => self.item(index),
        }
    }

    /// The value that a path leads to.
    pub(crate) fn at(self, path: PathRef<'_>) -> Option<JsonRef<'a>> {
        path.steps().try_fold(self, JsonRef::child)
    }

    /// What the value counts against the memory limit. That takes O(n).
    pub(crate) fn size_bytes(self) -> u64 {
        let size = |(key, value): (&[u8], &[u8])| (key.len() + value.len()) as u64 + ELEMENT_OVERHEAD_BYTES;
        match self.0 {
            Form::Inline(bytes) => bytes.len() as u64,
            Form::Node(node) => node.all_elements().map(size).sum(),
        }
    }

    /// A rough guess of its size, in O(log n).
    pub(crate) fn estimated_bytes(self) -> u64 {
        match self.0 {
            Form::Inline(bytes) => bytes.len() as u64,
            Form::Node(node) => node.estimated_bytes(),
        }
    }

    /// The binary form, unless that is longer than `bytes_max`. The answer does not depend on the
    /// form in which the value is stored.
    pub(super) fn to_binary(self, bytes_max: usize) -> Result<Binary, TooLong> {
        let mut out = Writer(Vec::new());
        self.write(&mut out, bytes_max)?;
        if out.0.len() > bytes_max { Err(TooLong) } else { Ok(Binary(out.0)) }
    }

    fn write(self, out: &mut Writer, bytes_max: usize) -> Result<(), TooLong> {
        let least_bytes = if let Form::Inline(bytes) = self.0 { bytes.len() } else { self.len() as usize };
        if out.0.len() + least_bytes > bytes_max {
            return Err(TooLong);
        }
        match (self.0, self.kind()) {
            (Form::Inline(bytes), _) => out.binary(BinaryRef(bytes)),
            (Form::Node(_), JsonKind::String) => out.string(&self.string().unwrap_or_default()),
            (Form::Node(_), kind) => out.container(kind, |out| {
                self.children().try_for_each(|(name, child)| {
                    if kind == JsonKind::Object {
                        out.name(name);
                    }
                    child.write(out, bytes_max)
                })
            })?,
        }
        Ok(())
    }
}

impl Writer {
    /// Writes a copy of a value.
    pub fn copy(&mut self, value: JsonRef<'_>) {
        let _ = value.write(self, usize::MAX);
    }
}

/// The names and slots of an array or object in any form.
enum Slots<'a> {
    Inline(Entries<'a>),
    Members(std::vec::IntoIter<(u64, &'a [u8], &'a [u8])>),
    Items(Items<'a>),
}

impl Slots<'_> {
    fn none() -> Self {
        Slots::Inline(Entries::of(JsonKind::Array, b""))
    }
}

impl<'a> Iterator for Slots<'a> {
    type Item = (&'a [u8], &'a [u8]);

    fn next(&mut self) -> Option<Self::Item> {
        match self {
            Slots::Inline(entries) => entries.next(),
            Slots::Members(members) => members.next().map(|(_, name, slot)| (name, slot)),
            Slots::Items(items) => items.next().map(|slot| (&b""[..], slot)),
        }
    }
}
