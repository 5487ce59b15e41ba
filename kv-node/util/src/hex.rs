//! Hexadecimal text.

/// Lower-case hexadecimal.
pub fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Reads a hash of 32 bytes that [`hex`] wrote.
pub fn parse_hash(text: &[u8]) -> Option<[u8; 32]> {
    let (pairs, []) = text.as_chunks::<2>() else { return None };
    let bytes: Option<Vec<u8>> = pairs.iter().copied().map(parse_byte).collect();
    bytes?.try_into().ok()
}

/// Reads a byte from its two digits, of either letter case.
pub fn parse_byte(digits: [u8; 2]) -> Option<u8> {
    let [high, low] = digits.map(|digit| char::from(digit).to_digit(16));
    Some((high? << 4 | low?) as u8)
}

/// A number such as `0x1.8p3`, as C's `strtod` reads it.
pub fn parse_float(text: &[u8]) -> Option<f64> {
    let text = str::from_utf8(text).ok()?;
    let (sign, text) =
        text.strip_prefix('-').map_or((1.0, text.strip_prefix('+').unwrap_or(text)), |rest| (-1.0, rest));
    let text = text.strip_prefix("0x").or(text.strip_prefix("0X"))?;
    let (digits, exponent) = text.split_once(['p', 'P']).unwrap_or((text, "0"));
    let (whole, fraction) = digits.split_once('.').unwrap_or((digits, ""));
    let digits = whole.chars().chain(fraction.chars());
    let mantissa =
        digits.map(|digit| digit.to_digit(16).map(f64::from)).reduce(|sum, digit| Some(sum? * 16.0 + digit?))??;
    let power = exponent.parse::<i32>().ok()?.checked_sub(i32::try_from(4 * fraction.len()).ok()?)?;
    Some(sign * mantissa * 2f64.powi(power)).filter(|number| number.is_finite())
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn invalid_hashes_are_refused() {
        let hash = "0".repeat(64);
        assert!(parse_hash(hash.as_bytes()).is_some());
        assert_eq!(parse_hash(&hash.as_bytes()[1..]), None);
        assert_eq!(parse_hash(hash.replace('0', "g").as_bytes()), None);
    }

    proptest! {
        #[test]
        fn a_hash_is_read_back(hash in any::<[u8; 32]>()) {
            prop_assert_eq!(parse_hash(hex(&hash).as_bytes()), Some(hash));
        }
    }
}
