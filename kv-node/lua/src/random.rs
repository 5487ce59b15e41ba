//! `math.random`, with the generator of Redis: the same seed gives the same numbers.

use std::hash::{BuildHasher, RandomState};

use mlua::{Result, Value};

use super::arguments::Arguments;
use super::error::raise;

/// The generator of `drand48`: 48 bits of state, of which each number has the upper 31.
pub(super) struct Random(u64);

impl Random {
    fn seeded(seed: u32) -> Random {
        Random(u64::from(seed) << 16 | 0x330E)
    }

    /// One that no script can foresee, as only the effects of a script are replicated.
    fn fresh() -> Random {
        Random::seeded(RandomState::new().hash_one(0) as u32)
    }

    /// A number from 0, and less than 1.
    fn next(&mut self) -> f64 {
        self.0 = self.0.wrapping_mul(0x5_DEEC_E66D).wrapping_add(0xB) & ((1 << 48) - 1);
        let max = f64::from(i32::MAX);
        (self.0 >> 17) as f64 % max / max
    }
}

/// `math.random([m [, n]])`
pub(super) fn random(arguments: &Arguments<'_>) -> Result<Value> {
    let part = arguments.run.random.borrow_mut().get_or_insert_with(Random::fresh).next();
    let (low, high) = match arguments.count() {
        0 => return Ok(Value::Number(part)),
        1 => (1.0, arguments.integer(1)? as f64),
        2 => (arguments.integer(1)? as f64, arguments.integer(2)? as f64),
        _ => return Err(raise(arguments.lua, "wrong number of arguments")),
    };
    if low > high {
        return Err(arguments.refuse(arguments.count(), "interval is empty"));
    }
    Ok(Value::Number((part * (high - low + 1.0)).floor() + low))
}

/// `math.randomseed(seed)`
pub(super) fn seed(arguments: &Arguments<'_>) -> Result<Value> {
    let seed = arguments.integer(1)?;
    *arguments.run.random.borrow_mut() = Some(Random::seeded(seed as u32));
    Ok(Value::Nil)
}
