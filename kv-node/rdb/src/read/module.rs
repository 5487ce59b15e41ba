//! The data of modules, and arrays. What the store has no type for is skipped and named.
//!
//! ```text
//! id   := length: nine characters of six bits, and ten bits of a version
//! data := (1 length | 2 length | 3 float | 4 double | 5 string)*  0
//! ```

use super::ReadError;
use super::input::Input;

const ALPHABET: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";

/// The type whose state has the search indexes of Redis.
pub(super) const INDEXES: &str = "ft_index0";

const VERSION_BITS: u32 = 10;
/// Precedes a string in the data.
pub(crate) const STRING: u8 = 5;
/// Ends the data.
pub(crate) const END: u8 = 0;

/// The id of a module's type, with the version of its encoding.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ModuleType(pub(crate) u64);

impl ModuleType {
    /// The name must have nine characters of the alphabet.
    pub(crate) fn new(name: &str, version: u16) -> ModuleType {
        let digits = name.bytes().filter_map(|letter| ALPHABET.iter().position(|other| *other == letter));
        ModuleType(digits.fold(0, |id, digit| id << 6 | digit as u64) << VERSION_BITS | u64::from(version))
    }

    pub(crate) fn name(self) -> String {
        (1..=9).map(|place| char::from(ALPHABET[(self.0 >> (64 - 6 * place)) as usize & 63])).collect()
    }

    pub(crate) fn version(self) -> u16 {
        (self.0 % (1 << VERSION_BITS)) as u16
    }

    pub(super) fn describe_value(self) -> String {
        format!("a value of the module type {}", self.name())
    }
}

/// Skips what a module stores beside the keys, and names its type unless it is empty. A module that
/// is loaded but unused, such as search, may write its counts of zero into every file.
pub(super) fn skip_state(input: &mut Input<'_>) -> Result<Option<String>, ReadError> {
    let name = ModuleType(input.length()?).name();
    // A number, which says whether the state precedes or follows the keys.
    input.skip_lengths(2)?;
    let has_content = skip_data(input)?;
    Ok(has_content.then_some(name))
}

pub(super) fn skip_key_metadata(input: &mut Input<'_>) -> Result<&'static str, ReadError> {
    for _ in 0..input.length()? {
        input.array::<4>()?;
        skip_data(input)?;
    }
    Ok("metadata that a module has attached to a key")
}

/// Returns whether the data have anything but integers that are zero.
pub(super) fn skip_data(input: &mut Input<'_>) -> Result<bool, ReadError> {
    let mut has_content = false;
    loop {
        has_content |= match input.length()? {
            0 => return Ok(has_content),
            1 | 2 => input.length()? != 0,
            3 => input.array::<4>().map(|_| true)?,
            4 => input.array::<8>().map(|_| true)?,
            5 => input.skip_string().map(|()| true)?,
            _ => return Err(input.corrupt("module data")),
        };
    }
}

/// An array of Redis 8.8: the count, an optional cursor, and index, tag and value of each item.
pub(super) fn skip_array(input: &mut Input<'_>) -> Result<&'static str, ReadError> {
    let count = input.length()?;
    let cursors_count = input.length()?;
    input.skip_lengths(cursors_count)?;
    for _ in 0..count {
        input.skip_lengths(1)?;
        match input.length()? {
            0 | 3 => input.skip_string()?,
            1 | 2 => _ = input.array::<8>()?,
            _ => return Err(input.corrupt("item of an array")),
        }
    }
    Ok("a value of the type array")
}
