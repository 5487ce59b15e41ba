//! The notes of one submission, in little memory. That of a plain write takes about ten bytes.
//!
//! ```text
//! record  := index:varint  (listed | receipt | outcome)
//! listed  := 0                                                 the next note of the list
//! receipt := 4 x length + 1:varint  note
//! outcome := 4 x length + 2:varint  outcome  request:varint  changed:u16  byte...
//! ```
//!
//! The index and the request are differences from the record before. Of the label, a record has the
//! bytes that have changed, and a bit for each. These bytes never leave the process.

use bytes::{Buf, BufMut, Bytes};

use super::{Codec, Note};
use crate::driver::ownership::Label;
use crate::types::Index;

const LISTED: u64 = 0;
const RECEIPT: u64 = 1;
const OUTCOME: u64 = 2;
const KINDS_COUNT: u64 = 4;

/// The most bytes of a record, beside its receipt or outcome.
const HEAD_BYTES_MAX: usize = 3 * 10 + size_of::<u16>() + size_of::<Label>();
/// A longer receipt is listed, so that it is not copied again.
const RECEIPT_BYTES_MAX: usize = 1 << 10;
/// The next submission reuses so much of the memory of the records.
const REUSED_BYTES_MAX: usize = 256;

pub(super) struct Submission<O> {
    records: Vec<u8>,
    count: usize,
    last: Base,
    /// The notes that are not encoded, and the memory that they keep alive.
    listed: Vec<Note<O>>,
    listed_bytes: usize,
}

/// What the next record is relative to.
#[derive(Default)]
struct Base {
    index: u64,
    request: u64,
    label: Label,
}

impl<O> Default for Submission<O> {
    fn default() -> Self {
        Submission { records: Vec::new(), count: 0, last: Base::default(), listed: Vec::new(), listed_bytes: 0 }
    }
}

impl<O> Submission<O> {
    /// The number of its notes.
    pub(super) fn count(&self) -> usize {
        self.count
    }

    /// The memory that it keeps alive, beside its own size.
    pub(super) fn bytes(&self) -> usize {
        self.records.capacity() + self.listed.capacity() * size_of::<Note<O>>() + self.listed_bytes
    }

    pub(super) fn clear(&mut self) {
        let mut records = std::mem::take(&mut self.records);
        records.clear();
        records.shrink_to(REUSED_BYTES_MAX);
        *self = Submission { records, ..Submission::default() };
    }

    /// Adds the note of a later entry. Unless it is encoded, it keeps `bytes` alive.
    pub(super) fn push(&mut self, index: Index, note: Note<O>, bytes: usize, codec: &Codec<O>, scratch: &mut Vec<u8>) {
        scratch.clear();
        match note {
            Note::Receipt(note) if note.len() <= RECEIPT_BYTES_MAX => self.begin_record(index, RECEIPT, &note),
            Note::Outcome { request, label, ref outcome } if (codec.encode)(outcome, scratch) => {
                self.begin_record(index, OUTCOME, scratch);
                self.put_request(request, label);
            }
            note => {
                self.begin_record(index, LISTED, &[]);
                reserve(&mut self.listed, 1);
                self.listed.push(note);
                self.listed_bytes += bytes;
            }
        }
    }

    /// Copies the notes of the entries after `last`. `None` if an outcome cannot be copied.
    pub(super) fn after(&self, last: Index, codec: &Codec<O>) -> Option<Vec<Note<O>>> {
        let mut rest = &self.records[..];
        let mut listed = self.listed.iter();
        let mut base = Base::default();
        let mut notes = Vec::new();

        while !rest.is_empty() {
            base.index = base.index.wrapping_add(take_varint(&mut rest));
            let head = take_varint(&mut rest);
            let body = rest.split_off(..(head / KINDS_COUNT) as usize).expect("a record is whole");
            let is_wanted = base.index > last.get();

            let note = match head % KINDS_COUNT {
                RECEIPT if is_wanted => Note::Receipt(Bytes::copy_from_slice(body)),
                RECEIPT => continue,
                OUTCOME => {
                    base.take_request(&mut rest);
                    if !is_wanted {
                        continue;
                    }
                    Note::Outcome { request: base.request, label: base.label, outcome: (codec.decode)(body)? }
                }
                _ => match *listed.next().expect("each such record has a note") {
                    _ if !is_wanted => continue,
                    Note::Receipt(ref note) => Note::Receipt(note.clone()),
                    Note::Outcome { request, label, ref outcome } => {
                        Note::Outcome { request, label, outcome: (codec.copy)(outcome)? }
                    }
                },
            };
            notes.push(note);
        }
        Some(notes)
    }

    fn begin_record(&mut self, index: Index, kind: u64, body: &[u8]) {
        reserve(&mut self.records, HEAD_BYTES_MAX + body.len());
        put_varint(&mut self.records, index.get().wrapping_sub(self.last.index));
        put_varint(&mut self.records, body.len() as u64 * KINDS_COUNT + kind);
        self.records.extend_from_slice(body);
        self.last.index = index.get();
        self.count += 1;
    }

    fn put_request(&mut self, request: u64, label: Label) {
        put_varint(&mut self.records, request.wrapping_sub(self.last.request));
        let changed = || (0..label.len()).filter(|at| label[*at] != self.last.label[*at]);
        self.records.put_u16_le(changed().map(|at| 1u16 << at).sum());
        self.records.extend(changed().map(|at| label[at]));
        self.last.request = request;
        self.last.label = label;
    }
}

impl Base {
    fn take_request(&mut self, rest: &mut &[u8]) {
        self.request = self.request.wrapping_add(take_varint(rest));
        let changed = rest.get_u16_le();
        for (at, byte) in self.label.iter_mut().enumerate() {
            if changed & (1 << at) != 0 {
                *byte = rest.get_u8();
            }
        }
    }
}

/// Grows a list by a quarter. Doubling would leave up to half of the limit unused.
fn reserve<T>(list: &mut Vec<T>, count: usize) {
    if list.capacity() - list.len() < count {
        list.reserve_exact(count + list.len() / 4);
    }
}

fn put_varint(out: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

fn take_varint(rest: &mut &[u8]) -> u64 {
    let mut number = 0;
    let mut shift = 0;
    loop {
        let byte = rest.get_u8();
        number |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return number;
        }
        shift += 7;
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;
    use crate::driver::kept_notes::tests::TEXTS;

    /// A note of each kind, by the length of its text and by whether it has a request.
    fn note((length, request, label): &(usize, Option<u64>, Label)) -> Note<String> {
        let text = "x".repeat(*length);
        match *request {
            None => Note::Receipt(text.into()),
            Some(request) => Note::Outcome { request, label: *label, outcome: text },
        }
    }

    proptest! {
        #[test]
        fn the_notes_after_an_entry_return_unchanged(
            notes in vec((0..2 * RECEIPT_BYTES_MAX, any::<Option<u64>>(), proptest::array::uniform14(0..2u8)), 0..12),
            skipped_count in 0..6usize,
        ) {
            let index = |number: usize| Index::new(100 * number as u64);
            let mut submission = Submission::default();
            for (number, one) in (1..).zip(&notes) {
                submission.push(index(number), note(one), 0, &TEXTS, &mut Vec::new());
            }

            let expected = notes.iter().skip(skipped_count).map(note).collect();
            prop_assert_eq!(submission.after(index(skipped_count), &TEXTS), Some(expected));
        }
    }
}
