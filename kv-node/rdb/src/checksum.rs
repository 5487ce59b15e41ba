//! The checksum of RDB files and of `DUMP` payloads.

use crc::{CRC_64_REDIS, Crc, Table};

static CRC: Crc<u64, Table<16>> = Crc::<u64, Table<16>>::new(&CRC_64_REDIS);

pub(crate) fn crc64(bytes: &[u8]) -> u64 {
    crc64_after(0, bytes)
}

/// The same for bytes that follow others with this checksum.
pub fn crc64_after(sum: u64, bytes: &[u8]) -> u64 {
    // The initial value is given before its bits are reversed.
    let mut digest = CRC.digest_with_initial(sum.reverse_bits());
    digest.update(bytes);
    digest.finalize()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_checksum_is_that_of_redis() {
        assert_eq!(crc64(b"123456789"), 0xe9c6_d914_c4b8_d9ca);
        assert_eq!(crc64_after(crc64(b"1234"), b"56789"), crc64(b"123456789"));
    }
}
