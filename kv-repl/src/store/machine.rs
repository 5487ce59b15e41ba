//! Implements [`StateMachine`] for kv-store.

use std::io;

use bytes::Bytes;
use kv_store::checkpoint::{self, CheckpointError, FORMAT_VERSION};
use kv_store::{CheckpointMeta, Op, Outcome, ReadView, Store};

use crate::driver::traits::{BoxError, StateMachine};
use crate::types::Index;

impl StateMachine for Store {
    type Command = Bytes;
    type Outcome = Outcome;
    type View = ReadView;

    const LEVEL_MAX: u16 = Store::LEVEL_MAX;

    fn set_level(&mut self, level: u16) {
        Store::set_level(self, level);
    }

    fn create(secret: [u8; 32]) -> Store {
        Store::new(secret)
    }

    fn apply(&mut self, index: Index, stamp_ms: u64, command: &Bytes) -> Outcome {
        Store::apply(self, index, stamp_ms, command)
    }

    fn prefetch_for<'a>(&self, commands: impl Iterator<Item = &'a [u8]>) {
        self.prefetch(commands.filter_map(Op::first_key_of));
    }

    fn advance_clock(&mut self, stamp_ms: u64) {
        Store::advance_clock(self, stamp_ms);
    }

    fn next_deadline_ms(&self) -> Option<u64> {
        Store::next_deadline_ms(self)
    }

    fn view(&self) -> ReadView {
        Store::view(self)
    }

    fn digest(&self) -> [u8; 32] {
        ReadView::digest(self)
    }

    fn save(view: &ReadView, out: &mut dyn io::Write) -> io::Result<()> {
        checkpoint::write(view, &CheckpointMeta::default(), out)
    }

    fn save_owned(view: ReadView, out: &mut dyn io::Write) -> io::Result<()> {
        checkpoint::write_owned(view, &CheckpointMeta::default(), out)
    }

    fn saved_bytes(view: &ReadView) -> Option<u64> {
        // What it counts for each pair is a little more than the format needs.
        Some(view.memory_bytes())
    }

    fn load(input: &mut dyn io::Read) -> Result<Store, BoxError> {
        match checkpoint::read(input) {
            Ok((store, _)) => Ok(store),
            Err(newer @ CheckpointError::UnknownVersion { found }) if found > FORMAT_VERSION => {
                Err(io::Error::new(io::ErrorKind::Unsupported, newer).into())
            }
            Err(error) => Err(error.into()),
        }
    }
}
