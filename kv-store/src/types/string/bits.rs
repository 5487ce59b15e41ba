//! Ops on the bits of values.

use std::collections::BTreeMap;

use super::bit_field::{BitOperator, BitStep, FieldChange};
use crate::keyspace::applying::report::{DEL, Report};
use crate::keyspace::applying::{Applying, Draft};
use crate::keyspace::journal::mutation::ExpirySource;
use crate::outcome::Outcome;
use crate::storage::chunks::CHUNK_BYTES;

impl Applying<'_> {
    pub(crate) fn change_bits(&mut self, key: &[u8], steps: &[BitStep]) -> Outcome {
        let Ok(present) = self.string(key) else { return Outcome::WrongType };
        let value = present.map_or(&b""[..], |stored| stored.value);
        let mut written = BTreeMap::<usize, u8>::new();
        let mut numbers = Vec::with_capacity(steps.len());
        for step in steps {
            let byte_at = |at| written.get(&at).or(value.get(at)).copied().unwrap_or(0);
            let before = step.field.number_in(byte_at);
            let after = step.changed(before);
            if step.change != FieldChange::None {
                // The value gets room for the field even if its number stays.
                let bytes = step.field.bytes_with(after.unwrap_or(before), byte_at);
                written.extend(bytes);
            }
            numbers.push(if let FieldChange::Set(_) = step.change { after.map(|_| before) } else { after });
        }
        let mut parts: Vec<(usize, Vec<u8>)> = Vec::new();
        for (at, byte) in written.into_iter().filter(|(at, byte)| value.get(*at) != Some(byte)) {
            match parts.last_mut() {
                // Each part costs the hash of a chunk.
                Some((offset, part)) if at - (*offset + part.len()) < CHUNK_BYTES => {
                    part.extend((*offset + part.len()..at).map(|between| value.get(between).copied().unwrap_or(0)));
                    part.push(byte);
                }
                _ => parts.push((at, vec![byte])),
            }
        }
        match (!parts.is_empty()).then(|| self.write_parts(key, &["setbit"], &parts)) {
            Some(failure) if failure.is_failure() => failure,
            _ => Outcome::Integers(numbers),
        }
    }

    pub(crate) fn combine_bits(&mut self, key: &[u8], operator: BitOperator, sources: &[&[u8]]) -> Outcome {
        // Each value is read once, however often it is named.
        let mut counts = BTreeMap::<&[u8], usize>::new();
        sources.iter().for_each(|source| *counts.entry(source).or_default() += 1);
        if counts.keys().any(|source| self.string(source).is_err()) {
            return Outcome::WrongType;
        }
        let value = |source| self.live(source).map_or(&b""[..], |stored| stored.value);
        let length = counts.keys().map(|source| value(source).len()).max().unwrap_or(0);
        if length == 0 {
            self.remove(key, DEL);
            return Outcome::Length(0);
        }
        if !self.has_memory_for(key, length, 0) {
            return Outcome::OutOfMemory;
        }
        let mut result = vec![if operator == BitOperator::And { u8::MAX } else { 0 }; length];
        // The bits that are set in several values.
        let mut repeated = vec![0; if operator == BitOperator::One { length } else { 0 }];
        for (source, count) in counts {
            let bytes = result.iter_mut().zip(value(source));
            let shortest = value(source).len();
            match operator {
                BitOperator::And => {
                    bytes.for_each(|(byte, other)| *byte &= other);
                    result.truncate(shortest);
                }
                BitOperator::Or | BitOperator::Nor => bytes.for_each(|(byte, other)| *byte |= other),
                BitOperator::One => bytes.zip(&mut repeated).for_each(|((byte, other), repeated)| {
                    *repeated |= if count > 1 { *other } else { *byte & other };
                    *byte |= other;
                }),
                BitOperator::OnlyFirst | BitOperator::OnlyOthers | BitOperator::FirstAndOthers => {
                    if source != sources[0] || count > 1 {
                        bytes.for_each(|(byte, other)| *byte |= other);
                    }
                }
                BitOperator::Xor if count % 2 == 0 => {}
                BitOperator::Xor => bytes.for_each(|(byte, other)| *byte ^= other),
            }
        }
        result.resize(length, 0);
        let mut finish = |with: &[u8], combine: fn(u8, u8) -> u8| {
            let with = with.iter().chain(std::iter::repeat(&0));
            result.iter_mut().zip(with).for_each(|(byte, other)| *byte = combine(*byte, *other));
        };
        match operator {
            BitOperator::And | BitOperator::Or | BitOperator::Xor => {}
            BitOperator::Nor => result.iter_mut().for_each(|byte| *byte = !*byte),
            BitOperator::OnlyFirst => finish(value(sources[0]), |others, first| first & !others),
            BitOperator::OnlyOthers => finish(value(sources[0]), |others, first| others & !first),
            BitOperator::FirstAndOthers => finish(value(sources[0]), |others, first| first & others),
            BitOperator::One => finish(&repeated, |any, repeated| any & !repeated),
        }
        self.write(key, Draft::new(result, None), Report::replacement(&["set"], ExpirySource::Fixed));
        Outcome::Length(length as u64)
    }
}
