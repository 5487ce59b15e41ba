//! Writes to parts of a value. A chunked value changes in place. Any other one is built anew, but
//! only after the write has been allowed: otherwise a short op could make the store build 16 MiB
//! again and again without writing them.

use crate::base::limits::VALUE_BYTES_MAX;
use crate::keyspace::applying::report::Notices;
use crate::keyspace::applying::{Applying, Draft};
use crate::keyspace::journal::mutation::{Edit, owned};
use crate::outcome::Outcome;

impl Applying<'_> {
    pub(crate) fn append(&mut self, key: &[u8], more: &[u8]) -> Outcome {
        self.write_parts(key, &["append"], &[(self.live(key).map_or(0, |stored| stored.value.len()), more)])
    }

    pub(crate) fn set_range(&mut self, key: &[u8], offset: u64, part: &[u8]) -> Outcome {
        if part.is_empty() {
            let Ok(present) = self.string(key) else { return Outcome::WrongType };
            return Outcome::Length(present.map_or(0, |stored| stored.value.len() as u64));
        }
        // An offset that does not fit into a `usize` is above the limit on every machine.
        self.write_parts(key, &["setrange"], &[(usize::try_from(offset).unwrap_or(usize::MAX), part)])
    }

    /// Writes each part at its offset. Zeros fill gaps. Returns the new length, or a failure.
    pub(super) fn write_parts(&mut self, key: &[u8], notices: Notices, parts: &[(usize, impl AsRef<[u8]>)]) -> Outcome {
        let parts = || parts.iter().map(|(offset, part)| (*offset, part.as_ref()));
        let Ok(present) = self.string(key) else { return Outcome::WrongType };
        let before = present.map_or(&b""[..], |pair| pair.value);
        let length = parts().map(|(offset, part)| offset.saturating_add(part.len())).fold(before.len(), usize::max);
        if length > VALUE_BYTES_MAX {
            return Outcome::TooLarge;
        }
        if !self.has_memory_for(key, length, 0) {
            return Outcome::OutOfMemory;
        }
        // No bytes would not create the key.
        let edits = || parts().filter(|_| length > 0).map(|(offset, part)| Edit::Bytes(offset as u64, owned(part)));
        let report = self.edited(notices, edits);
        if present.is_some_and(|pair| self.shared_value(&pair).is_some()) {
            let written_bytes = parts().map(|(_, part)| part.len()).sum::<usize>().max(length - before.len());
            let before_bytes = before.len();
            self.count_lent(key);
            let copied_bytes = before_bytes.min(self.lent_bytes);
            self.lent_bytes -= copied_bytes;
            self.copied_bytes += copied_bytes;
            self.count_written(length, written_bytes);
            let version = self.next_version();
            let secret = self.store.secret().clone();
            self.store.change_chunks(key, version, |chunks| {
                parts().for_each(|(offset, part)| chunks.write(offset, part, &secret));
            });
            self.report(key, false, report);
        } else {
            let mut value = Vec::with_capacity(length);
            value.extend_from_slice(before);
            value.resize(length, 0);
            parts().for_each(|(offset, part)| value[offset..][..part.len()].copy_from_slice(part));
            self.write(key, Draft::over(present, value), report);
        }
        Outcome::Length(length as u64)
    }
}
