//! Random numbers for tests, examples and benchmarks. A seed gives the same numbers for ever:
//! recorded hashes depend on them.

/// A generator with its seed (splitmix64, Steele and others, 2014).
pub struct Random(pub u64);

impl Random {
    /// The next number.
    pub fn draw(&mut self) -> u64 {
        kv_wal::unstable::testing::random(&mut self.0)
    }

    /// The next number, reduced to one below `end`.
    pub fn below(&mut self, end: u64) -> u64 {
        self.draw() % end
    }
}
