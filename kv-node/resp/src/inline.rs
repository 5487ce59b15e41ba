//! Inline requests, which people type by hand: words on one line, in quotes if they contain blanks.
//!
//! The rules are those of Redis: `"..."` supports the escapes `\n \r \t \b \a \\ \" \xHH`, `'...'`
//! only `\'`, and a blank or the end of the line must follow a closing quote.

use bytes::Bytes;
use kv_node_util::hex::parse_byte;

/// Splits a line into words; `None` if the quotes do not match.
pub fn split_words(line: &[u8]) -> Option<Vec<Bytes>> {
    let mut words = Vec::new();
    let mut rest = line.trim_ascii_start();
    while !rest.is_empty() {
        let (word, after) = take_word(rest)?;
        words.push(Bytes::from(word));
        rest = after.trim_ascii_start();
    }
    Some(words)
}

fn take_word(mut rest: &[u8]) -> Option<(Vec<u8>, &[u8])> {
    let mut word = Vec::new();
    while let [first, after @ ..] = rest {
        rest = match first {
            byte if byte.is_ascii_whitespace() => break,
            b'"' => take_double_quoted(after, &mut word)?,
            b'\'' => take_single_quoted(after, &mut word)?,
            byte => {
                word.push(*byte);
                after
            }
        };
    }
    Some((word, rest))
}

fn take_double_quoted<'a>(mut rest: &'a [u8], word: &mut Vec<u8>) -> Option<&'a [u8]> {
    loop {
        rest = match rest {
            [b'\\', b'x', high, low, after @ ..] if let Some(byte) = parse_byte([*high, *low]) => {
                word.push(byte);
                after
            }
            [b'\\', escaped, after @ ..] => {
                word.push(unescape(*escaped));
                after
            }
            [b'"', after @ ..] => return ends_word(after),
            [byte, after @ ..] => {
                word.push(*byte);
                after
            }
            [] => return None,
        };
    }
}

fn take_single_quoted<'a>(mut rest: &'a [u8], word: &mut Vec<u8>) -> Option<&'a [u8]> {
    loop {
        rest = match rest {
            [b'\\', b'\'', after @ ..] => {
                word.push(b'\'');
                after
            }
            [b'\'', after @ ..] => return ends_word(after),
            [byte, after @ ..] => {
                word.push(*byte);
                after
            }
            [] => return None,
        };
    }
}

fn ends_word(after: &[u8]) -> Option<&[u8]> {
    after.first().is_none_or(u8::is_ascii_whitespace).then_some(after)
}

fn unescape(escaped: u8) -> u8 {
    match escaped {
        b'n' => b'\n',
        b'r' => b'\r',
        b't' => b'\t',
        b'b' => 8,
        b'a' => 7,
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn check(line: &str, expected: Option<&[&[u8]]>) {
        let words = split_words(line.as_bytes());
        let words: Option<Vec<&[u8]>> = words.as_ref().map(|words| words.iter().map(|word| &word[..]).collect());
        assert_eq!(words.as_deref(), expected, "{line:?}");
    }

    #[test]
    fn words_and_quotes() {
        check("", Some(&[]));
        check("  PING  ", Some(&[b"PING"]));
        check("set a\t\"b c\"", Some(&[b"set", b"a", b"b c"]));
        check(r#"set a "\x41\n\"\q\xzz""#, Some(&[b"set", b"a", b"A\n\"qxzz"]));
        check(r"set a 'b \n \' c'", Some(&[b"set", b"a", br"b \n ' c"]));
        check("set a ''", Some(&[b"set", b"a", b""]));
        check("set \"a", None);
        check("set 'a", None);
        check("set \"a\"b", None);
        check("set 'a'b", None);
        check("set \"a\\", None);
    }

    proptest! {
        #[test]
        fn arbitrary_lines_never_panic(line in proptest::collection::vec(any::<u8>(), 0..100)) {
            let _ = split_words(&line);
        }

        #[test]
        fn escaped_words_come_back(words in proptest::collection::vec(
            proptest::collection::vec(any::<u8>(), 0..20), 0..6)) {
            let line: Vec<String> = words.iter()
                .map(|word| format!("\"{}\"", word.iter().map(|b| format!("\\x{b:02x}")).collect::<String>())).collect();
            let split = split_words(line.join(" ").as_bytes()).unwrap();
            prop_assert_eq!(split, words);
        }
    }
}
