//! Commands that are printed for the user, who pastes them into a shell.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

/// This program as the user has started it: a path, or a name that the shell finds.
pub(super) fn program() -> String {
    std::env::args_os().next().map_or_else(|| "kv-node".to_owned(), |word| quote(&word))
}

/// An option with a file, as a single word, because the name may begin with a dash. It need not be
/// UTF-8.
pub(super) fn option(name: &str, file: &Path) -> OsString {
    let mut word = OsString::from(format!("--{name}="));
    word.push(file);
    word
}

/// A command line without these flags, each of which takes a value.
pub(super) fn without_options(words: impl IntoIterator<Item = OsString>, flags: &[&str]) -> Vec<OsString> {
    let mut kept = Vec::new();
    let mut words = words.into_iter();
    while let Some(word) = words.next() {
        let text = word.to_string_lossy();
        match text.split_once('=') {
            Some((flag, _)) if flags.contains(&flag) => {}
            None if flags.contains(&&*text) => drop(words.next()),
            _ => kept.push(word),
        }
    }
    kept
}

/// Quotes words and joins them.
pub(super) fn join<W: AsRef<OsStr>>(words: impl IntoIterator<Item = W>) -> String {
    words.into_iter().map(|word| quote(word.as_ref())).collect::<Vec<_>>().join(" ")
}

/// Quotes a word for a shell.
pub(super) fn quote(word: &OsStr) -> String {
    let Some(word) = word.to_str().filter(|word| !word.contains(char::is_control)) else {
        // Understood by bash, zsh and ksh.
        return format!("$'{}'", word.as_bytes().escape_ascii());
    };
    let plain = |character: char| character.is_ascii_alphanumeric() || "-_./:=,".contains(character);
    if !word.is_empty() && word.chars().all(plain) {
        return word.to_owned();
    }
    format!("'{}'", word.replace('\'', r"'\''"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arguments_are_quoted_for_the_shell() {
        for (word, quoted) in [
            (&b"1=127.0.0.1:7101,2=[::1]:1"[..], "'1=127.0.0.1:7101,2=[::1]:1'"),
            (b"./kv-cluster/node1", "./kv-cluster/node1"),
            (b"it's", r"'it'\''s'"),
            (b"", "''"),
            (b"caf\xe9 it's\n", r"$'caf\xe9 it\'s\n'"),
        ] {
            assert_eq!(quote(OsStr::from_bytes(word)), quoted);
        }
        assert_eq!(join([option("dir", Path::new("a b")), "x".into()]), "'--dir=a b' x");
    }
}
