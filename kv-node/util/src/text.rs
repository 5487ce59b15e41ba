//! Shows the bytes of users as text.

/// A key for a terminal. Text stays as it is. Control characters, backslashes and bytes that are no
/// UTF-8 are escaped, so that no key can move the cursor or pass for another one.
pub fn show_key(key: &[u8]) -> String {
    let mut text = String::new();
    for chunk in key.utf8_chunks() {
        // Quotes need no escape outside of a literal.
        text += &chunk.valid().escape_debug().to_string().replace("\\\"", "\"").replace("\\'", "'");
        text += &chunk.invalid().escape_ascii().to_string();
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_stays_text_and_all_else_is_escaped() {
        for (key, shown) in [
            ("größe:日本語:\"it's\"".as_bytes(), "größe:日本語:\"it's\""),
            (b"a\x1b[2J\n\xff", r"a\u{1b}[2J\n\xff"),
            (br#"a\xff\""#, r#"a\\xff\\""#),
            ("\u{202e}".as_bytes(), r"\u{202e}"),
        ] {
            assert_eq!(show_key(key), shown);
        }
    }
}
