//! Random operands. They come from small sets, so that ops meet each other's keys and elements.

use std::ops::Bound;
use std::sync::LazyLock;

use fastrand::Rng;
use kv_store::values::End;
use kv_store::values::sorted_set::Score;
use kv_store::values::string::Decimal;
use kv_store::{Expiry, ExpiryCondition, Kind, PutManyCondition, Space, Store, Version};

pub(super) type Text = &'static [u8];

/// Texts that are numbers, or nearly so.
const NUMBERS: [&str; 10] =
    ["0", "-0", "+1", "007", "-", "-17", "1.5", "1e3", "9223372036854775807", "-9223372036854775808"];
static NAMES: LazyLock<Vec<String>> = LazyLock::new(|| (0..400).map(|number| number.to_string()).collect());
static FILLER: [u8; 20_000] = [b'x'; 20_000];

/// The source of one op, which will be applied to `store`.
pub(super) struct Draw<'a> {
    pub(super) rng: &'a mut Rng,
    pub(super) store: &'a Store,
}

impl Draw<'_> {
    pub(super) fn flag(&mut self) -> bool {
        self.rng.bool()
    }

    pub(super) fn one_in(&mut self, count: u32) -> bool {
        self.rng.u32(..count) == 0
    }

    pub(super) fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.rng.usize(..choices.len())]
    }

    pub(super) fn word(&mut self, choices: &[&'static str]) -> Text {
        self.pick(choices).as_bytes()
    }

    pub(super) fn maybe<T>(&mut self, draw: impl FnOnce(&mut Self) -> T) -> Option<T> {
        self.flag().then(|| draw(self))
    }

    pub(super) fn few<T>(&mut self, mut draw: impl FnMut(&mut Self) -> T) -> Vec<T> {
        (0..self.pick(&[0, 1, 1, 1, 2, 2, 3, 4])).map(|_| draw(self)).collect()
    }

    pub(super) fn bound<T>(&mut self, draw: impl FnOnce(&mut Self) -> T) -> Bound<T> {
        match self.rng.u8(..3) {
            0 => Bound::Unbounded,
            1 => Bound::Included(draw(self)),
            _ => Bound::Excluded(draw(self)),
        }
    }

    /// Mostly a key that is meant for this kind.
    pub(super) fn key_of(&mut self, kind: Kind) -> Text {
        let kind = if self.one_in(20) { self.pick(&Kind::ALL) } else { kind };
        self.word(match kind {
            Kind::Hash => &["a:hash", "b:hash"],
            Kind::List => &["a:list", "b:list"],
            Kind::Set => &["a:set", "b:set"],
            Kind::SortedSet => &["a:sorted", "b:sorted"],
            Kind::Stream => &["a:stream", "a:stream", "b:stream"],
            Kind::Json => &["a:json", "b:json"],
            _ => &["", "a:1", "a:2", "b:1", "__kv/lease/1", "__kv/lock"],
        })
    }

    pub(super) fn keys_of(&mut self, kind: Kind) -> Vec<Text> {
        self.few(|draw| draw.key_of(kind))
    }

    pub(super) fn key(&mut self) -> Text {
        let kind = if self.flag() { Kind::String } else { self.pick(&Kind::ALL) };
        self.key_of(kind)
    }

    pub(super) fn name(&mut self) -> Text {
        if self.one_in(8) { self.word(&NUMBERS) } else { NAMES[self.rng.usize(..5)].as_bytes() }
    }

    /// Sometimes there are enough names for the large forms of a collection.
    pub(super) fn names(&mut self) -> Vec<Text> {
        if self.one_in(12) {
            NAMES[..self.pick(&[60, 130, 400])].iter().map(String::as_bytes).collect()
        } else {
            self.few(Self::name)
        }
    }

    pub(super) fn value(&mut self) -> Text {
        if self.one_in(5) { &FILLER[..self.pick(&[0, 30, 30, 300, 300, 2100, 20_000])] } else { self.name() }
    }

    pub(super) fn integer(&mut self) -> i64 {
        if self.one_in(12) { self.pick(&[i64::MIN, i64::MAX, 100]) } else { self.rng.i64(-3..5) }
    }

    pub(super) fn count(&mut self) -> u64 {
        self.pick(&[0, 1, 1, 2, 3, 10, 100, 1 << 40])
    }

    pub(super) fn decimal(&mut self) -> Decimal {
        Decimal::new(self.integer().into(), self.pick(&[0, 0, 1, 17, 30])).expect("within the limits")
    }

    pub(super) fn score(&mut self) -> Score {
        Score::new(self.pick(&[0.0, 1.0, 1.0, 0.1, -2.5, 1e308, f64::INFINITY, f64::NEG_INFINITY])).expect("a number")
    }

    pub(super) fn end(&mut self) -> End {
        self.pick(&[End::Front, End::Back])
    }

    pub(super) fn space(&mut self) -> Space {
        if self.one_in(12) { Space::SYSTEM } else { Space::new(self.rng.u32(..3)) }
    }

    /// Mostly the version that the key has.
    pub(super) fn version(&mut self, key: &[u8]) -> Version {
        self.store.get(key).filter(|_| !self.one_in(5)).map(|stored| stored.version).unwrap_or_default()
    }

    /// Times are round, so that keys expire together with a lease.
    pub(super) fn time_ms(&mut self) -> u64 {
        (self.store.clock_ms() / 1000 + self.rng.u64(..4)) * 1000
    }

    pub(super) fn expiry(&mut self) -> Expiry {
        let choices = [Expiry::None, Expiry::Keep, Expiry::At(self.time_ms()), Expiry::In(self.count() * 100)];
        self.pick(&choices)
    }

    pub(super) fn expiry_condition(&mut self) -> ExpiryCondition {
        use ExpiryCondition::*;
        self.pick(&[Always, Always, IfNone, IfAny, IfLater, IfEarlier, IfAnyAndEarlier])
    }

    pub(super) fn presence(&mut self) -> PutManyCondition {
        use PutManyCondition::*;
        self.pick(&[Always, Always, IfNonePresent, IfAllPresent])
    }
}
