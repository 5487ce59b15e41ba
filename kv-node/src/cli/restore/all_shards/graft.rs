//! Replaces the keys of some slots in a restored state by those of another state.

use kv_repl::BoxError;
use kv_store::unstable::description::{Extent, describe};
use kv_store::unstable::memory::SPACE_LIMITS_SETTING;
use kv_store::unstable::{LEVEL_FLOOR, Slots, slot_of};
use kv_store::{Index, Op, Outcome, ReadView, Store};

/// The changes count as a part of the entry `last`.
pub(super) fn replace_keys(store: &mut Store, last: Index, slots: &Slots, from: &ReadView) -> Result<(), BoxError> {
    store.set_level(store.level().max(kv_store::unstable::packed_level(from)));
    let before = store.view();
    let mut run = |op: Op<'_>| apply(store, last, op);

    // The shard may have filled the room of these keys since they left.
    let name = SPACE_LIMITS_SETTING.as_bytes();
    run(Op::SetMemoryLimit { bytes: None })?;
    run(Op::SetSetting { name, value: None, is_rule: false })?;

    // A move that was copying or deleting the keys has left some of them.
    for (key, _) in before.stored_range(b"", None).filter(|(key, _)| slots.contains(slot_of(key))) {
        run(Op::Delete { keys: vec![key] })?;
    }
    for (key, stored) in from.iter().filter(|(key, _)| slots.contains(slot_of(key))) {
        describe(stored, Extent::Whole, &mut |piece| {
            piece.for_each_op(key, Store::LEVEL_MAX, before.clock_ms(), &mut run)
        })?;
    }

    run(Op::SetSetting { name, value: before.setting(name).map(|value| &value[..]), is_rule: false })?;
    run(Op::SetMemoryLimit { bytes: before.memory_limit_bytes() })
}

/// Applies an op as a part of the entry `last`, at whatever level it needs.
pub(super) fn apply(store: &mut Store, last: Index, op: Op<'_>) -> Result<(), BoxError> {
    store.set_level(store.level().max(LEVEL_FLOOR));
    let op = Op::UnderRules { rules: store.rules(), op: Box::new(op) };
    match store.apply(last, 0, &op.encode()?) {
        refusal @ (Outcome::Invalid
        | Outcome::TooLarge
        | Outcome::OutOfMemory
        | Outcome::OtherRules
        | Outcome::WrongType) => Err(format!("the slots of a move cannot be stored: {refusal:?}").into()),
        _ => Ok(()),
    }
}
