//! The hash slots of Redis Cluster. The leader has all of them, so here they only tell clients
//! where a key is.

/// How many slots there are.
pub(crate) const SLOTS_COUNT: u16 = 16_384;

/// The slot of a key. If the key has a part in braces that is not empty, only the first such part
/// counts, so that clients can keep keys together.
pub(crate) fn slot_of(key: &[u8]) -> u16 {
    crc16(braced(key).unwrap_or(key)) % SLOTS_COUNT
}

pub(crate) fn braced(key: &[u8]) -> Option<&[u8]> {
    let start = key.iter().position(|byte| *byte == b'{')? + 1;
    let length = key[start..].iter().position(|byte| *byte == b'}')?;
    (length > 0).then(|| &key[start..start + length])
}

/// CRC-16/XMODEM.
fn crc16(bytes: &[u8]) -> u16 {
    bytes.iter().fold(0, |crc, byte| {
        let mixed = crc ^ u16::from(*byte) << 8;
        (0..8).fold(mixed, |crc, _| if crc & 0x8000 == 0 { crc << 1 } else { crc << 1 ^ 0x1021 })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slots_are_those_of_redis_cluster() {
        // The check value of the checksum, which the specification of Redis Cluster names, too.
        assert_eq!(crc16(b"123456789"), 0x31C3);
        assert_eq!(slot_of(b""), 0);
        assert_eq!(slot_of(b"foo"), 12_182);
        assert_eq!(slot_of(b"somekey"), 11_058);
    }

    #[test]
    fn only_the_first_braces_count() {
        let same = [("{user1000}.following", "user1000"), ("a{b}c{d}", "b"), ("foo{{bar}}zap", "{bar")];
        for (key, part) in same {
            assert_eq!(slot_of(key.as_bytes()), slot_of(part.as_bytes()), "{key}");
        }
        for whole in ["foo{}{bar}", "a{b", "a}b{"] {
            assert_eq!(slot_of(whole.as_bytes()), crc16(whole.as_bytes()) % SLOTS_COUNT, "{whole}");
        }
    }
}
