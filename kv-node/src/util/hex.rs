//! Hexadecimal text.

/// Lower-case hexadecimal.
pub(crate) fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Reads a hash of 32 bytes that [`hex`] wrote.
pub(crate) fn parse_hash(text: &[u8]) -> Option<[u8; 32]> {
    let (pairs, []) = text.as_chunks::<2>() else { return None };
    let bytes: Option<Vec<u8>> = pairs.iter().copied().map(parse_byte).collect();
    bytes?.try_into().ok()
}

/// Reads a byte from its two digits, of either letter case.
pub(crate) fn parse_byte(digits: [u8; 2]) -> Option<u8> {
    let [high, low] = digits.map(|digit| char::from(digit).to_digit(16));
    Some((high? << 4 | low?) as u8)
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
