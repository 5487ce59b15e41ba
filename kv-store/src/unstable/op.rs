//! Traits that give our other crates some private methods of ops, outcomes and values.

#![expect(missing_docs, reason = "each method calls the private one of the same name, which is documented")]

use super::Effect;
use super::json::{JsonPiece, PathRef, Step};
use crate::values::json::JsonRef;
use crate::values::stream::Consumer;
use crate::{Index, Op, Outcome, ReadView, Space};

pub trait OpExt<'a> {
    fn change_ttls(&mut self, change: &mut dyn FnMut(u64) -> u64) -> bool;
    fn command_name(&self) -> &'static str;
    fn encode_in(space: Space, encoded: &[u8]) -> Vec<u8>;
    fn for_each_effect(&self, visit: &mut dyn FnMut(Effect<'a>));
    fn is_blind(&self) -> bool;
    fn level_of(encoded: &[u8]) -> u16;
    fn may_be_slow(encoded: &[u8]) -> bool;
    fn may_combine(encoded: &[u8]) -> bool;
    fn moves_elements(&self) -> bool;
    fn pin(&mut self, outcome: &Outcome, clock_ms: u64) -> bool;
    fn postpone_deliveries(&mut self, clock_ms: u64, delay: &mut dyn FnMut() -> u64) -> bool;
    fn scattered_count(&self, state: Option<&ReadView>) -> u64;
    fn under_rules(self, rules: Index) -> Op<'a>;
}

impl<'a> OpExt<'a> for Op<'a> {
    #[inline]
    fn change_ttls(&mut self, change: &mut dyn FnMut(u64) -> u64) -> bool {
        Op::change_ttls(self, change)
    }
    #[inline]
    fn command_name(&self) -> &'static str {
        Op::command_name(self)
    }
    #[inline]
    fn encode_in(space: Space, encoded: &[u8]) -> Vec<u8> {
        Op::encode_in(space, encoded)
    }
    #[inline]
    fn for_each_effect(&self, visit: &mut dyn FnMut(Effect<'a>)) {
        Op::for_each_effect(self, visit)
    }
    #[inline]
    fn is_blind(&self) -> bool {
        Op::is_blind(self)
    }
    #[inline]
    fn level_of(encoded: &[u8]) -> u16 {
        Op::level_of(encoded)
    }
    #[inline]
    fn may_be_slow(encoded: &[u8]) -> bool {
        Op::may_be_slow(encoded)
    }
    #[inline]
    fn may_combine(encoded: &[u8]) -> bool {
        Op::may_combine(encoded)
    }
    #[inline]
    fn moves_elements(&self) -> bool {
        Op::moves_elements(self)
    }
    #[inline]
    fn pin(&mut self, outcome: &Outcome, clock_ms: u64) -> bool {
        Op::pin(self, outcome, clock_ms)
    }
    #[inline]
    fn postpone_deliveries(&mut self, clock_ms: u64, delay: &mut dyn FnMut() -> u64) -> bool {
        Op::postpone_deliveries(self, clock_ms, delay)
    }
    #[inline]
    fn scattered_count(&self, state: Option<&ReadView>) -> u64 {
        Op::scattered_count(self, state)
    }
    #[inline]
    fn under_rules(self, rules: Index) -> Op<'a> {
        Op::under_rules(self, rules)
    }
}

pub trait OutcomeExt {
    fn advice(&self) -> &'static str;
}

impl OutcomeExt for Outcome {
    #[inline]
    fn advice(&self) -> &'static str {
        Outcome::advice(self)
    }
}

pub trait JsonRefExt<'a> {
    fn at(self, path: PathRef<'_>) -> Option<JsonRef<'a>>;
    fn child(self, step: Step<'_>) -> Option<JsonRef<'a>>;
    fn describe<E>(self, visit: &mut dyn FnMut(JsonPiece) -> Result<(), E>) -> Result<(), E>;
    fn estimated_bytes(self) -> u64;
    fn size_bytes(self) -> u64;
}

impl<'a> JsonRefExt<'a> for JsonRef<'a> {
    #[inline]
    fn at(self, path: PathRef<'_>) -> Option<JsonRef<'a>> {
        JsonRef::at(self, path)
    }
    #[inline]
    fn child(self, step: Step<'_>) -> Option<JsonRef<'a>> {
        JsonRef::child(self, step)
    }
    #[inline]
    fn describe<E>(self, visit: &mut dyn FnMut(JsonPiece) -> Result<(), E>) -> Result<(), E> {
        JsonRef::describe(self, visit)
    }
    #[inline]
    fn estimated_bytes(self) -> u64 {
        JsonRef::estimated_bytes(self)
    }
    #[inline]
    fn size_bytes(self) -> u64 {
        JsonRef::size_bytes(self)
    }
}

pub trait ConsumerExt {
    fn is_nobody(name: &[u8], time_ms: u64) -> bool;
}

impl ConsumerExt for Consumer<'_> {
    #[inline]
    fn is_nobody(name: &[u8], time_ms: u64) -> bool {
        Consumer::is_nobody(name, time_ms)
    }
}
