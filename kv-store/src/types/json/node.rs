//! The elements of a large document, and how they are read.
//!
//! Each large string, array or object is a *node*. The keys of its elements begin with its prefix,
//! which is empty for the root:
//!
//! | key after the prefix | value |
//! |---|---|
//! | 0 | the header: `kind:u8  len:varint  next id:varint  height:u8  page` |
//! | 1 name | a member of an object: `id:varint  slot`. Members are in the order of their ids |
//! | 1 ordered(id) | a page of an array |
//! | 1 ordered(number) | a chunk of a string. All but the last one are full |
//! | 2 ordered(id) | no element, but the prefix of the child with this id |
//!
//! So a node with all its descendants is one range of keys.
//!
//! An array is a counted B-tree, whose top page is in the header. A page of height 0 is a sequence
//! of [slots](super::binary). A higher one is a sequence of *links*: `id:u64  count:u32`.
//!
//! The sizes below are part of the replicated state machine. Unit tests have smaller ones.

use std::ops::Range;

use super::binary::{JsonKind, take_slot};
use super::path::put_ordered;
use crate::base::wire::{Reader, Sink};
use crate::storage::large::LargeRef;

/// A longer value is a node.
pub(super) const INLINE_BYTES_MAX: usize = if cfg!(test) { 60 } else { 2000 };
/// Most bytes of a page of slots, unless it has only one.
pub(super) const SLOTS_BYTES_MAX: usize = if cfg!(test) { 24 } else { 1024 };
/// Most bytes of a page of links.
pub(super) const LINKS_BYTES_MAX: usize = 12 * if cfg!(test) { 3 } else { 32 };
pub(super) const CHUNK_BYTES: usize = if cfg!(test) { 16 } else { 2048 };

const HEADER: u8 = 0;
const CONTENT: u8 = 1;
const CHILD: u8 = 2;
const END: u8 = 3;

const KINDS: [JsonKind; 3] = [JsonKind::String, JsonKind::Array, JsonKind::Object];

/// The beginning of the keys of a node.
#[derive(Clone, Copy)]
pub(super) struct Prefix<'a>(pub(super) &'a [u8]);

impl Prefix<'_> {
    pub(super) const ROOT: Prefix<'static> = Prefix(b"");

    pub(super) fn header(self) -> Vec<u8> {
        [self.0, &[HEADER]].concat()
    }

    pub(super) fn member(self, name: &[u8]) -> Vec<u8> {
        [self.0, &[CONTENT], name].concat()
    }

    /// The key of a page or chunk.
    pub(super) fn numbered(self, number: u64) -> Vec<u8> {
        self.with_number(CONTENT, number)
    }

    /// The prefix of a child.
    pub(super) fn child(self, id: u64) -> Vec<u8> {
        self.with_number(CHILD, id)
    }

    fn with_number(self, tag: u8, number: u64) -> Vec<u8> {
        let mut key = Vec::with_capacity(self.0.len() + 11);
        key.put(self.0);
        key.push(tag);
        put_ordered(number, &mut key);
        key
    }

    /// The ranks of the elements of the node and of its descendants.
    pub(super) fn ranks(self, elements: LargeRef<'_>) -> Range<u64> {
        self.rank(elements, HEADER)..self.rank(elements, END)
    }

    fn rank(self, elements: LargeRef<'_>, tag: u8) -> u64 {
        elements.rank(&[self.0, &[tag]].concat())
    }
}

/// The header of a node, with a borrowed or an owned page.
#[derive(Clone, Copy)]
pub(super) struct Header<P> {
    pub(super) kind: JsonKind,
    /// The number of members, items or bytes.
    pub(super) len: u64,
    /// The id for the next member, page or child.
    pub(super) next_id: u64,
    pub(super) height: u8,
    pub(super) page: P,
}

impl<'a> Header<&'a [u8]> {
    fn read(bytes: &'a [u8]) -> Option<Self> {
        let mut reader = Reader::new(bytes);
        Some(Header {
            kind: *KINDS.get(usize::from(reader.u8()?))?,
            len: reader.varint()?,
            next_id: reader.varint()?,
            height: reader.u8()?,
            page: reader.bytes(reader.remaining())?,
        })
    }

    pub(super) fn with_own_page(self) -> Header<Vec<u8>> {
        let Header { kind, len, next_id, height, page } = self;
        Header { kind, len, next_id, height, page: page.to_vec() }
    }
}

impl Header<Vec<u8>> {
    pub(super) fn empty(kind: JsonKind) -> Self {
        Header { kind, len: 0, next_id: 0, height: 0, page: Vec::new() }
    }

    pub(super) fn take_id(&mut self) -> u64 {
        self.next_id += 1;
        self.next_id - 1
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let kind = KINDS.iter().position(|kind| *kind == self.kind).expect("a node has content");
        let mut bytes = Vec::with_capacity(self.page.len() + 16);
        bytes.byte(kind as u8).number(self.len).number(self.next_id).byte(self.height).put(&self.page);
        bytes
    }
}

/// The way from a page to one below it.
#[derive(Clone, Copy)]
pub(super) struct Link {
    pub(super) id: u64,
    /// The number of items below it.
    pub(super) count: u64,
}

impl Link {
    /// Takes a link from the front of a page.
    #[inline]
    pub(super) fn take(page: &mut &[u8]) -> Option<Link> {
        let (id, rest) = page.split_first_chunk()?;
        let (count, rest) = rest.split_first_chunk()?;
        *page = rest;
        Some(Link { id: u64::from_le_bytes(*id), count: u32::from_le_bytes(*count).into() })
    }

    pub(super) fn write(self, page: &mut Vec<u8>) {
        page.put(&self.id.to_le_bytes());
        page.put(&u32::try_from(self.count).expect("a document has fewer items").to_le_bytes());
    }
}

/// The id and the slot in the element of a member.
pub(super) fn split_member(element: &[u8]) -> (u64, &[u8]) {
    let mut reader = Reader::new(element);
    let id = reader.varint().expect("a member has an id");
    (id, &element[element.len() - reader.remaining()..])
}

/// A node, borrowed from its document.
#[derive(Clone, Copy)]
pub(super) struct Node<'a> {
    elements: LargeRef<'a>,
    pub(super) prefix: Prefix<'a>,
    header: &'a [u8],
}

impl<'a> Node<'a> {
    pub(super) fn root(elements: LargeRef<'a>) -> Node<'a> {
        Node::at(elements, 0)
    }

    /// The node whose header has this rank.
    fn at(elements: LargeRef<'a>, rank: u64) -> Node<'a> {
        let (key, header) = elements.nth_keyed(rank).expect("a node has a header");
        Node { elements, prefix: Prefix(&key[..key.len() - 1]), header: header.value }
    }

    pub(super) fn child(self, id: u64) -> Node<'a> {
        Node::at(self.elements, self.elements.rank(&self.prefix.child(id)))
    }

    pub(super) fn header(self) -> Header<&'a [u8]> {
        Header::read(self.header).expect("the header is valid")
    }

    /// The slot of a member of an object.
    pub(super) fn member(self, name: &[u8]) -> Option<&'a [u8]> {
        self.elements.get(&self.prefix.member(name)).map(|member| split_member(member.value).1)
    }

    /// The id, the name and the slot of each member of an object, in order.
    pub(super) fn members(self) -> Vec<(u64, &'a [u8], &'a [u8])> {
        let with_id = |(name, element)| {
            let (id, slot) = split_member(element);
            (id, name, slot)
        };
        let mut members: Vec<_> = self.content().map(with_id).collect();
        members.sort_unstable_by_key(|(id, ..)| *id);
        members
    }

    /// The chunks of a string.
    pub(super) fn chunks(self) -> impl Iterator<Item = &'a [u8]> {
        self.content().map(|(_, chunk)| chunk)
    }

    fn content(self) -> impl Iterator<Item = (&'a [u8], &'a [u8])> {
        let ranks = self.prefix.rank(self.elements, CONTENT)..self.prefix.rank(self.elements, CHILD);
        self.elements.keyed(ranks).map(move |(key, element)| (&key[self.prefix.0.len() + 1..], element.value))
    }

    /// The slots of an array, from this rank on.
    pub(super) fn items_from(self, mut rank: u64) -> Items<'a> {
        let Header { height, mut page, .. } = self.header();
        let mut links = Vec::new();
        while links.len() < usize::from(height)
            && let Some(link) = Link::take(&mut page)
        {
            if rank < link.count {
                links.push(std::mem::replace(&mut page, self.page(link.id)));
            } else {
                rank -= link.count;
            }
        }
        while rank > 0 && take_slot(&mut page).is_some() {
            rank -= 1;
        }
        Items { node: self, height, links, slots: page }
    }

    /// The key, the first rank and the slots of the page with an item. `None` if there is no such
    /// item, or the header has it.
    pub(super) fn page_with(self, rank: u64) -> Option<(Vec<u8>, u64, &'a [u8])> {
        let Header { height, mut page, .. } = self.header();
        let mut first_rank = 0;
        let mut id = None;
        for _ in 0..height {
            let mut link = Link::take(&mut page)?;
            while first_rank + link.count <= rank {
                first_rank += link.count;
                link = Link::take(&mut page)?;
            }
            page = self.page(link.id);
            id = Some(link.id);
        }
        Some((self.prefix.numbered(id?), first_rank, page))
    }

    fn page(self, id: u64) -> &'a [u8] {
        self.elements.get(&self.prefix.numbered(id)).expect("a link has its page").value
    }

    /// About its size, from its share of the elements of the document. It takes O(log n).
    pub(super) fn estimated_bytes(self) -> u64 {
        let ranks = self.prefix.ranks(self.elements);
        (ranks.end - ranks.start) * self.elements.size_bytes() / self.elements.len()
    }

    /// The keys and values of its elements and of those of its descendants.
    pub(super) fn all_elements(self) -> impl Iterator<Item = (&'a [u8], &'a [u8])> {
        self.elements.keyed(self.prefix.ranks(self.elements)).map(|(key, element)| (key, element.value))
    }
}

#[cfg(test)]
impl Node<'_> {
    /// The number of members, chunks or pages that its header accounts for.
    pub(super) fn reachable_content_count(self) -> usize {
        fn pages_below(node: Node<'_>, mut page: &[u8], height: u8) -> usize {
            let links = std::iter::from_fn(|| Link::take(&mut page).filter(|_| height > 0));
            links.map(|link| 1 + pages_below(node, node.page(link.id), height - 1)).sum()
        }

        let Header { kind, len, height, page, .. } = self.header();
        match kind {
            JsonKind::Array => pages_below(self, page, height),
            JsonKind::String => (len as usize).div_ceil(CHUNK_BYTES),
            _ => len as usize,
        }
    }
}

/// A walk through the slots of an array.
pub(super) struct Items<'a> {
    node: Node<'a>,
    height: u8,
    /// The links that are left in each page above the slots, from the top down.
    links: Vec<&'a [u8]>,
    slots: &'a [u8],
}

impl<'a> Iterator for Items<'a> {
    type Item = &'a [u8];

    fn next(&mut self) -> Option<&'a [u8]> {
        while self.slots.is_empty() {
            match Link::take(self.links.last_mut()?) {
                None => _ = self.links.pop(),
                Some(link) if self.links.len() == usize::from(self.height) => self.slots = self.node.page(link.id),
                Some(link) => self.links.push(self.node.page(link.id)),
            }
        }
        take_slot(&mut self.slots)
    }
}
