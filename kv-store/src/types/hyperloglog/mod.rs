//! HyperLogLogs: strings in the format of Redis.
//!
//! ```text
//! "HYLL" | encoding: 0 dense, 1 sparse | 3 unused bytes | cached count (8 bytes) | registers
//! ```
//!
//! The count has its lowest byte first, and is outdated if its highest bit is set. Dense registers
//! have six bits each, lowest bit first. [`sparse`] has the other encoding.

pub(crate) mod op;
mod sparse;

use std::borrow::Cow;

use self::sparse::Run;
use crate::outcome::HyperLogLogError;

const INDEX_BITS: u32 = 14;
const REGISTERS_COUNT: usize = 1 << INDEX_BITS;
/// The bits of a hash that decide the value of a register.
const VALUE_BITS: usize = 64 - INDEX_BITS as usize;
const HEADER_BYTES: usize = 16;
const DENSE_BYTES: usize = REGISTERS_COUNT * 6 / 8;
/// The default of `hll-sparse-max-bytes`, which includes the header.
const SPARSE_BYTES_MAX: usize = 3000 - HEADER_BYTES;

/// For up to so many elements, decoding all runs costs more than it saves.
const FEW_COUNT_MAX: usize = 16;
const ENCODING_AT: usize = 4;
const DENSE: u8 = 0;
const SPARSE: u8 = 1;

/// Estimates the number of distinct elements in the union of these HyperLogLogs (Redis: PFCOUNT).
/// See [`HyperLogLogOp`](crate::values::hyperloglog::HyperLogLogOp) for an example.
///
/// # Errors
///
/// A value is not a HyperLogLog.
pub fn estimate_cardinality(values: &[&[u8]]) -> Result<i64, HyperLogLogError> {
    let mut union = Union::new();
    for value in values {
        let sketch = Sketch::parse(value)?;
        if let Some(count) = sketch.cached_count().filter(|_| values.len() == 1) {
            return Ok(count);
        }
        union.add(&sketch);
    }
    Ok(union.count())
}

struct Sketch<'a> {
    header: [u8; HEADER_BYTES],
    /// They are copied when the first one rises.
    registers: Cow<'a, [u8]>,
}

/// The greatest value of each register among some sketches.
struct Union {
    values: Vec<u8>,
    has_dense: bool,
}

impl<'a> Sketch<'a> {
    fn new() -> Sketch<'a> {
        let mut registers = Vec::new();
        Run { value: 0, count: REGISTERS_COUNT }.write(&mut registers);
        Sketch { header: *b"HYLL\x01\0\0\0\0\0\0\0\0\0\0\x80", registers: registers.into() }
    }

    fn parse(value: &'a [u8]) -> Result<Sketch<'a>, HyperLogLogError> {
        let other = HyperLogLogError::OtherString;
        let (header, registers) = value.split_first_chunk().filter(|_| value.starts_with(b"HYLL")).ok_or(other)?;
        match header[ENCODING_AT] {
            DENSE if registers.len() == DENSE_BYTES => {}
            SPARSE => {
                let runs = sparse::runs(registers).take(REGISTERS_COUNT);
                let covered = runs.fold((0, 0), |(count, bytes), (run, size)| (count + run.count, bytes + size));
                if covered != (REGISTERS_COUNT, registers.len()) {
                    return Err(HyperLogLogError::Corrupt);
                }
            }
            _ => return Err(other),
        }
        Ok(Sketch { header: *header, registers: registers.into() })
    }

    fn to_bytes(&self) -> Vec<u8> {
        [&self.header[..], &self.registers].concat()
    }

    /// The count that Redis has left in it, if that is up to date.
    fn cached_count(&self) -> Option<i64> {
        self.header.last_chunk().map(|count| i64::from_le_bytes(*count)).filter(|count| *count >= 0)
    }

    /// Returns whether a register has changed.
    fn add(&mut self, hashes: &[u64]) -> bool {
        let register_of = |hash: &u64| {
            let zeros = (hash >> INDEX_BITS | 1 << VALUE_BITS).trailing_zeros();
            (*hash as usize % REGISTERS_COUNT, zeros as u8 + 1)
        };
        self.raise_all(hashes.len() > FEW_COUNT_MAX, hashes.iter().map(register_of))
    }

    fn merge(&mut self, union: &Union) {
        if union.has_dense {
            self.make_dense();
        }
        if !self.is_dense() {
            self.raise_all(true, union.values.iter().copied().enumerate().filter(|(_, value)| *value > 0));
            return;
        }

        let mut both = Union { values: union.values.clone(), has_dense: true };
        both.add(self);
        let merged = both.to_dense();
        if merged != *self.registers {
            self.registers = merged.into();
            self.outdate_count();
        }
    }

    /// Finding a register takes a scan of the runs. So for many, the runs are decoded once, and
    /// only the registers that rise are looked for.
    fn raise_all(&mut self, are_many: bool, registers: impl Iterator<Item = (usize, u8)>) -> bool {
        if self.registers.len() > SPARSE_BYTES_MAX {
            self.make_dense();
        }
        let mut known = (are_many && !self.is_dense()).then(Union::new);
        known.iter_mut().for_each(|known| known.add(self));
        let may_rise = |&(register, value): &(usize, u8)| {
            known.as_mut().map(|known| &mut known.values[register]).is_none_or(|known| {
                let before = std::mem::replace(known, value.max(*known));
                before < value
            })
        };
        registers
            .filter(may_rise)
            .fold(false, |has_changed, (register, value)| self.raise(register, value) | has_changed)
    }

    fn is_dense(&self) -> bool {
        self.header[ENCODING_AT] == DENSE
    }

    fn raise(&mut self, register: usize, value: u8) -> bool {
        let as_runs =
            (!self.is_dense()).then(|| sparse::raise(self.registers.to_mut(), register, value, SPARSE_BYTES_MAX));
        let has_changed = as_runs.flatten().unwrap_or_else(|| {
            self.make_dense();
            raise_dense(&mut self.registers, register, value)
        });
        if has_changed {
            self.outdate_count();
        }
        has_changed
    }

    fn outdate_count(&mut self) {
        self.header[HEADER_BYTES - 1] |= 0x80;
    }

    fn make_dense(&mut self) {
        if self.is_dense() {
            return;
        }
        let mut all = Union::new();
        all.add(self);
        self.registers = all.to_dense().into();
        self.header[ENCODING_AT] = DENSE;
    }
}

/// Six bytes hold eight dense registers. Each step halves the fields, and moves them apart.
fn unpack([a, b, c, d, e, f]: [u8; 6]) -> [u8; 8] {
    let word = u64::from_le_bytes([a, b, c, d, e, f, 0, 0]);
    let word = word & 0xff_ffff | (word & 0xffff_ff00_0000) << 8;
    let word = word & 0x0000_0fff_0000_0fff | (word & 0x00ff_f000_00ff_f000) << 4;
    (word & 0x003f_003f_003f_003f | (word & 0x0fc0_0fc0_0fc0_0fc0) << 2).to_le_bytes()
}

fn pack(values: [u8; 8]) -> [u8; 6] {
    let word = u64::from_le_bytes(values);
    let word = word & 0x003f_003f_003f_003f | word >> 2 & 0x0fc0_0fc0_0fc0_0fc0;
    let word = word & 0x0000_0fff_0000_0fff | word >> 4 & 0x00ff_f000_00ff_f000;
    let [a, b, c, d, e, f, ..] = (word & 0xff_ffff | word >> 8 & 0xffff_ff00_0000).to_le_bytes();
    [a, b, c, d, e, f]
}

fn raise_dense(bytes: &mut Cow<'_, [u8]>, register: usize, value: u8) -> bool {
    let mut values = unpack(bytes.as_chunks().0[register / 8]);
    let is_lower = values[register % 8] < value;
    if is_lower {
        values[register % 8] = value;
        bytes.to_mut().as_chunks_mut().0[register / 8] = pack(values);
    }
    is_lower
}

impl Union {
    fn new() -> Union {
        Union { values: vec![0; REGISTERS_COUNT], has_dense: false }
    }

    fn add(&mut self, sketch: &Sketch<'_>) {
        if sketch.is_dense() {
            self.has_dense = true;
            // In blocks, so that the compiler takes the maxima with vector instructions.
            let blocks = self.values.as_chunks_mut::<256>().0.iter_mut().zip(sketch.registers.as_chunks::<192>().0);
            for (values, groups) in blocks {
                let others: [[u8; 8]; 32] = std::array::from_fn(|at| unpack(groups.as_chunks().0[at]));
                values.iter_mut().zip(others.as_flattened()).for_each(|(value, other)| *value = (*other).max(*value));
            }
        } else {
            let mut at = 0;
            for (run, _) in sparse::runs(&sketch.registers) {
                if run.value > 0 {
                    self.values[at..at + run.count].iter_mut().for_each(|value| *value = run.value.max(*value));
                }
                at += run.count;
            }
        }
    }

    fn to_dense(&self) -> Vec<u8> {
        let groups: Vec<[u8; 6]> = self.values.as_chunks().0.iter().map(|values| pack(*values)).collect();
        groups.into_flattened()
    }

    /// How many registers have each value.
    fn histogram(&self) -> [u32; 64] {
        // Neighbours often have the same value, and would wait for each other at one counter.
        let mut lanes = [[0u32; 64]; 8];
        let mut zeros_count = 0;
        for values in self.values.as_chunks::<8>().0 {
            if *values == [0; 8] {
                zeros_count += 8;
            } else {
                lanes.iter_mut().zip(values).for_each(|(lane, value)| lane[usize::from(value % 64)] += 1);
            }
        }
        lanes[0][0] += zeros_count;
        std::array::from_fn(|value| lanes.iter().map(|lane| lane[value]).sum())
    }

    /// The estimator of Otmar Ertl, "New cardinality estimation algorithms for HyperLogLog
    /// sketches" (arXiv 1702.01284), which Redis uses too.
    fn count(&self) -> i64 {
        const ALPHA: f64 = 0.721_347_520_444_481_7;
        let histogram = self.histogram().map(f64::from);
        let m = REGISTERS_COUNT as f64;
        let saturated = m * tau((m - histogram[VALUE_BITS + 1]) / m);
        let sum = histogram[1..=VALUE_BITS].iter().rev().fold(saturated, |sum, count| (sum + count) * 0.5);
        (ALPHA * m * m / (sum + m * sigma(histogram[0] / m))).round() as i64
    }
}

/// The correction for the share of registers that are 0.
fn sigma(mut x: f64) -> f64 {
    if x == 1.0 {
        return f64::INFINITY;
    }
    let mut weight = 1.0;
    let mut sum = x;
    loop {
        x *= x;
        let next = sum + x * weight;
        if next == sum {
            return sum;
        }
        (weight, sum) = (weight * 2.0, next);
    }
}

/// The correction for the share of registers that are not saturated.
fn tau(mut x: f64) -> f64 {
    if x == 0.0 || x == 1.0 {
        return 0.0;
    }
    let mut weight = 1.0;
    let mut sum = 1.0 - x;
    loop {
        (x, weight) = (x.sqrt(), weight * 0.5);
        let next = sum - (1.0 - x) * (1.0 - x) * weight;
        if next == sum {
            return sum / 3.0;
        }
        sum = next;
    }
}

/// Austin Appleby's MurmurHash64A, with the seed of Redis.
fn murmur_hash_64a(bytes: &[u8]) -> u64 {
    const SEED: u64 = 0xadc8_3b19;
    let times = |number: u64| number.wrapping_mul(0xc6a4_a793_5bd1_e995);
    let fold = |number: u64| number ^ number >> 47;
    let (words, tail) = bytes.as_chunks();
    let mix = |hash: u64, word: &[u8; 8]| times(hash ^ times(fold(times(u64::from_le_bytes(*word)))));
    let mut hash = words.iter().fold(SEED ^ times(bytes.len() as u64), mix);
    if !tail.is_empty() {
        hash = times(hash ^ tail.iter().rev().fold(0, |word, byte| word << 8 | u64::from(*byte)));
    }
    fold(times(fold(hash)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dense_registers_have_six_bits_each_from_the_lowest_on() {
        for (register, value) in (0..8).flat_map(|register| (0..64).map(move |value| (register, value))) {
            let mut values = [0; 8];
            values[register] = value;
            let bytes = *(u64::from(value) << (6 * register)).to_le_bytes().first_chunk().unwrap();
            assert_eq!((pack(values), unpack(bytes)), (bytes, values));
        }
    }
}
