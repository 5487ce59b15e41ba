//! Decodes text files as editors and shells save them: passwords, certificates, settings.
//!
//! | file | result |
//! |---|---|
//! | UTF-8, with or without a byte order mark (BOM) | UTF-8 without it |
//! | UTF-16 LE or BE with a BOM | UTF-8 |
//! | CRLF or CR line endings | LF |
//! | a BOM at the start of a later line, where files were concatenated | removed |
//! | NUL bytes otherwise, as in binary files, UTF-16 without a BOM, and UTF-32 | an error |
//! | any other bytes, such as Windows-1252 | unchanged from [`decode`], an error from [`decode_utf8`] |

use encoding_rs::UTF_8;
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
    #[error("line {line} has a NUL byte, so the file is binary, or UTF-16 without a byte order mark; save it as UTF-8")]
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
    // A BOM overrides the encoding.
    let text = match UTF_8.decode(file) {
        (text, _, false) => normalize(&text).into_bytes(),
        (_, encoding, true) if encoding == UTF_8 => file.strip_prefix(b"\xef\xbb\xbf").unwrap_or(file).to_vec(),
        _ => return Err(TextError::InvalidUtf16),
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
        let clean = "s\u{e9}cret\n\u{43f}\u{1f511}\n";
        for ending in ["\n", "\r\n", "\r"] {
            let text = clean.replace('\n', ending);
            let marked = format!("{BOM}{text}");
            for file in [utf16(&marked, u16::to_le_bytes), utf16(&marked, u16::to_be_bytes), marked.into(), text.into()]
            {
                assert_eq!(decode_utf8(&file).as_deref(), Ok(clean), "{}", file.escape_ascii());
                assert_eq!(decode_utf8(&file.repeat(2)), Ok(clean.repeat(2)), "{}", file.escape_ascii());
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
            // UTF-16 appended to UTF-8, UTF-32, and UTF-16 without a BOM.
            (b"old\nn\0e\0w\0\n\0", TextError::Nul { line: 2 }),
            (b"\xff\xfe\0\0a\0\0\0", TextError::Nul { line: 1 }),
            (b"o\0k\0", TextError::Nul { line: 1 }),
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
