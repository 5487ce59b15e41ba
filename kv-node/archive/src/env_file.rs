//! A file with the variables of S3, such as `AWS_REGION=eu-central-1`. Unlike the environment of a
//! service, it also serves the commands that an operator runs beside it.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

/// How the names of the variables begin.
pub(crate) const PREFIX: &str = "AWS_";

/// Reads the variables of S3, and leaves out all others. An error never quotes the file.
pub fn read(path: &Path) -> io::Result<BTreeMap<String, String>> {
    let text = kv_repl::unstable::text::decode_utf8(&std::fs::read(path)?).map_err(io::Error::other)?;
    parse(&text).map_err(io::Error::other)
}

/// Takes the lines as systemd, Docker and shells write them, but expands nothing.
fn parse(text: &str) -> Result<BTreeMap<String, String>, String> {
    let mut variables = BTreeMap::new();
    for (number, line) in (1..).zip(text.lines().map(str::trim)) {
        if line.is_empty() || line.starts_with('#') {
            continue;
        }

        let assignment = line.strip_prefix("export ").unwrap_or(line).split_once('=');
        let (name, value) = assignment.ok_or_else(|| format!("line {number} is not of the form NAME=VALUE"))?;
        let name = name.trim().to_ascii_uppercase();
        if name.starts_with(PREFIX) {
            variables.insert(name, value_in(value).to_owned());
        }
    }

    if variables.is_empty() {
        return Err("it sets no variable of S3, such as AWS_REGION or AWS_ACCESS_KEY_ID".to_owned());
    }
    Ok(variables)
}

/// The value in the rest of a line, without its quotes and without a comment behind it. As in a
/// shell, `#` begins a comment only after a space and outside of quotes.
fn value_in(rest: &str) -> &str {
    let trimmed = rest.trim();
    for quote in ['"', '\''] {
        let Some(inner) = trimmed.strip_prefix(quote) else { continue };
        let is_end =
            |after: &str| after.is_empty() || comment_start(after).is_some_and(|at| after[..at].trim().is_empty());
        if let Some((end, _)) = inner.match_indices(quote).find(|(at, _)| is_end(&inner[at + 1..])) {
            return &inner[..end];
        }
    }
    rest[..comment_start(rest).unwrap_or(rest.len())].trim()
}

fn comment_start(text: &str) -> Option<usize> {
    text.match_indices('#').map(|(at, _)| at).find(|at| text[..*at].ends_with(char::is_whitespace))
}

/// A line from which [`read`] gets this value again.
pub fn line(name: &str, value: &str) -> String {
    let forms = [value.to_owned(), format!("'{value}'"), format!("\"{value}\"")];
    let form = forms.iter().find(|form| value_in(form) == value).unwrap_or(&forms[0]);
    format!("{name}={form}\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variables_are_taken_as_people_write_them() {
        let text = "# S3\r\nexport AWS_REGION = \"eu\"\r\n\r\nKV_LOG=debug\r\naws_secret_access_key='a=b#c'";
        let expected = [("AWS_REGION", "eu"), ("AWS_SECRET_ACCESS_KEY", "a=b#c")];
        assert_eq!(parse(text), Ok(expected.map(|(name, value)| (name.to_owned(), value.to_owned())).into()));
    }

    #[test]
    fn a_comment_is_no_part_of_a_value() {
        for (rest, expected) in [
            ("eu-central-1 # Frankfurt", "eu-central-1"),
            ("eu\t#it's near", "eu"),
            (" # not set", ""),
            ("a#b", "a#b"),
            ("#a", "#a"),
            ("'a # b' # 'rotated'", "a # b"),
            ("\"it's # so\"", "it's # so"),
            ("'a'b'", "a'b"),
        ] {
            assert_eq!(parse(&format!("AWS_A={rest}")).unwrap()["AWS_A"], expected, "{rest}");
            assert_eq!(parse(&line("AWS_A", expected)).unwrap()["AWS_A"], expected, "{rest}");
        }
    }

    #[test]
    fn an_error_names_the_line_without_quoting_it() {
        assert_eq!(parse("AWS_REGION=eu\nsecret"), Err("line 2 is not of the form NAME=VALUE".to_owned()));
        assert!(parse("KV_LOG=debug").is_err_and(|error| error.contains("no variable of S3")));
    }
}
