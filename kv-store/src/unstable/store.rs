//! Traits that give our other crates some private methods of a store and its views.

#![expect(missing_docs, reason = "each method calls the private one of the same name, which is documented")]

use bytes::Bytes;

use super::{Excerpt, Parts, Prepared};
use crate::integrity::Corruption;
use crate::memory::{EvictionPolicy, MemoryFormula};
use crate::{Index, Op, Outcome, ReadView, Space, Store, StoredValue, StoredValueRef};

pub trait StoreExt {
    fn apply_decoded(&mut self, index: Index, op: &Op<'_>, command: &[u8]) -> (Outcome, u64);
    fn changes_count(&self) -> u64;
    fn clear_trial_limit(&mut self);
    fn combined_count(&self, op: &Op<'_>) -> u64;
    fn eviction_policy_of(&self, space: Space) -> EvictionPolicy;
    fn excess_bytes_in(&self, space: Space) -> u64;
    fn for_each_expired_at(&self, clock_ms: u64, visit: impl FnMut(Space, &[u8], Option<&[u8]>));
    fn has_too_many_mutations(&self) -> bool;
    fn ignore_rules(&mut self);
    fn keep_hash_function(&mut self);
    fn limit_mutations(&mut self, bytes_max: usize);
    fn now_ms(&self) -> u64;
    fn parts_of(&self, command: &[u8]) -> Option<Parts>;
    fn prepare(&self, command: &[u8]) -> Prepared;
    fn replace_settings(&mut self, bytes: &[u8]) -> bool;
    fn set_trial_limit(&mut self, bytes: Option<u64>, checks_spaces: bool);
    fn stop_hashing(&mut self);
    fn take_evictions(&mut self) -> Vec<(Space, Bytes)>;
}

impl StoreExt for Store {
    #[inline]
    fn apply_decoded(&mut self, index: Index, op: &Op<'_>, command: &[u8]) -> (Outcome, u64) {
        Store::apply_decoded(self, index, op, command)
    }
    #[inline]
    fn changes_count(&self) -> u64 {
        Store::changes_count(self)
    }
    #[inline]
    fn clear_trial_limit(&mut self) {
        Store::clear_trial_limit(self)
    }
    #[inline]
    fn combined_count(&self, op: &Op<'_>) -> u64 {
        Store::combined_count(self, op)
    }
    #[inline]
    fn eviction_policy_of(&self, space: Space) -> EvictionPolicy {
        Store::eviction_policy_of(self, space)
    }
    #[inline]
    fn excess_bytes_in(&self, space: Space) -> u64 {
        Store::excess_bytes_in(self, space)
    }
    #[inline]
    fn for_each_expired_at(&self, clock_ms: u64, visit: impl FnMut(Space, &[u8], Option<&[u8]>)) {
        Store::for_each_expired_at(self, clock_ms, visit)
    }
    #[inline]
    fn has_too_many_mutations(&self) -> bool {
        Store::has_too_many_mutations(self)
    }
    #[inline]
    fn ignore_rules(&mut self) {
        Store::ignore_rules(self)
    }
    #[inline]
    fn keep_hash_function(&mut self) {
        Store::keep_hash_function(self)
    }
    #[inline]
    fn limit_mutations(&mut self, bytes_max: usize) {
        Store::limit_mutations(self, bytes_max)
    }
    #[inline]
    fn now_ms(&self) -> u64 {
        Store::now_ms(self)
    }
    #[inline]
    fn parts_of(&self, command: &[u8]) -> Option<Parts> {
        Store::parts_of(self, command)
    }
    #[inline]
    fn prepare(&self, command: &[u8]) -> Prepared {
        Store::prepare(self, command)
    }
    #[inline]
    fn replace_settings(&mut self, bytes: &[u8]) -> bool {
        Store::replace_settings(self, bytes)
    }
    #[inline]
    fn set_trial_limit(&mut self, bytes: Option<u64>, checks_spaces: bool) {
        Store::set_trial_limit(self, bytes, checks_spaces)
    }
    #[inline]
    fn stop_hashing(&mut self) {
        Store::stop_hashing(self)
    }
    #[inline]
    fn take_evictions(&mut self) -> Vec<(Space, Bytes)> {
        Store::take_evictions(self)
    }
}

pub trait ReadViewExt {
    fn audit_keys(&self, keys: &[&[u8]]) -> Result<(), Corruption>;
    fn excerpt(&self, prefix: &[u8]) -> Excerpt;
    fn fast_hash_op(&self) -> Option<Op<'static>>;
    fn growing_bytes(&self) -> u64;
    fn has_sums(&self) -> bool;
    fn is_clock_held(&self) -> bool;
    fn memory_bytes_by(&self, formula: MemoryFormula) -> u64;
    fn memory_bytes_in(&self, space: Space) -> u64;
    fn memory_bytes_of(&self, key: &[u8], stored: &StoredValueRef<'_>) -> u64;
    fn of_pairs(clock_ms: u64, pairs: impl IntoIterator<Item = (Bytes, StoredValue)>) -> ReadView;
    fn owns(&self, key: &[u8]) -> bool;
    fn prefetch_ops<'a>(&self, commands: impl IntoIterator<Item = &'a [u8]>);
    fn reserved_bytes(&self) -> u64;
    fn settings_bytes(&self) -> Bytes;
    fn total_len_and_bytes(&self) -> (u64, u64);
}

impl ReadViewExt for ReadView {
    #[inline]
    fn audit_keys(&self, keys: &[&[u8]]) -> Result<(), Corruption> {
        ReadView::audit_keys(self, keys)
    }
    #[inline]
    fn excerpt(&self, prefix: &[u8]) -> Excerpt {
        ReadView::excerpt(self, prefix)
    }
    #[inline]
    fn fast_hash_op(&self) -> Option<Op<'static>> {
        ReadView::fast_hash_op(self)
    }
    #[inline]
    fn growing_bytes(&self) -> u64 {
        ReadView::growing_bytes(self)
    }
    #[inline]
    fn has_sums(&self) -> bool {
        ReadView::has_sums(self)
    }
    #[inline]
    fn is_clock_held(&self) -> bool {
        ReadView::is_clock_held(self)
    }
    #[inline]
    fn memory_bytes_by(&self, formula: MemoryFormula) -> u64 {
        ReadView::memory_bytes_by(self, formula)
    }
    #[inline]
    fn memory_bytes_in(&self, space: Space) -> u64 {
        ReadView::memory_bytes_in(self, space)
    }
    #[inline]
    fn memory_bytes_of(&self, key: &[u8], stored: &StoredValueRef<'_>) -> u64 {
        ReadView::memory_bytes_of(self, key, stored)
    }
    #[inline]
    fn of_pairs(clock_ms: u64, pairs: impl IntoIterator<Item = (Bytes, StoredValue)>) -> ReadView {
        ReadView::of_pairs(clock_ms, pairs)
    }
    #[inline]
    fn owns(&self, key: &[u8]) -> bool {
        ReadView::owns(self, key)
    }
    #[inline]
    fn prefetch_ops<'a>(&self, commands: impl IntoIterator<Item = &'a [u8]>) {
        ReadView::prefetch_ops(self, commands)
    }
    #[inline]
    fn reserved_bytes(&self) -> u64 {
        ReadView::reserved_bytes(self)
    }
    #[inline]
    fn settings_bytes(&self) -> Bytes {
        ReadView::settings_bytes(self)
    }
    #[inline]
    fn total_len_and_bytes(&self) -> (u64, u64) {
        ReadView::total_len_and_bytes(self)
    }
}
