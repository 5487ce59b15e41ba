//! Stores the end of a key in fewer bits if it has only the characters of a random id.

/// Shorter texts would save too little.
const PACKED_BYTES_MIN: usize = 8;

const HEX: &[u8; 16] = b"0123456789abcdef";
/// It also covers UUIDs, and the ids in base 32, 36 and 62.
const BASE64: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";

const HEX_CODES: [u8; 256] = codes_of(HEX);
const BASE64_CODES: [u8; 256] = codes_of(BASE64);
const NO_CODE: u8 = u8::MAX;

const fn codes_of(characters: &[u8]) -> [u8; 256] {
    let mut codes = [NO_CODE; 256];
    let mut code = 0;
    while code < characters.len() {
        codes[characters[code] as usize] = code as u8;
        code += 1;
    }
    codes
}

/// A text of `count` characters, each in so many `bits`: 4, 6 or 8. The first has the lowest bits.
#[derive(Clone, Copy, Debug)]
pub(super) struct Packed<'a> {
    pub(super) bits: u8,
    pub(super) count: usize,
    pub(super) bytes: &'a [u8],
}

/// The bits that each character of a text needs.
pub(super) fn bits_for(text: &[u8]) -> u8 {
    let fits = |codes: &[u8; 256]| {
        text.len() >= PACKED_BYTES_MIN && text.iter().all(|byte| codes[usize::from(*byte)] != NO_CODE)
    };
    if fits(&HEX_CODES) {
        4
    } else if fits(&BASE64_CODES) {
        6
    } else {
        8
    }
}

pub(super) fn packed_bytes(count: usize, bits: u8) -> usize {
    (count * usize::from(bits)).div_ceil(8)
}

/// Appends a text with the bits that [`bits_for`] has chosen.
pub(super) fn pack(text: &[u8], bits: u8, out: &mut Vec<u8>) {
    let codes = match bits {
        4 => &HEX_CODES,
        6 => &BASE64_CODES,
        _ => return out.extend_from_slice(text),
    };
    // Eight characters fill whole bytes.
    for group in text.chunks(8) {
        let word = group.iter().rfold(0, |word, byte| word << bits | u64::from(codes[usize::from(*byte)]));
        out.extend_from_slice(&word.to_le_bytes()[..packed_bytes(group.len(), bits)]);
    }
}

impl Packed<'_> {
    /// The character at a position. A comparison usually needs only the first few.
    pub(super) fn get(&self, at: usize) -> u8 {
        let first_bit = at * usize::from(self.bits);
        let next = self.bytes.get(first_bit / 8 + 1).copied().unwrap_or(0);
        let code = usize::from(u16::from_le_bytes([self.bytes[first_bit / 8], next]) >> (first_bit % 8));
        match self.bits {
            4 => HEX[code % HEX.len()],
            6 => BASE64[code % BASE64.len()],
            _ => code as u8,
        }
    }

    pub(super) fn unpack(&self, out: &mut Vec<u8>) {
        let characters: &[u8] = match self.bits {
            4 => HEX,
            6 => BASE64,
            _ => return out.extend_from_slice(self.bytes),
        };
        let end = out.len() + self.count;
        for group in self.bytes.chunks(self.bits.into()) {
            let word = group.iter().rfold(0, |word, byte| word << 8 | u64::from(*byte));
            let character =
                |at: usize| characters[(word >> (at * usize::from(self.bits))) as usize & (characters.len() - 1)];
            out.extend_from_slice(&std::array::from_fn::<u8, 8, _>(character));
        }
        out.truncate(end);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_text_comes_back_and_ids_are_shorter() {
        let any_bytes: Vec<u8> = (0..=u8::MAX).rev().collect();
        for (characters, id_bits) in [(&HEX.repeat(4), 4), (&BASE64.to_vec(), 6), (&any_bytes, 8)] {
            for text in (0..=characters.len()).map(|count| &characters[..count]) {
                let bits = bits_for(text);
                assert_eq!(bits, if text.len() < PACKED_BYTES_MIN { 8 } else { id_bits });
                let mut bytes = Vec::new();
                pack(text, bits, &mut bytes);
                assert_eq!(bytes.len(), packed_bytes(text.len(), bits));

                let packed = Packed { bits, count: text.len(), bytes: &bytes };
                let mut unpacked = b"start".to_vec();
                packed.unpack(&mut unpacked);
                assert_eq!(unpacked, [b"start", text].concat());
                assert!((0..text.len()).all(|at| packed.get(at) == text[at]));
            }
        }
    }
}
