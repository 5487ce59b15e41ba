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

struct Sketch {
    header: [u8; HEADER_BYTES],
    registers: Vec<u8>,
}

/// The greatest value of each register among some sketches.
struct Union {
    values: Vec<u8>,
    has_dense: bool,
}

impl Sketch {
    fn new() -> Sketch {
        let mut sketch = Sketch { header: *b"HYLL\x01\0\0\0\0\0\0\0\0\0\0\x80", registers: Vec::new() };
        Run { value: 0, count: REGISTERS_COUNT }.write(&mut sketch.registers);
        sketch
    }

    fn parse(value: &[u8]) -> Result<Sketch, HyperLogLogError> {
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
        Ok(Sketch { header: *header, registers: registers.to_vec() })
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
        self.raise_all(true, union.values.iter().copied().enumerate().filter(|(_, value)| *value > 0));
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
        let as_runs = (!self.is_dense()).then(|| sparse::raise(&mut self.registers, register, value, SPARSE_BYTES_MAX));
        let has_changed = as_runs.flatten().unwrap_or_else(|| {
            self.make_dense();
            raise_dense(&mut self.registers, register, value)
        });
        if has_changed {
            self.header[HEADER_BYTES - 1] |= 0x80;
        }
        has_changed
    }

    fn make_dense(&mut self) {
        if self.is_dense() {
            return;
        }
        let mut dense = vec![0; DENSE_BYTES];
        let values = sparse::runs(&self.registers).flat_map(|(run, _)| std::iter::repeat_n(run.value, run.count));
        for (register, value) in values.enumerate() {
            raise_dense(&mut dense, register, value);
        }
        (self.header[ENCODING_AT], self.registers) = (DENSE, dense);
    }
}

/// Three bytes hold four dense registers.
fn unpack([low, middle, high]: [u8; 3]) -> [u8; 4] {
    [low & 63, low >> 6 | (middle & 15) << 2, middle >> 4 | (high & 3) << 4, high >> 2]
}

fn raise_dense(bytes: &mut [u8], register: usize, value: u8) -> bool {
    let group = &mut bytes.as_chunks_mut().0[register / 4];
    let mut values = unpack(*group);
    let is_lower = values[register % 4] < value;
    if is_lower {
        values[register % 4] = value;
        let [a, b, c, d] = values;
        *group = [a | b << 6, b >> 2 | c << 4, c >> 4 | d << 2];
    }
    is_lower
}

impl Union {
    fn new() -> Union {
        Union { values: vec![0; REGISTERS_COUNT], has_dense: false }
    }

    fn add(&mut self, sketch: &Sketch) {
        if sketch.is_dense() {
            self.has_dense = true;
            for (values, group) in self.values.as_chunks_mut::<4>().0.iter_mut().zip(sketch.registers.as_chunks().0) {
                values.iter_mut().zip(unpack(*group)).for_each(|(value, other)| *value = other.max(*value));
            }
        } else {
            let mut at = 0;
            for (run, _) in sparse::runs(&sketch.registers) {
                self.values[at..at + run.count].iter_mut().for_each(|value| *value = run.value.max(*value));
                at += run.count;
            }
        }
    }

    /// The estimator of Otmar Ertl, "New cardinality estimation algorithms for HyperLogLog
    /// sketches" (arXiv 1702.01284), which Redis uses too.
    fn count(&self) -> i64 {
        const ALPHA: f64 = 0.721_347_520_444_481_7;
        let mut histogram = [0u32; 64];
        self.values.iter().for_each(|value| histogram[usize::from(*value)] += 1);
        let histogram = histogram.map(f64::from);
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
