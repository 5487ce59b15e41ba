//! A file with the variables of S3, such as `AWS_REGION=eu-central-1`. Unlike the environment of a
//! service, it also serves the commands that an operator runs beside it.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

/// How the names of the variables begin.
pub(crate) const PREFIX: &str = "AWS_";

/// Reads the variables of S3, and leaves out all others. An error never quotes the file.
pub fn read(path: &Path) -> io::Result<BTreeMap<String, String>> {
    let text = kv_wal::text::decode_utf8(&std::fs::read(path)?).map_err(io::Error::other)?;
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
            variables.insert(name, unquote(value.trim()).to_owned());
        }
    }

    if variables.is_empty() {
        return Err("it sets no variable of S3, such as AWS_REGION or AWS_ACCESS_KEY_ID".to_owned());
    }
    Ok(variables)
}

fn unquote(value: &str) -> &str {
    let within = |quote: char| value.strip_prefix(quote)?.strip_suffix(quote);
    within('"').or_else(|| within('\'')).unwrap_or(value)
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
    fn an_error_names_the_line_without_quoting_it() {
        assert_eq!(parse("AWS_REGION=eu\nsecret"), Err("line 2 is not of the form NAME=VALUE".to_owned()));
        assert!(parse("KV_LOG=debug").is_err_and(|error| error.contains("no variable of S3")));
    }
}
