//! Implements [`StateMachine`] for kv-store.

use std::io;

use bytes::Bytes;
use kv_store::checkpoint::{self, CheckpointError, CheckpointMeta, FORMAT_VERSION};
use kv_store::integrity::Corruption;
use kv_store::unstable::description::whole_outcome;
use kv_store::unstable::{CLOCK_STEPS_SINCE, OpExt, ReadViewExt, clock_step, last_clock_step_ms};
use kv_store::{Op, Outcome, ReadView, Space, Store};

use crate::driver::audit::{Audit, AuditedSlice, StateCorruption};
use crate::driver::traits::{BoxError, StateMachine};
use crate::types::Index;

/// The idle time of a stream entry is protected like a TTL of this length. A consumer names its
/// threshold only when it claims the entry.
const IDLE_MS_MAX: u64 = 5 * 60 * 1000;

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
        self.prefetch_ops(commands);
    }

    fn is_slow(command: &[u8]) -> bool {
        Op::may_be_slow(command)
    }

    fn outcome_bytes(outcome: &Outcome) -> u64 {
        outcome.encoded_bytes() as u64
    }

    fn copy_outcome(outcome: &Outcome) -> Option<(Outcome, u64)> {
        Some((outcome.clone(), whole_outcome::size_bytes(outcome)))
    }

    fn encode_outcome(outcome: &Outcome, out: &mut Vec<u8>) -> bool {
        if whole_outcome::shares_much(outcome) {
            return false;
        }
        outcome.encode(out);
        true
    }

    fn decode_outcome(bytes: &[u8]) -> Option<Outcome> {
        Outcome::decode(&Bytes::copy_from_slice(bytes)).ok()
    }

    fn is_failure(outcome: &Outcome) -> bool {
        outcome.is_failure()
    }

    fn advance_clock(&mut self, stamp_ms: u64) {
        Store::advance_clock(self, stamp_ms);
    }

    fn next_deadline_ms(&self) -> Option<u64> {
        Store::next_expiry_ms(self)
    }

    fn extend_ttls(command: &[u8], extend: &mut dyn FnMut(u64) -> u64) -> Option<Bytes> {
        let mut op = Op::decode(command).ok()?;
        if !op.change_ttls(extend) {
            return None;
        }
        op.encode().ok().map(Bytes::from)
    }

    fn extend_ttls_at(command: &[u8], stamp_ms: u64, extend: &mut dyn FnMut(u64) -> u64) -> Option<Bytes> {
        let mut op = Op::decode(command).ok()?;
        let has_ttls = op.change_ttls(extend);
        let has_deliveries = op.postpone_deliveries(stamp_ms, &mut || extend(IDLE_MS_MAX) - IDLE_MS_MAX);
        (has_ttls || has_deliveries).then(|| op.encode().ok().map(Bytes::from))?
    }

    fn clock_step(level: u16, from_ms: u64, first: Index) -> Option<Bytes> {
        (level >= CLOCK_STEPS_SINCE).then(|| clock_step(from_ms, first))
    }

    fn last_clock_step(&self) -> Option<(u64, u64)> {
        last_clock_step_ms(self)
    }

    fn view(&self) -> ReadView {
        Store::view(self)
    }

    fn digest(&self) -> [u8; 32] {
        ReadView::digest(self)
    }

    fn audit(&self, from: &[u8], bytes_max: u64) -> Option<Audit> {
        let store = self.fork();
        let from = from.to_vec();
        Some(Box::new(move || {
            // A position is the number of a space, then a key.
            let (number, key) = from.split_first_chunk().unwrap_or((&[0; 4], b""));
            let space = Space::new(u32::from_be_bytes(*number));
            let slice = store.audit_slice_in(space, key, bytes_max).map_err(StateCorruption::new)?;
            let next_space = || store.spaces().map(|(next, _)| (next, Vec::new())).find(|(next, _)| *next > space);
            let next = slice.next.map(|key| (space, key)).or_else(next_space);
            Ok(AuditedSlice::new(slice.bytes, next.map(|(space, key)| [&space.get().to_be_bytes()[..], &key].concat())))
        }))
    }

    fn save(view: &ReadView, out: &mut dyn io::Write) -> io::Result<()> {
        Self::save_owned(view.clone(), out)
    }

    fn save_owned(view: ReadView, out: &mut dyn io::Write) -> io::Result<()> {
        checkpoint::write_owned(view, &CheckpointMeta::default(), out).map_err(|error| {
            error.downcast::<Corruption>().map_or_else(|other| other, |found| StateCorruption::new(found).into())
        })
    }

    fn saved_bytes(view: &ReadView) -> Option<u64> {
        // What it counts for each key is a little more than the format needs.
        Some(view.data_bytes())
    }

    fn memory_limit(view: &ReadView) -> Option<u64> {
        view.memory_limit_bytes()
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

#[cfg(test)]
mod tests {
    use kv_store::transactions::Failure;
    use kv_store::{Condition, Expiry, ExpiryCondition};

    use super::*;

    #[test]
    fn a_pass_of_the_audit_covers_every_space() {
        let mut store = Store::new([7; 32]);
        store.set_level(Store::LEVEL_MAX);
        for (index, space) in [(1, Space::new(3)), (2, Space::new(3)), (3, Space::SYSTEM)] {
            let key = [index];
            let op = Op::Append { key: &key, value: b"v" }.in_space(space);
            store.apply(Index::new(index.into()), 0, &op.encode().unwrap());
        }
        let (mut from, mut bytes) = (Some(Vec::new()), 0);
        while let Some(position) = from {
            let slice = StateMachine::audit(&store, &position, 1).unwrap()().unwrap();
            (from, bytes) = (slice.next, bytes + slice.bytes);
        }
        assert_eq!(bytes, store.memory_bytes());
    }

    #[test]
    fn every_ttl_of_an_op_is_extended_and_nothing_else() {
        let (key, condition) = (&b"k"[..], ExpiryCondition::IfAny);
        let put =
            |deadline| Op::Put { key, value: b"v", condition: Condition::IfAbsent, deadline, want_previous: true };
        let expire = |after_ms| Op::ExpireIn { key, after_ms, condition, want_value: true };
        let others = [put(Expiry::At(100)), put(Expiry::Keep), expire(0), expire(-5), Op::Get { key }];
        let with_ttl = |ms: u64| {
            let then = others.iter().cloned().chain([put(Expiry::In(ms)), expire(ms as i64)]).collect();
            let otherwise = vec![put(Expiry::In(ms))];
            let transaction = Op::Transaction { conditions: Vec::new(), then, otherwise, failure: Failure::Undo };
            let under_rules = Op::UnderRules { rules: Index::new(3), op: Box::new(transaction.clone()) };
            [put(Expiry::In(ms)), expire(ms as i64).in_space(Space::new(1)), transaction, under_rules]
        };
        let extended = |op: &Op<'_>| Store::extend_ttls(&op.encode().unwrap(), &mut |ms| ms + 50);
        for (op, expected) in with_ttl(100).iter().zip(with_ttl(150)) {
            assert_eq!(Op::decode(&extended(op).unwrap()).unwrap(), expected);
        }
        others.iter().for_each(|op| assert_eq!(extended(op), None, "{op:?}"));
    }
}
