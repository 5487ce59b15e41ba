//! Implements [`StateMachine`] for kv-store.

use std::io;

use bytes::Bytes;
use kv_store::checkpoint::{self, CheckpointError, FORMAT_VERSION};
use kv_store::{CheckpointMeta, Corruption, Deadline, Op, Outcome, ReadView, Store};

use crate::driver::audit::{Audit, AuditedSlice, StateCorruption};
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

    fn is_slow(command: &[u8]) -> bool {
        Op::may_be_slow(command)
    }

    fn advance_clock(&mut self, stamp_ms: u64) {
        Store::advance_clock(self, stamp_ms);
    }

    fn next_deadline_ms(&self) -> Option<u64> {
        Store::next_deadline_ms(self)
    }

    fn extend_ttls(command: &[u8], extend: &mut dyn FnMut(u64) -> u64) -> Option<Bytes> {
        let mut op = Op::decode(command).ok()?;
        if !extend_ttls(&mut op, extend) {
            return None;
        }
        op.encode().ok().map(Bytes::from)
    }

    fn view(&self) -> ReadView {
        Store::view(self)
    }

    fn digest(&self) -> [u8; 32] {
        ReadView::digest(self)
    }

    fn audit(&self, from: &[u8], bytes_max: u64) -> Option<Audit> {
        let (store, from) = (self.fork(), from.to_vec());
        Some(Box::new(move || {
            let slice = store.audit_slice(&from, bytes_max).map_err(StateCorruption::new)?;
            Ok(AuditedSlice::new(slice.bytes, slice.next))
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

/// Returns whether the op has a TTL.
fn extend_ttls(op: &mut Op<'_>, extend: &mut dyn FnMut(u64) -> u64) -> bool {
    match op {
        Op::Put { deadline: Deadline::In(after_ms), .. } => *after_ms = extend(*after_ms),
        Op::ExpireIn { after_ms: after_ms @ 1.., .. } => {
            *after_ms = i64::try_from(extend(after_ms.unsigned_abs())).unwrap_or(i64::MAX);
        }
        Op::UnderRules { op, .. } => return extend_ttls(op, extend),
        Op::Transaction { then, otherwise, .. } => {
            return then.iter_mut().chain(otherwise).fold(false, |has_any, op| extend_ttls(op, extend) | has_any);
        }
        _ => return false,
    }
    true
}

#[cfg(test)]
mod tests {
    use kv_store::{Condition, DeadlineCondition, Failure};

    use super::*;

    #[test]
    fn every_ttl_of_an_op_is_extended_and_nothing_else() {
        let (key, condition) = (&b"k"[..], DeadlineCondition::IfAny);
        let put =
            |deadline| Op::Put { key, value: b"v", condition: Condition::IfAbsent, deadline, want_previous: true };
        let expire = |after_ms| Op::ExpireIn { key, after_ms, condition, want_value: true };
        let others = [put(Deadline::At(100)), put(Deadline::Keep), expire(0), expire(-5), Op::Get { key }];
        let with_ttl = |ms: u64| {
            let then = others.iter().cloned().chain([put(Deadline::In(ms)), expire(ms as i64)]).collect();
            let otherwise = vec![put(Deadline::In(ms))];
            let transaction = Op::Transaction { conditions: Vec::new(), then, otherwise, failure: Failure::Undo };
            let under_rules = Op::UnderRules { rules: Index::new(3), op: Box::new(transaction.clone()) };
            [put(Deadline::In(ms)), expire(ms as i64), transaction, under_rules]
        };
        let extended = |op: &Op<'_>| Store::extend_ttls(&op.encode().unwrap(), &mut |ms| ms + 50);
        for (op, expected) in with_ttl(100).iter().zip(with_ttl(150)) {
            assert_eq!(Op::decode(&extended(op).unwrap()).unwrap(), expected);
        }
        others.iter().for_each(|op| assert_eq!(extended(op), None, "{op:?}"));
    }
}
