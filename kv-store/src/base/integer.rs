//! Integers as decimal text.

/// Longest decimal text of an `i64`.
const INTEGER_BYTES_MAX: usize = 20;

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
