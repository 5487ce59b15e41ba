//! The sparse encoding of a HyperLogLog: runs of equal registers.
//!
//! ```text
//! 00llllll            l + 1 registers are 0
//! 01llllll llllllll   the same, for more than 64
//! 1vvvvvll            l + 1 registers are v + 1
//! ```
//!
//! Runs are split and joined where Redis does so. Equal commands then give equal bytes.

/// The greatest value that a register can have in this encoding.
const VALUE_MAX: u8 = 32;
const SHORT_ZEROS_MAX: usize = 64;
const VALUES_MAX: usize = 4;
/// How many runs around a change are looked at for joining.
const JOIN_STEPS: usize = 5;

#[derive(Clone, Copy)]
pub(super) struct Run {
    pub(super) value: u8,
    pub(super) count: usize,
}

impl Run {
    /// The run that these bytes begin with, and its size.
    fn first_of(bytes: &[u8]) -> Option<(Run, usize)> {
        let (value, last, size) = match *bytes {
            [byte @ ..0x40, ..] => (0, usize::from(byte), 1),
            [byte @ 0x80..=0xff, ..] => ((byte >> 2 & 31) + 1, usize::from(byte & 3), 1),
            [high, low, ..] => (0, usize::from(high & 0x3f) << 8 | usize::from(low), 2),
            _ => return None,
        };
        Some((Run { value, count: last + 1 }, size))
    }

    pub(super) fn write(self, out: &mut Vec<u8>) {
        match (self.value, self.count) {
            (_, 0) => {}
            (0, count @ ..=SHORT_ZEROS_MAX) => out.push(count as u8 - 1),
            (0, count) => out.extend((0x4000 | (count as u16 - 1)).to_be_bytes()),
            (value, count) => out.push(0x80 | (value - 1) << 2 | (count as u8 - 1)),
        }
    }
}

/// The runs with their sizes. One that is cut off is left out.
pub(super) fn runs(mut bytes: &[u8]) -> impl Iterator<Item = (Run, usize)> {
    std::iter::from_fn(move || Run::first_of(bytes).inspect(|(_, size)| bytes = &bytes[*size..]))
}

/// Raises a register to `value`, and returns whether it was lower. `None` if that needs the dense
/// encoding: the value is too great, or the runs would grow beyond `bytes_max`.
pub(super) fn raise(bytes: &mut Vec<u8>, register: usize, value: u8, bytes_max: usize) -> Option<bool> {
    if value > VALUE_MAX {
        return None;
    }
    let mut previous = 0;
    let mut at = 0;
    let mut before = register;
    let (run, size) = loop {
        let (run, size) = Run::first_of(&bytes[at..]).expect("the runs cover all registers");
        if before < run.count {
            break (run, size);
        }
        (previous, at, before) = (at, at + size, before - run.count);
    };
    if run.value >= value {
        return Some(false);
    }
    let mut split = Vec::new();
    for part in [Run { count: before, ..run }, Run { value, count: 1 }, Run { count: run.count - before - 1, ..run }] {
        part.write(&mut split);
    }
    if split.len() > size && bytes.len() + split.len() - size > bytes_max {
        return None;
    }
    bytes.splice(at..at + size, split);
    join(bytes, previous);
    Some(true)
}

/// Joins runs of the same value, beginning with the one at `at`.
fn join(bytes: &mut Vec<u8>, mut at: usize) {
    for _ in 0..JOIN_STEPS {
        let Some((run, size)) = Run::first_of(&bytes[at..]) else { return };
        match Run::first_of(&bytes[at + size..]) {
            Some((next, _)) if run.value > 0 && next.value == run.value && run.count + next.count <= VALUES_MAX => {
                bytes[at] += next.count as u8;
                bytes.remove(at + 1);
            }
            _ => at += size,
        }
    }
}
