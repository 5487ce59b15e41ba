//! Increments. Numbers are stored as decimal text.

use super::{Applying, Draft};
use crate::decimal::{Decimal, DecimalError};
use crate::outcome::Outcome;

/// Longest decimal text of an `i64`.
const INTEGER_BYTES_MAX: usize = 20;

impl Applying<'_> {
    pub(super) fn increment(&mut self, key: &[u8], by: i64) -> Outcome {
        self.write_number(key, |text| add_integer(text, by), Outcome::Integer)
    }

    pub(super) fn increment_decimal(&mut self, key: &[u8], by: Decimal) -> Outcome {
        self.write_number(key, |text| add_decimal(text, by), Outcome::Decimal)
    }

    fn write_number<N: ToString>(
        &mut self,
        key: &[u8],
        add: impl FnOnce(Option<&[u8]>) -> Result<N, Outcome>,
        outcome: fn(N) -> Outcome,
    ) -> Outcome {
        let Ok(present) = self.string(key) else { return Outcome::WrongType };
        match add(present.map(|pair| pair.value)) {
            Ok(sum) => self.write_if_allowed(key, Draft::over(present, sum.to_string().into_bytes()), outcome(sum)),
            Err(failure) => failure,
        }
    }
}

/// Adds to the number in a text. Without a text, that is 0.
pub(crate) fn add_integer(text: Option<&[u8]>, by: i64) -> Result<i64, Outcome> {
    text.map_or(Some(0), parse_integer).ok_or(Outcome::NotAnInteger)?.checked_add(by).ok_or(Outcome::Overflow)
}

/// The same for a decimal number.
pub(crate) fn add_decimal(text: Option<&[u8]>, by: Decimal) -> Result<Decimal, Outcome> {
    match text.map_or(Ok(Decimal::default()), Decimal::parse) {
        Ok(number) => number.checked_add(by).ok_or(Outcome::Overflow),
        Err(DecimalError::NotANumber) => Err(Outcome::NotANumber),
        Err(DecimalError::OutOfRange) => Err(Outcome::Overflow),
    }
}

/// Parses the canonical decimal notation, as Redis does: no plus sign, no leading zeros, no spaces.
pub(crate) fn parse_integer(text: &[u8]) -> Option<i64> {
    if text.len() > INTEGER_BYTES_MAX {
        return None;
    }
    let number: i64 = str::from_utf8(text).ok()?.parse().ok()?;
    (number.to_string().as_bytes() == text).then_some(number)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_canonical_decimal_notation_is_an_integer() {
        for text in ["0", "-1", "42", "9223372036854775807", "-9223372036854775808"] {
            assert_eq!(parse_integer(text.as_bytes()), Some(text.parse().unwrap()), "{text}");
        }
        let others =
            ["", " 1", "1 ", "+1", "-0", "00", "01", "-01", "1.0", "1e3", "0x1", "-", "9223372036854775808", "\u{661}"];
        for text in others {
            assert_eq!(parse_integer(text.as_bytes()), None, "{text}");
        }
        assert_eq!(parse_integer(b"\xff"), None);
    }
}
