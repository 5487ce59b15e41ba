//! Writes the elements of [nodes](super::node).
//!
//! A page that outgrows its limit is split, and an empty one is removed. Pages are not merged: each
//! has at least one item, so an array takes at most one element for each.

use std::ops::Range;

use super::DOCUMENT_BYTES_MAX;
use super::binary::{Entries, JsonKind, Token, take_slot, write_node_slot};
use super::node::{
    CHUNK_BYTES, Header, INLINE_BYTES_MAX, LINKS_BYTES_MAX, Link, Prefix, SLOTS_BYTES_MAX, split_member,
};
use super::splice::{Splice, find_items};
use crate::base::wire::Sink;
use crate::outcome::Outcome;
use crate::storage::large::LargeBuf;

/// Changes one node. After an error, the elements are no document.
pub(super) struct NodeWriter<'w> {
    elements: &'w mut LargeBuf,
    /// It gives up when the elements count more than this against the memory limit.
    room_bytes: u64,
    prefix: Prefix<'w>,
    header: Header<Vec<u8>>,
    /// Whether items are added after the last one. Pages are then filled, and not split evenly.
    appends: bool,
}

type Written<T = ()> = Result<T, Outcome>;

impl<'w> NodeWriter<'w> {
    pub(super) fn new(elements: &'w mut LargeBuf, room_bytes: u64, prefix: &'w [u8], header: Header<Vec<u8>>) -> Self {
        NodeWriter { elements, room_bytes, prefix: Prefix(prefix), header, appends: false }
    }

    /// Stores a binary string, array or object as a node. No key may have its prefix yet.
    pub(super) fn create(elements: &'w mut LargeBuf, room_bytes: u64, prefix: &'w [u8], value: &[u8]) -> Written {
        let Token::Content(kind, content) = Token::of(value) else { unreachable!("a long value has content") };
        let splice = match kind {
            JsonKind::Object => Splice::PutAll(Entries::of(kind, content)),
            JsonKind::Array => Splice::Items(0..0, content),
            _ => Splice::Append(content),
        };
        NodeWriter::new(elements, room_bytes, prefix, Header::empty(kind)).apply(splice)
    }

    pub(super) fn apply(mut self, splice: Splice<'_>) -> Written {
        match splice {
            Splice::Put(name, value) => self.put_member(name, value)?,
            Splice::PutAll(mut members) => members.try_for_each(|(name, value)| self.put_member(name, value))?,
            Splice::Remove(name) => self.remove_member(name),
            Splice::Items(ranks, values) => self.splice_items(ranks, values)?,
            Splice::Append(text) => self.append(text)?,
        }
        let key = self.prefix.header();
        let header = self.header.encode();
        if self.get(&key) == Some(&header) { Ok(()) } else { self.put(&key, &header) }
    }

    fn get(&self, key: &[u8]) -> Option<&[u8]> {
        self.elements.as_ref().get(key).map(|element| element.value)
    }

    fn put(&mut self, key: &[u8], value: &[u8]) -> Written {
        self.elements.insert(key, value);
        match self.elements.as_ref().size_bytes() {
            size_bytes if size_bytes > DOCUMENT_BYTES_MAX => Err(Outcome::TooLarge),
            size_bytes if size_bytes > self.room_bytes => Err(Outcome::OutOfMemory),
            _ => Ok(()),
        }
    }

    /// Stores a long value as the child with this id, and writes its slot.
    fn store_child(&mut self, id: u64, value: &[u8], slots: &mut Vec<u8>) -> Written {
        write_node_slot(id, slots);
        NodeWriter::create(self.elements, self.room_bytes, &self.prefix.child(id), value)
    }

    /// Removes a child with all its descendants, in O(log n).
    fn remove_child(&mut self, id: u64) {
        let ranks = Prefix(&self.prefix.child(id)).ranks(self.elements.as_ref());
        self.elements.remove_ranks(ranks);
    }

    /// Removes the child of a member if that is a node. Returns the id of the member.
    fn vacate_member(&mut self, key: &[u8]) -> Option<u64> {
        let (id, slot) = split_member(self.get(key)?);
        if let Token::Node(child) = Token::of(slot) {
            self.remove_child(child);
        }
        Some(id)
    }

    fn put_member(&mut self, name: &[u8], value: &[u8]) -> Written {
        let key = self.prefix.member(name);
        let id = self.vacate_member(&key).unwrap_or_else(|| {
            self.header.len += 1;
            self.header.take_id()
        });
        let mut element = Vec::with_capacity(value.len().min(INLINE_BYTES_MAX) + 10);
        element.varint(id);
        if value.len() > INLINE_BYTES_MAX {
            self.store_child(id, value, &mut element)?;
        } else {
            element.put(value);
        }
        self.put(&key, &element)
    }

    fn remove_member(&mut self, name: &[u8]) {
        let key = self.prefix.member(name);
        if self.vacate_member(&key).is_some() {
            self.elements.remove(&key);
            self.header.len -= 1;
        }
    }

    fn append(&mut self, mut text: &[u8]) -> Written {
        while !text.is_empty() {
            let key = self.prefix.numbered(self.header.len / CHUNK_BYTES as u64);
            let before = self.get(&key).unwrap_or_default();
            let (added, rest) = text.split_at(text.len().min(CHUNK_BYTES - before.len()));
            let chunk = [before, added].concat();
            self.put(&key, &chunk)?;
            self.header.len += added.len() as u64;
            text = rest;
        }
        Ok(())
    }

    fn splice_items(&mut self, ranks: Range<u64>, values: &[u8]) -> Written {
        self.appends = ranks.start == self.header.len;
        self.header.len -= ranks.end - ranks.start;
        let top = std::mem::take(&mut self.header.page);
        let mut page = self.spliced(&top, self.header.height, ranks, values)?;
        while page.len() > page_bytes_max(self.header.height) {
            let mut links = Vec::new();
            self.store_pages(None, &page, self.header.height, &mut links)?;
            page = links;
            self.header.height += 1;
        }
        self.header.page = page;
        self.lower_top();
        Ok(())
    }

    /// A page after the change of the items below it. It may be too long, or empty.
    fn spliced(&mut self, page: &[u8], height: u8, ranks: Range<u64>, mut values: &[u8]) -> Written<Vec<u8>> {
        if height == 0 {
            return self.spliced_slots(page, ranks, values);
        }
        // The new items go below the link in which the range begins, or else below the last one.
        let mut rest = page;
        let mut first = 0;
        let mut after = page;
        while let Some(link) = Link::take(&mut after)
            && first + link.count <= ranks.start
            && !after.is_empty()
        {
            first += link.count;
            rest = after;
        }
        let mut links = Vec::with_capacity(page.len() + 16);
        links.put(&page[..page.len() - rest.len()]);
        while let Some(link) = Link::take(&mut rest) {
            let end = first + link.count;
            let own = ranks.start.max(first) - first..ranks.end.min(end) - first;
            self.splice_below(link, height - 1, own, std::mem::take(&mut values), &mut links)?;
            if ranks.end <= end {
                break;
            }
            first = end;
        }
        links.put(rest);
        Ok(links)
    }

    /// Changes the page of a link, and writes the links that take its place.
    fn splice_below(&mut self, link: Link, height: u8, ranks: Range<u64>, values: &[u8], out: &mut Vec<u8>) -> Written {
        let key = self.prefix.numbered(link.id);
        let before = self.get(&key).expect("a link has its page").to_vec();
        let after = self.spliced(&before, height, ranks, values)?;
        if after.is_empty() {
            self.elements.remove(&key);
        } else if after == before {
            link.write(out);
        } else {
            self.store_pages(Some(link.id), &after, height, out)?;
        }
        Ok(())
    }

    fn spliced_slots(&mut self, page: &[u8], ranks: Range<u64>, values: &[u8]) -> Written<Vec<u8>> {
        let removed = find_items(page, ranks);
        for (_, slot) in Entries::of(JsonKind::Array, &page[removed.clone()]) {
            if let Token::Node(id) = Token::of(slot) {
                self.remove_child(id);
            }
        }
        let mut slots = Vec::with_capacity(page.len() + values.len().min(INLINE_BYTES_MAX));
        slots.put(&page[..removed.start]);
        for (_, value) in Entries::of(JsonKind::Array, values) {
            self.header.len += 1;
            if value.len() > INLINE_BYTES_MAX {
                let id = self.header.take_id();
                self.store_child(id, value, &mut slots)?;
            } else {
                slots.put(value);
            }
        }
        slots.put(&page[removed.end..]);
        Ok(slots)
    }

    /// Stores slots or links as pages within their limit, and writes the links to these. The first
    /// page gets `id`, if there is one.
    fn store_pages(&mut self, mut id: Option<u64>, mut rest: &[u8], height: u8, links: &mut Vec<u8>) -> Written {
        let bytes_max = page_bytes_max(height);
        let enough_bytes = if self.appends { bytes_max } else { rest.len().div_ceil(rest.len().div_ceil(bytes_max)) };
        while !rest.is_empty() {
            let (page, count) = take_page(&mut rest, height, enough_bytes);
            let id = id.take().unwrap_or_else(|| self.header.take_id());
            self.put(&self.prefix.numbered(id), page)?;
            Link { id, count }.write(links);
        }
        Ok(())
    }

    /// Removes the levels at the top that have fewer than two links.
    fn lower_top(&mut self) {
        while self.header.height > 0 {
            let mut rest = &self.header.page[..];
            if let Some(link) = Link::take(&mut rest) {
                if !rest.is_empty() {
                    return;
                }
                let key = self.prefix.numbered(link.id);
                self.header.page = self.get(&key).expect("a link has its page").to_vec();
                self.elements.remove(&key);
            }
            self.header.height -= 1;
        }
    }
}

fn page_bytes_max(height: u8) -> usize {
    if height == 0 { SLOTS_BYTES_MAX } else { LINKS_BYTES_MAX }
}

/// Takes slots or links until they have enough bytes, or the next one does not fit into the page.
/// Returns them, with the number of items in or below them.
fn take_page<'a>(rest: &mut &'a [u8], height: u8, enough_bytes: usize) -> (&'a [u8], u64) {
    let all = *rest;
    let mut count = 0;
    let mut after = all;
    while all.len() - rest.len() < enough_bytes {
        let next =
            if height == 0 { take_slot(&mut after).map(|_| 1) } else { Link::take(&mut after).map(|link| link.count) };
        let fits = count == 0 || all.len() - after.len() <= page_bytes_max(height);
        let Some(next_count) = next.filter(|_| fits) else { break };
        count += next_count;
        *rest = after;
    }
    (&all[..all.len() - rest.len()], count)
}
