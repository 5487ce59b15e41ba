//! How recently or how often keys were used, in a table that has no keys.
//!
//! Each key has two slots, which it may share with other keys. The lesser of their numbers is
//! never below the key's own (a count-min sketch: Cormode and Muthukrishnan, 2005).

use kv_store::memory::EvictionPolicy;

/// With fewer slots for each key, too many rarely used keys look like popular ones.
const SLOTS_PER_KEY: u64 = 4;
const SLOTS_MIN: u64 = 1 << 12;
const SLOTS_MAX: u64 = 1 << 26;
/// Counts are halved after so many uses for each slot, so that keys that were popular can leave.
const USES_PER_SLOT: usize = 8;
const USES_PER_TICK: usize = 16;

/// What the table knows of a key. A key with a lower number is evicted first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Measure {
    /// The time of its last use.
    Recency,
    /// The number of its uses.
    Frequency,
}

impl Measure {
    /// What a policy ranks keys by, if that is their uses.
    pub(super) fn of(policy: EvictionPolicy) -> Option<Measure> {
        match policy {
            EvictionPolicy::AllKeysLru | EvictionPolicy::VolatileLru => Some(Measure::Recency),
            EvictionPolicy::AllKeysLfu | EvictionPolicy::VolatileLfu => Some(Measure::Frequency),
            _ => None,
        }
    }
}

pub(super) struct Usage {
    pub(super) measure: Measure,
    slots: Vec<u32>,
    /// It advances with the uses, so it does not depend on their rate.
    time: u32,
    uses_count: usize,
}

impl Usage {
    pub(super) fn new(measure: Measure) -> Usage {
        Usage { measure, slots: vec![0; SLOTS_MIN as usize], time: 1, uses_count: 0 }
    }

    /// Whether making room for these keys, and adding so many uses, may go through all slots.
    pub(super) fn is_slow(&self, keys_count: u64, uses_count: usize) -> bool {
        self.is_too_small(keys_count) || self.is_due_after(uses_count)
    }

    fn is_too_small(&self, keys_count: u64) -> bool {
        (self.slots.len() as u64) < keys_count.saturating_mul(SLOTS_PER_KEY).min(SLOTS_MAX)
    }

    /// Whether the numbers may have to be halved after so many more uses.
    fn is_due_after(&self, uses_count: usize) -> bool {
        match self.measure {
            Measure::Recency => (u32::MAX - self.time) as usize <= uses_count,
            Measure::Frequency => self.uses_count + uses_count >= self.slots.len() * USES_PER_SLOT,
        }
    }

    /// Grows for this many keys. Each key keeps its number, because both halves are the same.
    pub(super) fn make_room(&mut self, keys_count: u64) {
        while self.is_too_small(keys_count) {
            self.slots.extend_from_within(..);
        }
    }

    pub(super) fn add(&mut self, hash: u64) {
        let number = match self.measure {
            Measure::Recency => self.time,
            Measure::Frequency => self.of(hash).saturating_add(1),
        };
        self.places(hash).into_iter().for_each(|at| self.slots[at] = self.slots[at].max(number));
        self.uses_count += 1;
        self.time += u32::from(self.uses_count.is_multiple_of(USES_PER_TICK));
        if self.is_due_after(0) {
            self.slots.iter_mut().for_each(|slot| *slot /= 2);
            (self.time, self.uses_count) = (self.time / 2 + 1, 0);
        }
    }

    pub(super) fn of(&self, hash: u64) -> u32 {
        let [one, other] = self.places(hash);
        self.slots[one].min(self.slots[other])
    }

    fn places(&self, hash: u64) -> [usize; 2] {
        [hash, hash >> 32].map(|bits| bits as usize & (self.slots.len() - 1))
    }
}

/// The counter that Redis has on average after so many uses, with its default `lfu-log-factor`.
/// It begins at 5 with the use that creates the key, and its nth step takes `10 n + 1` uses.
pub(super) fn logarithmic(uses_count: u32) -> u8 {
    const FIRST: u8 = 5;
    const FACTOR: u32 = 10;

    let mut left = uses_count.saturating_sub(1);
    for counter in FIRST..u8::MAX {
        let Some(rest) = left.checked_sub(FACTOR * u32::from(counter - FIRST) + 1) else { return counter };
        left = rest;
    }
    u8::MAX
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEYS: [u64; 3] = [0x1111_2222_3333_4444, 0x5555_6666_7777_8888, 0x9999_aaaa_bbbb_cccc];

    #[test]
    fn the_order_of_keys_outlasts_growth_and_the_end_of_time() {
        for (measure, expected) in [(Measure::Recency, [2, 0, 1]), (Measure::Frequency, [2, 1, 0])] {
            let mut usage =
                Usage { time: if measure == Measure::Recency { u32::MAX - 20 } else { 1 }, ..Usage::new(measure) };
            [KEYS[0]; 300].into_iter().chain([KEYS[1]; 200]).for_each(|hash| usage.add(hash));
            usage.make_room(100_000);
            assert!(expected.map(|key| usage.of(KEYS[key])).is_sorted_by(|a, b| a < b), "{measure:?}");
        }
    }

    #[test]
    fn counts_are_shown_on_the_scale_of_redis() {
        assert_eq!([0, 1, 2, 100, 1000, 100_000, 1_000_000].map(logarithmic), [5, 5, 6, 9, 19, 146, 255]);
    }

    #[test]
    fn a_key_that_was_popular_falls_behind_one_that_is() {
        let mut usage = Usage::new(Measure::Frequency);
        (0..200_000).for_each(|_| usage.add(KEYS[0]));
        (0..100_000).for_each(|_| usage.add(KEYS[1]));
        assert!(usage.of(KEYS[0]) < usage.of(KEYS[1]));
    }
}
