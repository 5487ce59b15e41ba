//! Decides how the writes of a job enter the log. The [tip](super::tip) carries that out.
//!
//! A job gets the first [form](Form) that the log can take. If there is none, its reply is the
//! refusal of the last form that was tried.
//!
//! | guard | ops depend on time | forms, in this order |
//! |---|---|---|
//! | `Lock` | | as run, ops, final values, parts |
//! | `LaterLock` | no | ops, final values, parts |
//! | `LaterLock` | yes | final values, ops, parts |
//! | `Conditions` | no | ops, final values |
//! | `Conditions` | yes | final values, ops |
//!
//! Final values are exact at any time, so a late entry prefers them. Parts cannot have conditions.
//!
//! Each job has passed the [memory limit](super::unit) when it ran. That settles it, except in
//! these cases:
//!
//! | guard | memory | why not | checked again by |
//! |---|---|---|---|
//! | `LaterLock` | `Limited` | other writes may have taken the room | the tip |
//! | `Conditions` | `Limited`, `Cache`, `FullCache` | other writes may take the room | the replicas |
//! | any | `FullCache` | the cache may have too little to evict | the tip |

use kv_store::Store;
use kv_store::transactions::Failure;
use kv_store::unstable::memory::Margin;

/// How much later than the tip the time of an entry is taken to be at most, with and without a lock
/// on the end of the log.
const LOCKED_DELAY_MAX_MS: u64 = 1_000;
const UNLOCKED_DELAY_MAX_MS: u64 = 60_000;

/// What makes sure that a command meets the state that its job has read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Guard {
    /// The job ran on the tip, and the command is the next entry.
    Lock,
    /// The job ran earlier, but is valid on the tip. The command is the next entry, and no other
    /// job follows it on this tip.
    LaterLock,
    /// The job ran on the tip, and the command has conditions. No other job follows it.
    Conditions,
}

/// What the commands of a job consist of.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Form {
    /// The job's ops, in a command that is certain to have the job's result. The tip takes the
    /// job's state, and applies nothing.
    AsRun,
    /// A transaction of the job's ops. The tip applies it, to see whether it keeps the limits.
    Ops,
    /// A transaction that gives each changed key its final value. The tip applies it too.
    FinalValues,
    /// The ops, or else the final values, in several entries. The tip does not apply them, which
    /// would take as long as the job.
    Parts,
}

/// How the memory limit concerns a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Memory {
    /// There is no limit, or the job is exempt from it.
    Unlimited,
    /// Writes above the limit are refused, or those above the limit of some database may be.
    Limited,
    /// Writes above the ceiling evict keys, and the state is not above it.
    Cache,
    /// Writes evict keys, and the state is above the ceiling or the databases' margin already.
    FullCache,
}

impl Memory {
    pub(super) fn of(state: &Store, is_exempt: bool) -> Memory {
        let ceiling_bytes = state.memory_ceiling_bytes();
        let margin = Margin::of(state);
        if is_exempt || ceiling_bytes.is_none() && margin.is_none() {
            return Memory::Unlimited;
        }

        let evicts = state.writes_evict();
        let is_above_ceiling = evicts && ceiling_bytes.is_some_and(|bytes| state.memory_bytes() > bytes);
        if is_above_ceiling || margin.is_some_and(Margin::was_exceeded) {
            Memory::FullCache
        } else if evicts && margin.is_none() {
            Memory::Cache
        } else {
            Memory::Limited
        }
    }
}

/// Everything that the plan of a job depends on.
#[derive(Clone, Copy, Debug)]
pub(super) struct Case {
    pub(super) guard: Guard,
    /// Whether the job's ops would have another effect in a much later entry.
    pub(super) depends_on_time: bool,
    pub(super) memory: Memory,
}

impl Case {
    /// The forms to try, in this order.
    pub(super) fn forms(self) -> &'static [Form] {
        match (self.guard, self.depends_on_time) {
            (Guard::Lock, _) => &[Form::AsRun, Form::Ops, Form::FinalValues, Form::Parts],
            (Guard::LaterLock, false) => &[Form::Ops, Form::FinalValues, Form::Parts],
            (Guard::LaterLock, true) => &[Form::FinalValues, Form::Ops, Form::Parts],
            (Guard::Conditions, false) => &[Form::Ops, Form::FinalValues],
            (Guard::Conditions, true) => &[Form::FinalValues, Form::Ops],
        }
    }

    /// How the replicas apply the memory limit to the job's transaction.
    pub(super) fn failure(self) -> Failure {
        if self.guard == Guard::Conditions && self.memory != Memory::Unlimited {
            Failure::GoOnWithinLimits
        } else {
            Failure::UndoWithoutMemoryLimit
        }
    }

    /// Whether the tip checks the memory limit again.
    pub(super) fn checks_memory(self) -> bool {
        matches!((self.guard, self.memory), (Guard::LaterLock, Memory::Limited) | (_, Memory::FullCache))
    }

    /// The latest time of the job's entry, unless the entry has the time at which the job ran.
    pub(super) fn latest_ms(self, clock_ms: u64) -> Option<u64> {
        match self.guard {
            Guard::Lock => None,
            Guard::LaterLock => Some(clock_ms.saturating_add(LOCKED_DELAY_MAX_MS)),
            Guard::Conditions => Some(clock_ms.saturating_add(UNLOCKED_DELAY_MAX_MS)),
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use kv_store::memory::EVICTION_SETTING;
    use kv_store::{Condition, Expiry, Index, Op, Outcome, Space};

    use super::Failure::{GoOnWithinLimits, UndoWithoutMemoryLimit};
    use super::Form::{AsRun, FinalValues, Ops, Parts};
    use super::Guard::{Conditions, LaterLock, Lock};
    use super::Memory::{Cache, FullCache, Limited, Unlimited};
    use super::*;
    use crate::jobs::executor::draft::Draft;
    use crate::jobs::executor::tip::Tip;
    use crate::replication::errors::reply_to_write;

    /// Guard, whether the ops depend on time, and the forms.
    const FORMS: [(Guard, bool, &[Form]); 6] = [
        (Lock, false, &[AsRun, Ops, FinalValues, Parts]),
        (Lock, true, &[AsRun, Ops, FinalValues, Parts]),
        (LaterLock, false, &[Ops, FinalValues, Parts]),
        (LaterLock, true, &[FinalValues, Ops, Parts]),
        (Conditions, false, &[Ops, FinalValues]),
        (Conditions, true, &[FinalValues, Ops]),
    ];

    /// Guard, memory, the transaction's failure, and whether the tip checks again.
    const LIMITS: [(Guard, Memory, Failure, bool); 12] = [
        (Lock, Unlimited, UndoWithoutMemoryLimit, false),
        (Lock, Limited, UndoWithoutMemoryLimit, false),
        (Lock, Cache, UndoWithoutMemoryLimit, false),
        (Lock, FullCache, UndoWithoutMemoryLimit, true),
        (LaterLock, Unlimited, UndoWithoutMemoryLimit, false),
        (LaterLock, Limited, UndoWithoutMemoryLimit, true),
        (LaterLock, Cache, UndoWithoutMemoryLimit, false),
        (LaterLock, FullCache, UndoWithoutMemoryLimit, true),
        (Conditions, Unlimited, UndoWithoutMemoryLimit, false),
        (Conditions, Limited, GoOnWithinLimits, false),
        (Conditions, Cache, GoOnWithinLimits, false),
        (Conditions, FullCache, GoOnWithinLimits, true),
    ];

    #[test]
    fn every_case_has_the_plan_of_its_rows() {
        for (guard, depends_on_time, forms) in FORMS {
            for (_, memory, failure, checks_memory) in LIMITS.into_iter().filter(|row| row.0 == guard) {
                let case = Case { guard, depends_on_time, memory };
                assert_eq!(case.forms(), forms, "{case:?}");
                assert_eq!(case.failure(), failure, "{case:?}");
                assert_eq!(case.checks_memory(), checks_memory, "{case:?}");
            }
        }
    }

    fn put<'a>(key: &'a str, value: &'a [u8], deadline: Expiry) -> Op<'a> {
        Op::Put { key: key.as_bytes(), value, condition: Condition::Always, deadline, want_previous: false }
    }

    /// A tip at time 1000, on a state with these ops.
    fn tip_with(ops: &[Op<'_>]) -> Tip {
        let mut store = Store::new([7; 32]);
        store.set_level(Store::LEVEL_MAX);
        let mut index = Index::ZERO;
        for op in ops {
            index = index.next();
            assert!(!store.apply(index, 1000, &op.encode().expect("within the limits")).is_failure());
        }
        Tip::new(store, index, 1000)
    }

    fn job(tip: &mut Tip, ops: &[Op<'_>]) -> Draft {
        let mut draft = tip.draft(512 << 20);
        draft.limit_each_op(false);
        for op in ops {
            assert!(!draft.apply(op.encode().expect("within the limits").into(), Space::ZERO, || None).is_failure());
        }
        draft
    }

    #[test]
    fn a_small_job_gets_the_first_form_of_its_row() {
        let increment = Op::Increment { key: b"k", by: 1 };
        for (guard, depends_on_time, forms) in FORMS {
            for (memory, bytes) in [(Unlimited, None), (Limited, Some(1 << 30))] {
                let case = Case { guard, depends_on_time, memory };
                let deadline = if depends_on_time { Expiry::At(1_000_000) } else { Expiry::None };
                let mut tip = tip_with(&[Op::SetMemoryLimit { bytes }]);
                let draft = job(&mut tip, &[put("k", b"1", deadline), increment.clone()]);
                let command: Bytes = tip.add(&draft, guard).expect("it fits").last;
                match Op::decode(&command).expect("it is valid") {
                    Op::Part { ops, .. } => {
                        assert_eq!(forms[0], AsRun, "{case:?}");
                        assert!(ops.contains(&increment), "{case:?}");
                    }
                    Op::Transaction { then, failure, .. } => {
                        assert_ne!(forms[0], AsRun, "{case:?}");
                        assert_eq!(then.contains(&increment), forms[0] != FinalValues, "{case:?}");
                        assert_eq!(failure, case.failure(), "{case:?}");
                    }
                    other => panic!("{case:?}: {other:?}"),
                }
                assert_eq!(tip.state().get(b"k").expect("it is set").value, b"2", "{case:?}");
            }
        }
    }

    #[test]
    #[ignore = "handles many megabytes"]
    fn a_job_that_exceeds_an_entry_gets_parts_if_its_row_has_them() {
        let value = vec![0; 9 << 20];
        for (guard, has_parts) in [(Lock, true), (LaterLock, true), (Conditions, false)] {
            let mut tip = tip_with(&[]);
            let draft = job(&mut tip, &[put("a", &value, Expiry::None), put("b", &value, Expiry::None)]);
            let earlier_count = tip.add(&draft, guard).ok().map(|commands| commands.earlier.len());
            assert_eq!(earlier_count, has_parts.then_some(1), "{guard:?}");
            assert_eq!(tip.is_spoiled, has_parts, "{guard:?}");
        }
    }

    #[test]
    fn a_slow_job_is_refused_if_other_writes_have_taken_its_room() {
        let value = [0; 10_000];
        let limit = || Op::SetMemoryLimit { bytes: Some(15_000) };
        for (other_bytes, is_exempt, is_refused) in [(1, false, false), (10_000, false, true), (10_000, true, false)] {
            let mut draft = job(&mut tip_with(&[limit()]), &[put("k", &value, Expiry::None)]);
            if is_exempt {
                draft.exempt();
            }
            let mut later = tip_with(&[limit(), put("other", &value[..other_bytes], Expiry::None)]);
            let refusal = later.add(&draft, LaterLock).err();
            assert_eq!(refusal, is_refused.then(|| reply_to_write(Outcome::OutOfMemory)), "{other_bytes} {is_exempt}");
            assert_eq!(later.is_spoiled, is_refused);
        }
    }

    /// The ceiling of a cache is at least 32 MiB above its limit.
    #[test]
    #[ignore = "handles many megabytes"]
    fn a_full_cache_refuses_a_job_for_which_it_has_too_little_to_evict() {
        let large = vec![0; 12 << 20];
        for (policy, is_refused) in [("allkeys-lru", false), ("volatile-lru", true)] {
            let mut ops = ["a", "b", "c"].map(|key| put(key, &large, Expiry::None)).to_vec();
            ops.push(put("volatile", b"1", Expiry::At(1_000_000)));
            ops.push(Op::SetSetting { name: EVICTION_SETTING, value: Some(policy.as_bytes()), is_rule: false });
            ops.push(Op::SetMemoryLimit { bytes: Some(1) });
            let mut tip = tip_with(&ops);
            assert_eq!(Memory::of(tip.state(), false), FullCache);
            let draft = job(&mut tip, &[put("k", &large[..10_000], Expiry::None)]);
            let refusal = tip.add(&draft, Lock).err();
            assert_eq!(refusal, is_refused.then(|| reply_to_write(Outcome::OutOfMemory)), "{policy}");
            assert!(tip.is_spoiled, "{policy}");
        }
    }
}
