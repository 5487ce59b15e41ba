//! Random ops of all levels: on strings, on any key, on the whole store, and with other ops inside.

use std::sync::LazyLock;

use kv_store::integrity::HASH_FUNCTION_SETTING;
use kv_store::journal::NOTICES_SETTING;
use kv_store::memory::{EVICTION_SETTING, EvictionPolicy, MEMORY_FORMULA_SETTING};
use kv_store::transactions::{Compare, Failure, Relation, Target};
use kv_store::unstable::{CLOCK_HOLD_KEY, Rates, Reservation, SLOTS_SETTING};
use kv_store::values::Origin;
use kv_store::values::hyperloglog::HyperLogLogOp;
use kv_store::values::string::{
    BitField, BitOperator, BitStep, BoundedIncrement, Comparison, ConditionalOp, FieldChange, FieldOverflow,
};
use kv_store::{Condition, Expiry, Kind, Op, Space};

use super::draw::{Draw, Text};

/// The room that a small cache has above its limit. Beyond it, writes evict.
pub(super) const HEADROOM_BYTES: u64 = 32 << 20;

static SCHEMAS: LazyLock<[Vec<u8>; 3]> = LazyLock::new(|| {
    [("a:", 100), ("", 3000), ("b:", 12 << 20)].map(|(prefix, key_bytes)| {
        let rates = Rates { base_bytes: 500, key_bytes, factor: 2, scaled_bytes_max: 1000 };
        Reservation { prefixes: vec![prefix.into()], rates }.encode()
    })
});

fn put(key: Text, value: Text, deadline: Expiry) -> Op<'static> {
    Op::Put { key, value, condition: Condition::Always, deadline, want_previous: false }
}

impl Draw<'_> {
    /// The op of a whole entry. It may break a limit of the encoding.
    pub(super) fn entry(&mut self) -> Op<'static> {
        match self.rng.u8(..100) {
            0..3 => Op::SetMemoryLimit { bytes: self.memory_limit() },
            3..6 => self.setting(),
            6..10 => Op::Part { number: self.pick(&[0, 0, 1, 1, 2]), is_last: self.flag(), ops: self.few(Self::op) },
            10..22 => Op::Transaction {
                conditions: self.maybe(|draw| draw.few(Self::compare)).unwrap_or_default(),
                then: self.few(Self::op),
                otherwise: self.few(Self::op),
                failure: self.failure(),
            },
            _ => self.op(),
        }
    }

    pub(super) fn failure(&mut self) -> Failure {
        self.pick(&[
            Failure::Undo,
            Failure::GoOn,
            Failure::GoOnWithinLimits,
            Failure::UndoWithoutMemoryLimit,
            Failure::Strict,
            Failure::StrictOnParts,
        ])
    }

    /// The state is near this limit, or near the ceiling that a cache has with it.
    fn memory_limit(&mut self) -> Option<u64> {
        let near_bytes = (self.store.memory_bytes() + self.pick(&[0, 500, 600, 1000, 30_000])).saturating_sub(500);
        self.pick(&[None, Some(near_bytes), near_bytes.checked_sub(HEADROOM_BYTES)])
    }

    fn setting(&mut self) -> Op<'static> {
        let has_level_6 = self.store.level() >= 6;
        let (name, value) = match self.rng.u8(..10) {
            0..3 => (EVICTION_SETTING, self.pick(EvictionPolicy::ALL).name().as_bytes()),
            3 => (MEMORY_FORMULA_SETTING, self.word(&["1", "2", "2", "3"])),
            4 | 5 => (NOTICES_SETTING, self.word(&["KEA", "Ex", "KEAnocSTIV", ""])),
            // These two values are the exceptions that `docs/formats.md` lists.
            6 if has_level_6 => (HASH_FUNCTION_SETTING, self.word(&["highway128"])),
            7 if has_level_6 && self.flag() => (SLOTS_SETTING, self.word(&["0-16383\n{}\nexpiry-notices;0-9000;;"])),
            7 => (SLOTS_SETTING, self.word(&["0-16383", "0-9000\n{}", "none"])),
            8 => (HASH_FUNCTION_SETTING, self.word(&["sha256", "other"])),
            _ => (self.name(), self.value()),
        };
        Op::SetSetting { name, value: (!self.one_in(6)).then_some(value), is_rule: self.one_in(20) }
    }

    fn compare(&mut self) -> Compare<'static> {
        let key = self.key();
        let target = match self.rng.u8(..6) {
            0 => Target::Value(self.value()),
            1 => Target::Version(self.version(key)),
            2 => Target::Created(self.version(key).index),
            3 => Target::VersionIn(self.space(), self.version(key)),
            4 => Target::Range { to: None, sum: self.store.range_digest(key, None).sum },
            _ => Target::Present,
        };
        let relation = self.pick(&[Relation::Equal, Relation::NotEqual, Relation::Less, Relation::Greater]);
        Compare { key, target, relation }
    }

    /// An op that can be part of a transaction.
    pub(super) fn op(&mut self) -> Op<'static> {
        let op = match self.rng.u8(..100) {
            0..2 => return self.system_op(),
            2 if self.flag() => self.sweeping_op(),
            2..5 => self.rebuild(),
            5..17 => self.generic_op(),
            17..20 => self.hyperloglog_op(),
            20..24 => self.parking_op(),
            24..27 => self.requirement(),
            _ => {
                // Strings and streams have the most ops.
                let kind =
                    if self.one_in(3) { self.pick(&[Kind::String, Kind::Stream]) } else { self.pick(&Kind::ALL) };
                let key = self.key_of(kind);
                self.op_on(kind, key)
            }
        };
        if self.one_in(10) { op.in_space(self.space()) } else { op }
    }

    fn op_on(&mut self, kind: Kind, key: Text) -> Op<'static> {
        match kind {
            Kind::String => self.string_op(key),
            Kind::Hash => self.hash_op().on(key),
            Kind::List => self.list_op().on(key),
            Kind::Set => self.set_op().on(key),
            Kind::SortedSet => self.sorted_set_op().on(key),
            Kind::Stream => self.stream_op(key),
            Kind::Json => self.json_op().on(key),
            _ => panic!("add random ops for {kind:?}"),
        }
    }

    fn rebuild(&mut self) -> Op<'static> {
        let kind = self.pick(&Kind::ALL);
        let key = self.key_of(kind);
        let origin = self.pick(&[Origin::Restore, Origin::Sort, Origin::GeoSearch, Origin::GeoRadius]);
        Op::Rebuild { key, origin, if_absent: self.flag(), ops: self.few(|draw| draw.op_on(kind, key)) }
    }

    /// Defines an index that reserves memory.
    pub(super) fn schema(&mut self) -> Op<'static> {
        let value = &SCHEMAS[self.rng.usize(..SCHEMAS.len())];
        put(self.word(&["schema:a", "schema:b"]), value, Expiry::None).in_space(Space::SYSTEM)
    }

    fn system_op(&mut self) -> Op<'static> {
        let key = self.word(&["schema:a", "schema:b", "part:\0\0\0\0\0"]);
        let op = match self.rng.u8(..10) {
            0..3 => return self.schema(),
            3 => put(CLOCK_HOLD_KEY, b"", Expiry::None),
            4 | 5 => self.string_op(key),
            _ => Op::Delete { keys: vec![key, CLOCK_HOLD_KEY] },
        };
        op.in_space(Space::SYSTEM)
    }

    fn sweeping_op(&mut self) -> Op<'static> {
        match self.rng.u8(..6) {
            0 => Op::Clear,
            1 => Op::ClearAll,
            2 | 3 => Op::SwapSpaces { a: self.space(), b: self.space() },
            _ => Op::DeleteRange { from: self.key(), to: self.maybe(Self::key) },
        }
    }

    fn generic_op(&mut self) -> Op<'static> {
        let key = self.key();
        let condition = self.expiry_condition();
        let to = self.key_of(self.store.get(key).map_or(Kind::String, |stored| stored.kind()));
        match self.rng.u8(..12) {
            0 => Op::Delete { keys: self.few(Self::key) },
            1 => Op::SetDeadline { key, deadline: self.maybe(Self::time_ms), condition, want_value: self.flag() },
            2 => Op::ExpireIn { key, after_ms: self.integer().saturating_mul(500), condition, want_value: self.flag() },
            3 => Op::Copy { from: key, to, if_absent: self.flag(), remove_source: self.flag() },
            4 => Op::CopyToSpace {
                from: key,
                space: self.space(),
                to,
                if_absent: self.flag(),
                remove_source: self.flag(),
            },
            5 => Op::Get { key },
            6 => Op::GetElements { key },
            7 => Op::Scan { from: key, to: self.maybe(Self::key), limit: self.rng.u32(..5) },
            8 => Op::Clock,
            9 => Op::Publish { channel: key, text: self.name(), is_sharded: self.flag() },
            _ => Op::Evict { keys: vec![(key, self.version(key)), (to, self.version(to))] },
        }
    }

    fn string_op(&mut self, key: Text) -> Op<'static> {
        use BitOperator::*;

        let value = self.value();
        let deadline = self.expiry();
        let pair = |draw: &mut Self| (draw.key_of(Kind::String), draw.value());
        match self.rng.u8(..16) {
            0 => Op::Take { key },
            1 => Op::Increment { key, by: self.integer() },
            2 => Op::IncrementDecimal { key, by: self.decimal() },
            3 => Op::Append { key, value },
            4 => Op::SetRange { key, offset: self.count() * 200, value },
            5 => Op::GetRange { key, first: self.integer(), last: self.integer() },
            6 => Op::PutMany { pairs: self.few(pair), condition: self.presence() },
            7 => Op::PutManyUntil { pairs: self.few(pair), condition: self.presence(), deadline },
            8 => Op::ChangeBits { key, steps: self.few(Self::bit_step) },
            9 => {
                let operator = self.pick(&[And, Or, Xor, Nor, OnlyFirst, OnlyOthers, FirstAndOthers, One]);
                Op::CombineBits { key, operator, sources: self.keys_of(Kind::String) }
            }
            10 | 11 => self.conditional_op().on(key),
            12 | 13 => {
                let by_value = Condition::IfValue(self.name());
                let by_version = Condition::IfVersion(self.version(key));
                let condition = self.pick(&[Condition::IfAbsent, Condition::IfPresent, by_value, by_version]);
                Op::Put { key, value, condition, deadline, want_previous: self.flag() }
            }
            _ => put(key, value, deadline),
        }
    }

    fn bit_step(&mut self) -> BitStep {
        let operand = self.integer();
        BitStep {
            field: BitField { offset: self.pick(&[0, 3, 140_000]), bits: self.rng.u8(1..64), is_signed: self.flag() },
            change: self.pick(&[FieldChange::None, FieldChange::Set(operand), FieldChange::Add(operand)]),
            overflow: self.pick(&[FieldOverflow::Wrap, FieldOverflow::Saturate, FieldOverflow::Fail]),
        }
    }

    pub(super) fn conditional_op(&mut self) -> ConditionalOp<'static> {
        let comparison = Comparison { operand: self.name(), is_by_digest: self.one_in(4), wants_equal: self.flag() };
        let deadline = self.expiry();
        match self.rng.u8(..3) {
            0 => ConditionalOp::Put { comparison, value: self.value(), deadline, want_previous: self.flag() },
            1 => ConditionalOp::Delete(comparison),
            _ => ConditionalOp::Increment(Box::new(BoundedIncrement {
                by: self.decimal(),
                is_integer: self.flag(),
                least: self.maybe(Self::decimal),
                greatest: self.maybe(Self::decimal),
                saturates: self.flag(),
                deadline,
                if_no_expiry: self.flag(),
            })),
        }
    }

    fn hyperloglog_op(&mut self) -> Op<'static> {
        let key = |draw: &mut Self| draw.word(&["a:log", "a:log", "b:log", "a:1"]);
        let op = if self.one_in(4) {
            HyperLogLogOp::Merge { sources: self.few(key) }
        } else {
            let count = if self.one_in(30) { 2000 } else { self.rng.usize(..20) };
            HyperLogLogOp::Add { hashes: (0..count).map(|_| self.rng.u64(..)).collect() }
        };
        op.on(key(self))
    }
}
