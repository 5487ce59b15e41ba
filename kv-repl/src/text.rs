//! Decodes text files as editors and shells save them: passwords, certificates, settings.
//!
//! | file | result |
//! |---|---|
//! | UTF-8, with or without a byte order mark (BOM) | UTF-8 without it |
//! | UTF-16 LE or BE with a BOM, or without one if all characters are in Latin-1 | UTF-8 |
//! | CRLF or CR line endings | LF |
//! | a BOM at the start of a later line, where files were concatenated | removed |
//! | NUL bytes otherwise, as in binary files, UTF-32 and mixed encodings | an error |
//! | any other bytes, such as Windows-1252 | unchanged from [`decode`], an error from [`decode_utf8`] |

use thiserror::Error;

const BOM: char = '\u{feff}';

/// Why a file is not text.
///
/// ```
/// use kv_repl::unstable::text::{TextError, decode};
///
/// assert_eq!(decode(b"one\ntwo\0\n"), Err(TextError::Nul { line: 2 }));
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum TextError {
    /// The file has a NUL character.
    #[error("line {line} has a NUL byte, so the file is binary or in an unsupported encoding; save it as UTF-8")]
    Nul {
        /// The first line with one, counted from 1.
        line: usize,
    },
    /// The file has the BOM of UTF-16, but is truncated or has an unpaired surrogate.
    #[error("the file starts as UTF-16, but is not valid UTF-16; save it as UTF-8")]
    InvalidUtf16,
    /// The file is in a legacy encoding.
    #[error("line {line} is not UTF-8; save the file as UTF-8")]
    NotUtf8 {
        /// The first such line, counted from 1.
        line: usize,
    },
}

/// The text of a file. Bytes in an unknown encoding are returned unchanged, except for a BOM.
///
/// ```
/// assert_eq!(kv_repl::unstable::text::decode(b"\xff\xfeo\0k\0\r\0\n\0")?, b"ok\n");
/// # Ok::<(), kv_repl::unstable::text::TextError>(())
/// ```
///
/// # Errors
///
/// The file has NUL bytes and is not valid UTF-16.
pub fn decode(file: &[u8]) -> Result<Vec<u8>, TextError> {
    let utf16 = match file {
        [0xff, 0xfe, ..] => Some(from_utf16(file, u16::from_le_bytes)?),
        [0xfe, 0xff, ..] => Some(from_utf16(file, u16::from_be_bytes)?),
        _ => [u16::from_le_bytes, u16::from_be_bytes].into_iter().find_map(|unit| from_latin1_in_utf16(file, unit)),
    };
    let text = match utf16.as_deref().or_else(|| str::from_utf8(file).ok()) {
        Some(text) => normalize(text).into_bytes(),
        None => file.strip_prefix(b"\xef\xbb\xbf").unwrap_or(file).to_vec(),
    };
    match text.iter().position(|byte| *byte == 0) {
        Some(position) => Err(TextError::Nul { line: line_of(&text, position) }),
        None => Ok(text),
    }
}

/// Like [`decode`], for formats that require Unicode.
///
/// ```
/// assert_eq!(kv_repl::unstable::text::decode_utf8(b"\xef\xbb\xbfid = 1\r\n")?, "id = 1\n");
/// # Ok::<(), kv_repl::unstable::text::TextError>(())
/// ```
///
/// # Errors
///
/// The file is neither UTF-8 nor UTF-16, or has NUL characters.
pub fn decode_utf8(file: &[u8]) -> Result<String, TextError> {
    String::from_utf8(decode(file)?)
        .map_err(|error| TextError::NotUtf8 { line: line_of(error.as_bytes(), error.utf8_error().valid_up_to()) })
}

fn from_utf16(file: &[u8], unit: fn([u8; 2]) -> u16) -> Result<String, TextError> {
    let (pairs, []) = file.as_chunks() else { return Err(TextError::InvalidUtf16) };
    char::decode_utf16(pairs.iter().copied().map(unit)).collect::<Result<_, _>>().map_err(|_| TextError::InvalidUtf16)
}

/// Almost any bytes are valid UTF-16. So without a BOM, every second byte must be NUL.
fn from_latin1_in_utf16(file: &[u8], unit: fn([u8; 2]) -> u16) -> Option<String> {
    let (pairs, []) = file.as_chunks() else { return None };
    pairs.iter().map(|pair| u8::try_from(unit(*pair)).ok().map(char::from)).collect()
}

fn normalize(text: &str) -> String {
    let text = text.replace("\r\n", "\n").replace('\r', "\n");
    text.split_inclusive('\n').map(|line| line.trim_start_matches(BOM)).collect()
}

fn line_of(text: &[u8], position: usize) -> usize {
    1 + text[..position].iter().filter(|byte| **byte == b'\n').count()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn utf16(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(bytes).collect()
    }

    #[test]
    fn every_encoding_and_line_ending_gives_the_same_text() {
        for (clean, boms) in [("s\u{e9}cret\nold\n", &["", "\u{feff}"][..]), ("\u{43f}\u{1f511}\n", &["\u{feff}"])] {
            for (bom, ending) in boms.iter().flat_map(|bom| ["\n", "\r\n", "\r"].map(|ending| (bom, ending))) {
                let text = format!("{bom}{}", clean.replace('\n', ending));
                for file in [utf16(&text, u16::to_le_bytes), utf16(&text, u16::to_be_bytes), text.into_bytes()] {
                    assert_eq!(decode_utf8(&file).as_deref(), Ok(clean), "{}", file.escape_ascii());
                    assert_eq!(decode_utf8(&file.repeat(2)), Ok(clean.repeat(2)), "{}", file.escape_ascii());
                }
            }
        }
        assert_eq!(decode(b""), Ok(Vec::new()));
    }

    #[test]
    fn what_is_not_text_is_refused() {
        for (file, error) in [
            (&b"\0"[..], TextError::Nul { line: 1 }),
            (b"\0\0", TextError::Nul { line: 1 }),
            (b"sec\0\0\0", TextError::Nul { line: 1 }),
            // UTF-16 appended to UTF-8, UTF-32, and Cyrillic in UTF-16 without a BOM.
            (b"old\nn\0e\0w\0\n\0", TextError::Nul { line: 2 }),
            (b"\xff\xfe\0\0a\0\0\0", TextError::Nul { line: 1 }),
            (b"\x3f\x04\x30\x04 \0", TextError::Nul { line: 1 }),
            (b"\xff\xfea\0b", TextError::InvalidUtf16),
            (b"\xff\xfe\0\xd8a\0", TextError::InvalidUtf16),
        ] {
            assert_eq!(decode(file), Err(error), "{}", file.escape_ascii());
        }
    }

    #[test]
    fn an_unknown_encoding_is_left_to_the_caller() {
        assert_eq!(decode(b"a\ncaf\xe9\r\n").as_deref(), Ok(&b"a\ncaf\xe9\r\n"[..]));
        assert_eq!(decode_utf8(b"a\ncaf\xe9\r\n"), Err(TextError::NotUtf8 { line: 2 }));
    }
}
