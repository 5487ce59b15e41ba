//! Random numbers from a seed.

/// A sequence of pseudo-random numbers from a seed (splitmix64).
#[derive(Clone, Debug)]
pub struct Random(u64);

impl Random {
    /// Begins the sequence of this seed.
    pub fn new(seed: u64) -> Random {
        Random(seed)
    }

    /// Draws the next number.
    pub fn draw(&mut self) -> u64 {
        kv_wal::unstable::testing::random(&mut self.0)
    }

    /// Draws a number below `below`, which must not be 0.
    pub fn below(&mut self, below: u64) -> u64 {
        self.draw() % below
    }

    /// Draws a number, and returns true for one in `times` of them.
    pub fn once_in(&mut self, times: u64) -> bool {
        self.below(times) == 0
    }
}
