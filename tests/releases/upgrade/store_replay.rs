//! A program that replays steps on a `Store`. It is built with the crates of today and of the
//! previous release. It reads the steps from its input, and answers each with one line.
//!
//! ```text
//! step := tag:u64  number:u64  stamp:u64  length:u64  bytes        numbers are little-endian
//! ```

use std::io::{self, Read, Write};

use kv_store::{Index, Store, backup, checkpoint};

pub(crate) const SECRET: [u8; 32] = [7; 32];
/// An answer has the length of an outcome, and at most so many of its bytes.
const OUTCOME_BYTES_MAX: usize = 64 << 10;

#[derive(Clone, Copy)]
pub(crate) enum Step<'a> {
    Entry {
        index: u64,
        stamp_ms: u64,
        command: &'a [u8],
    },
    Level(u16),
    /// Replaces the state by that of a backup, and keeps the level.
    Backup(&'a [u8]),
    /// Replaces the state by that of a checkpoint, and keeps the level.
    Checkpoint(&'a [u8]),
}

#[cfg_attr(test, expect(dead_code, reason = "the test runs today's steps itself"))]
fn main() {
    let mut input = Vec::new();
    io::stdin().read_to_end(&mut input).expect("the steps are readable");

    let mut rest = &input[..];
    let mut store = Store::new(SECRET);
    while !rest.is_empty() {
        writeln!(io::stdout(), "{}", Step::read(&mut rest).run(&mut store)).expect("the test reads");
    }
}

impl<'a> Step<'a> {
    /// Returns everything on which replicas must agree after this step.
    pub(crate) fn run(self, store: &mut Store) -> String {
        let mut level = store.level();
        let mut outcome = Vec::new();
        store.record_events(0, Default::default());
        match self {
            Step::Entry { index, stamp_ms, command } => {
                store.apply(Index::new(index), stamp_ms, command).encode(&mut outcome);
            }
            Step::Level(new) => level = new,
            Step::Backup(mut file) => *store = backup::read(&mut file, SECRET).expect("a valid backup").0,
            Step::Checkpoint(mut file) => *store = checkpoint::read(&mut file).expect("a valid checkpoint").0,
        }
        store.set_level(level);
        let messages = store.take_messages();
        store.stop_recording();

        format!(
            "hash {:02x?}, outcome {} of {} bytes, memory {}, next expiry {:?}, messages {messages:?}",
            store.digest(),
            outcome[..outcome.len().min(OUTCOME_BYTES_MAX)].escape_ascii(),
            outcome.len(),
            store.memory_bytes(),
            store.next_expiry_ms(),
        )
    }

    #[cfg(test)]
    pub(crate) fn describe(self) -> String {
        match self {
            Step::Entry { index, command, .. } => {
                format!("entry {index}: {:?}", kv_store::Op::decode(command).map_err(|_| command))
            }
            Step::Level(level) => format!("the change to level {level}"),
            Step::Backup(_) => "the restore of a backup".to_owned(),
            Step::Checkpoint(_) => "the loading of a checkpoint".to_owned(),
        }
    }

    #[cfg(test)]
    pub(crate) fn write(self, out: &mut Vec<u8>) {
        let (tag, number, stamp_ms, bytes) = match self {
            Step::Entry { index, stamp_ms, command } => (0, index, stamp_ms, command),
            Step::Level(level) => (1, level.into(), 0, &[][..]),
            Step::Backup(file) => (2, 0, 0, file),
            Step::Checkpoint(file) => (3, 0, 0, file),
        };
        out.extend([tag, number, stamp_ms, bytes.len() as u64].into_iter().flat_map(u64::to_le_bytes));
        out.extend_from_slice(bytes);
    }

    pub(crate) fn read(input: &mut &'a [u8]) -> Step<'a> {
        let mut take = |count: usize| input.split_off(..count).expect("a whole step");
        let [tag, number, stamp_ms, length] =
            std::array::from_fn(|_| u64::from_le_bytes(take(8).try_into().expect("eight bytes")));
        let bytes = take(length as usize);
        match tag {
            0 => Step::Entry { index: number, stamp_ms, command: bytes },
            1 => Step::Level(number as u16),
            2 => Step::Backup(bytes),
            3 => Step::Checkpoint(bytes),
            _ => panic!("unknown step: {tag}"),
        }
    }
}
