//! A log that is applied to today's store while it is made. The previous release replays it.

use std::io::{Seek, Write};
use std::process::Command;

use fastrand::Rng;
use kv_store::{EntryId, Index, Op, Store, Term};

use super::draw::Draw;
use crate::cluster::previous_program;
use crate::store_replay::{SECRET, Step};

pub(super) struct Log {
    pub(super) store: Store,
    rng: Rng,
    index: u64,
    stamp_ms: u64,
    /// The encoded steps.
    steps: Vec<u8>,
    /// Today's answer to each step.
    answers: Vec<String>,
}

impl Log {
    pub(super) fn new(seed: u64) -> Log {
        let rng = Rng::with_seed(seed);
        Log { store: Store::new(SECRET), rng, index: 0, stamp_ms: 1 << 40, steps: Vec::new(), answers: Vec::new() }
    }

    /// The empty log of a new store, whose indexes and times follow those of this log.
    pub(super) fn successor(self) -> Log {
        Log { store: Store::new(SECRET), steps: Vec::new(), answers: Vec::new(), ..self }
    }

    pub(super) fn last(&self) -> EntryId {
        EntryId::new(Term::new(1), Index::new(self.index))
    }

    pub(super) fn draw(&mut self) -> Draw<'_> {
        Draw { rng: &mut self.rng, store: &self.store }
    }

    pub(super) fn push(&mut self, step: Step<'_>) {
        step.write(&mut self.steps);
        self.answers.push(step.run(&mut self.store));
    }

    pub(super) fn append(&mut self, op: Op<'_>) {
        let command = self.under_rules(op).encode().expect("within the limits");
        self.append_command(&command);
    }

    /// Some of these entries are malformed, or do not name the rules in force.
    pub(super) fn append_random(&mut self, count: usize) {
        for _ in 0..count {
            let op = self.draw().entry();
            let op = if self.draw().one_in(50) { op } else { self.under_rules(op) };
            let Ok(mut command) = op.encode() else { continue };

            let at = self.rng.usize(..command.len());
            match self.rng.u8(..60) {
                0 => command.truncate(at),
                1 => command.push(0),
                2 => command[at] ^= 1 << self.rng.u8(..8),
                // Tags and flags are small numbers near the start.
                3 | 4 => command[at % 20] = self.rng.u8(..40),
                _ => {}
            }

            // A new leader's clock may be behind.
            let step_ms = if self.draw().one_in(200) { 3000 } else { self.rng.i64(-10..30) };
            self.stamp_ms = self.stamp_ms.saturating_add_signed(step_ms);
            self.append_command(&command);
        }
    }

    fn under_rules<'a>(&self, op: Op<'a>) -> Op<'a> {
        let rules = self.store.rules();
        if rules == Index::ZERO { op } else { Op::UnderRules { rules, op: Box::new(op) } }
    }

    fn append_command(&mut self, command: &[u8]) {
        self.index += 1;
        self.push(Step::Entry { index: self.index, stamp_ms: self.stamp_ms, command });
    }

    /// The steps with the checksums of their answers, as `tests/releases/recorded_logs.rs` reads
    /// them.
    pub(super) fn recording(&self) -> Vec<u8> {
        let mut records = Vec::new();
        let mut steps = &self.steps[..];
        for answer in &self.answers {
            Step::read(&mut steps).write(&mut records);
            records.extend(crc32c::crc32c(answer.as_bytes()).to_le_bytes());
        }
        zstd::encode_all(&records[..], 19).expect("it is in memory")
    }

    /// Describes the first step to which that release has another answer than today's store.
    pub(super) fn difference_to_previous_release(&self) -> Option<String> {
        let mut input = tempfile::tempfile().expect("a file");
        input.write_all(&self.steps).and_then(|()| input.rewind()).expect("the disk has room");
        let output = Command::new(previous_program("store-replay")).stdin(input).output().expect("the program runs");

        let printed = String::from_utf8_lossy(&output.stdout);
        let error = String::from_utf8_lossy(&output.stderr);
        let mut lines = printed.lines();
        let mut steps = &self.steps[..];
        for ours in &self.answers {
            let step = Step::read(&mut steps);
            let theirs = lines.next().unwrap_or(&error);
            if theirs != ours {
                return Some(format!(
                    "{:.3000}\ntoday: {ours:.3000}\nprevious release: {theirs:.3000}",
                    step.describe()
                ));
            }
        }
        None
    }
}
