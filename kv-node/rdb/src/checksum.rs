//! The checksum of RDB files and of `DUMP` payloads.

use crc_fast::{CrcAlgorithm, Digest};

pub(crate) fn crc64(bytes: &[u8]) -> u64 {
    crc64_after(0, bytes)
}

/// The same for bytes that follow others with this checksum.
pub fn crc64_after(sum: u64, bytes: &[u8]) -> u64 {
    let mut digest = Digest::new_with_init_state(CrcAlgorithm::Crc64Redis, sum);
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

        // Long inputs take other instructions.
        let long: Vec<u8> = (0..5000u32).map(|at| (at * at) as u8).collect();
        assert_eq!(crc64_after(7, &long), long.chunks(1).fold(7, crc64_after));
    }
}
