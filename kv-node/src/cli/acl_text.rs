//! Finds the characters in a file of ACL users that look like a space or like nothing, but are part
//! of a word. They come with text that was copied from a web page or a word processor.

use super::redis_files::{Line, Place};

/// Line breaks of Unicode, which some editors show as such.
const LINE_BREAKS: [char; 3] = ['\u{85}', '\u{2028}', '\u{2029}'];

/// Refuses characters that could hide a user, or join two of its words. Only the operator can tell
/// whether such a space is meant as a part of a password or pattern.
pub(super) fn check_characters(lines: &[Line]) -> Result<(), String> {
    let mut users = lines.iter().filter(|line| may_have_user(&line.text));
    users.try_for_each(|line| require_plain_spaces(&line.text, &line.place))
}

/// In an ACL file, only a space ends a password. What follows a tab is no rule to Redis.
pub(super) fn require_space_after_passwords(line: &[u8], place: &Place) -> Result<(), String> {
    let mut rules = line.trim_ascii().split(|byte| *byte == b' ').skip(2);
    if rules.any(|rule| rule.starts_with(b">") && rule.iter().any(u8::is_ascii_whitespace)) {
        return Err(format!(
            "{place} has a tab after a password, which Redis takes for a part of it. Replace the tab with a space, or \
             give the password by its SHA-256, as #HASH"
        ));
    }
    Ok(())
}

/// An error that names the first such character of a line. It repeats no word, which may be a
/// password.
pub(super) fn require_plain_spaces(line: &[u8], place: &Place) -> Result<(), String> {
    let Some((found, column)) = characters(line).zip(1..).find(|(one, _)| is_unusual(*one)) else { return Ok(()) };
    let what = match found {
        '\u{a0}' | '\u{2007}' | '\u{202f}' => "a no-break space",
        '\u{feff}' => "a byte order mark",
        _ if LINE_BREAKS.contains(&found) => "a Unicode line break",
        _ if found.is_whitespace() => "an unusual space",
        _ => "an invisible character",
    };
    Err(format!(
        "{place} has {what} (U+{:04X}) in column {column}. Replace it with a plain space, or remove it. A \
         password that contains it can be given by its SHA-256, as #HASH",
        u32::from(found)
    ))
}

/// Whether a reader would see a line that begins with `user`.
fn may_have_user(line: &[u8]) -> bool {
    let text: String = characters(line).collect();
    text.split(LINE_BREAKS).any(|shown| {
        let letters = shown.chars().filter(|one| !one.is_whitespace() && !is_unusual(*one));
        letters.take(4).collect::<String>().eq_ignore_ascii_case("user")
    })
}

fn is_unusual(character: char) -> bool {
    let is_invisible = matches!(
        character,
        '\u{ad}' | '\u{180e}' | '\u{200b}'..='\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2060}'..='\u{2069}' | '\u{feff}'
    );
    is_invisible || character.is_whitespace() && !character.is_ascii_whitespace()
}

/// Bytes that are not UTF-8 are taken for Windows-1252, whose no-break space is that of Latin-1.
fn characters(line: &[u8]) -> impl Iterator<Item = char> {
    let legacy = |byte: &u8| if *byte >= 0xa0 { char::from(*byte) } else { char::REPLACEMENT_CHARACTER };
    line.utf8_chunks().flat_map(move |chunk| chunk.valid().chars().chain(chunk.invalid().iter().map(legacy)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::redis_files::split_lines;

    fn check(text: &[u8]) -> Result<(), String> {
        check_characters(&split_lines(text))
    }

    #[test]
    fn an_unusual_space_is_named_wherever_it_could_change_a_user() {
        for space in ['\u{a0}', '\u{202f}', '\u{3000}', '\u{200b}', '\u{feff}', '\u{2028}', '\u{b}'] {
            for line in ["user_b on", "_user b on", "user b_on", "user b on >secret_+get", "user b on_"] {
                let text = format!("user a on\n{}\n", line.replace('_', &space.to_string()));
                let error = check(text.as_bytes()).unwrap_err();
                let is_named = error.starts_with("line 2 ") && error.contains(&format!("U+{:04X}", u32::from(space)));
                assert!(is_named && !error.contains("secret"), "{error}");
            }
        }
        for hiding in [&b"user\xa0b on"[..], "# first\u{2028}user b on".as_bytes(), "us\u{ad}er b on".as_bytes()] {
            assert!(check(hiding).is_err(), "{}", hiding.escape_ascii());
        }
        let harmless = "#\u{a0}user b\n\u{a0}\ndir /a\u{a0}b\nuser\tzo\u{eb} on >voil\u{e0}\n";
        assert_eq!(check(harmless.as_bytes()), Ok(()));
    }
}
