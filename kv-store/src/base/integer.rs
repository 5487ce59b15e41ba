//! Integers as decimal text.

/// Parses the canonical decimal notation, as Redis does: no plus sign, no leading zeros, no spaces.
/// It reads at most 22 bytes of any text, because the number overflows by then.
#[inline]
pub fn parse_integer(text: &[u8]) -> Option<i64> {
    let digits = text.strip_prefix(b"-").unwrap_or(text);
    if *digits.first()? == b'0' && text.len() > 1 {
        return None;
    }
    let mut magnitude: u64 = 0;
    for digit in digits {
        let digit = char::from(*digit).to_digit(10)?;
        magnitude = magnitude.checked_mul(10)?.checked_add(u64::from(digit))?;
    }
    if digits.len() < text.len() { 0i64.checked_sub_unsigned(magnitude) } else { i64::try_from(magnitude).ok() }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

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
        assert_eq!(parse_integer(b"-9223372036854775809"), None);
        assert_eq!(parse_integer(b"18446744073709551616"), None);
    }

    proptest! {
        #[test]
        fn every_integer_is_read_back(value in any::<i64>()) {
            prop_assert_eq!(parse_integer(value.to_string().as_bytes()), Some(value));
        }
    }
}
