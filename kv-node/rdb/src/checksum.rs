//! The checksum of RDB files and of `DUMP` payloads.

use crc_fast::{CrcAlgorithm, Digest};

const GATHERED_BYTES_MAX: usize = 2048;

pub(crate) fn crc64(bytes: &[u8]) -> u64 {
    crc64_after(0, bytes)
}

/// The same for bytes that follow others with this checksum.
pub fn crc64_after(sum: u64, bytes: &[u8]) -> u64 {
    let mut digest = Digest::new_with_init_state(CrcAlgorithm::Crc64Redis, sum);
    digest.update(bytes);
    digest.finalize()
}

/// The checksum of many small pieces. It gathers them, because a call costs as much as some hundred
/// bytes do.
pub(crate) struct Checksum {
    sum: u64,
    gathered: [u8; GATHERED_BYTES_MAX],
    gathered_bytes: usize,
}

impl Checksum {
    pub(crate) fn new() -> Checksum {
        Checksum { sum: 0, gathered: [0; GATHERED_BYTES_MAX], gathered_bytes: 0 }
    }

    pub(crate) fn add(&mut self, bytes: &[u8]) {
        if let Some(room) = self.gathered[self.gathered_bytes..].get_mut(..bytes.len()) {
            room.copy_from_slice(bytes);
            self.gathered_bytes += bytes.len();
        } else {
            self.sum = crc64_after(self.value(), bytes);
            self.gathered_bytes = 0;
        }
    }

    pub(crate) fn value(&self) -> u64 {
        crc64_after(self.sum, &self.gathered[..self.gathered_bytes])
    }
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

    #[test]
    fn the_size_of_the_pieces_does_not_matter() {
        let long: Vec<u8> = (0..9000u32).map(|at| (at * at) as u8).collect();
        for piece_bytes in [1, 100, GATHERED_BYTES_MAX - 1, GATHERED_BYTES_MAX, GATHERED_BYTES_MAX + 1] {
            let mut checksum = Checksum::new();
            long.chunks(piece_bytes).for_each(|piece| checksum.add(piece));
            assert_eq!(checksum.value(), crc64(&long), "pieces of {piece_bytes} bytes");
        }
    }
}
