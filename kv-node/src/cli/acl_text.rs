//! Finds the characters in a file of ACL users that look like a space or like nothing, but are part
//! of a word. They come with text that was copied from a web page or a word processor.

/// Line breaks of Unicode, which some editors show as such.
const LINE_BREAKS: [char; 3] = ['\u{85}', '\u{2028}', '\u{2029}'];

/// An error that names the first such character of a line. It repeats no word, which may be a
/// password.
pub(super) fn require_plain_spaces(line: &[u8], number: usize) -> Result<(), String> {
    let Some((found, column)) = characters(line).zip(1..).find(|(one, _)| is_unusual(*one)) else { return Ok(()) };
    let what = match found {
        '\u{a0}' | '\u{2007}' | '\u{202f}' => "a no-break space",
        '\u{feff}' => "a byte order mark",
        _ if LINE_BREAKS.contains(&found) => "a Unicode line break",
        _ if found.is_whitespace() => "an unusual space",
        _ => "an invisible character",
    };
    Err(format!(
        "line {number} has {what} (U+{:04X}) in column {column}. Replace it with a plain space, or remove it. A \
         password that contains it can be given by its SHA-256, as #HASH",
        u32::from(found)
    ))
}

/// Whether a reader would see a line that begins with `user`.
pub(super) fn may_have_user(line: &[u8]) -> bool {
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
