//! The password of the user `default` that a node reads from a file.
//!
//! While it is being changed, a node accepts the new one and the old one.
//!
//! These passwords are valid beside those of the cluster's ACL, and are not copied into it. A node
//! must require a password before it knows any users, and a copy would stay valid after a secret
//! manager has replaced the file. So anyone who can write the file can log in as `default` on this
//! node, unless that user is `off`.

use std::fmt;
use std::sync::Arc;

use kv_repl::unstable::text::TextError;
use parking_lot::RwLock;
use subtle::{Choice, ConstantTimeEq};
use thiserror::Error;
use tracing::warn;

use crate::users::acl::hash_of;

/// The passwords in force. They can be replaced while the node runs. Only their hashes are kept, so
/// that nothing can print them.
#[derive(Clone)]
pub struct Passwords(Arc<RwLock<Vec<[u8; 32]>>>);

/// Why a file with passwords is refused.
#[derive(Debug, PartialEq, Eq, Error)]
pub enum PasswordError {
    #[error("it contains no password: put one on the first line")]
    Missing,
    #[error("it has more than two lines: only the new password and, during a rotation, the old one are allowed")]
    TooMany,
    #[error(transparent)]
    NotText(#[from] TextError),
}

impl Passwords {
    /// Reads the contents of a file with a password on each line, and logs its warnings.
    pub fn new(file: &[u8]) -> Result<Passwords, PasswordError> {
        let passwords = Passwords(Arc::default());
        passwords.replace(file).map(|()| passwords)
    }

    /// Uses these passwords from now on. If there is an error, the former ones stay in force.
    pub fn replace(&self, file: &[u8]) -> Result<(), PasswordError> {
        let file = PasswordFile::parse(file)?;
        for warning in &file.warnings {
            warn!("password file: {warning}");
        }
        *self.0.write() = file.hashes();
        Ok(())
    }

    /// Whether this is one of the passwords. The time it takes does not depend on how much of it is
    /// right.
    #[cfg(test)]
    pub(crate) fn accept(&self, password: &[u8]) -> bool {
        self.accept_hash(&hash_of(password))
    }

    /// The same for the SHA-256 of a password.
    pub(crate) fn accept_hash(&self, given: &[u8; 32]) -> bool {
        let compare = |found: Choice, valid: &[u8; 32]| found | valid.ct_eq(given);
        self.0.read().iter().fold(Choice::from(0), compare).into()
    }
}

impl fmt::Debug for Passwords {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Passwords")
    }
}

/// The contents of a password file, for the node and for the commands that connect to it.
pub struct PasswordFile {
    pub passwords: Vec<Vec<u8>>,
    pub(crate) warnings: Vec<Warning>,
}

/// Something in a valid file that its author may not have intended. Lines are counted from 1.
#[derive(Debug, PartialEq, Eq, Error)]
pub(crate) enum Warning {
    #[error("line {0} is a second password, and is also valid; remove the old one once all clients use the new one")]
    Second(usize),
    #[error("line {0} begins with '#', but comments are not supported: this line is a valid password")]
    Comment(usize),
    #[error("line {0} begins or ends with whitespace; the password is valid with and without it")]
    Padded(usize),
    #[error("line {0} has control characters or is not UTF-8; clients must send exactly these bytes")]
    NotText(usize),
}

impl PasswordFile {
    /// Each line that is not blank has a password.
    pub fn parse(file: &[u8]) -> Result<PasswordFile, PasswordError> {
        let text = kv_repl::unstable::text::decode(file)?;
        let lines = text.split(|byte| *byte == b'\n').map(|line| line.strip_suffix(b"\r").unwrap_or(line));
        let lines: Vec<(usize, &[u8])> = (1..).zip(lines).filter(|(_, line)| !is_blank(line)).collect();
        let mut warnings = match lines[..] {
            [] => return Err(PasswordError::Missing),
            [_] => Vec::new(),
            [_, (second, _)] => vec![Warning::Second(second)],
            _ => return Err(PasswordError::TooMany),
        };
        let mut passwords = Vec::new();
        for &(number, line) in &lines {
            passwords.push(line.to_vec());
            // `echo secret > file` in cmd.exe writes the space, but a password may also end with
            // one.
            let trimmed = str::from_utf8(line).map_or(line.trim_ascii(), |line| line.trim().as_bytes());
            if trimmed != line {
                passwords.push(trimmed.to_vec());
                warnings.push(Warning::Padded(number));
            }
            if trimmed.starts_with(b"#") {
                warnings.push(Warning::Comment(number));
            }
            if !str::from_utf8(trimmed).is_ok_and(|line| !line.contains(char::is_control)) {
                warnings.push(Warning::NotText(number));
            }
        }
        Ok(PasswordFile { passwords, warnings })
    }

    fn hashes(&self) -> Vec<[u8; 32]> {
        self.passwords.iter().map(|password| hash_of(password)).collect()
    }
}

/// Whether an editor shows nothing on this line. What is not UTF-8 is read as Latin-1.
fn is_blank(line: &[u8]) -> bool {
    let is_invisible = |character: char| {
        let has_no_width = matches!(character, '\u{ad}' | '\u{200b}'..='\u{200f}' | '\u{2060}' | '\u{feff}');
        character.is_whitespace() || character.is_control() || has_no_width
    };
    match str::from_utf8(line) {
        Ok(line) => line.chars().all(is_invisible),
        Err(_) => line.iter().copied().map(char::from).all(is_invisible),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_has_one_password_or_two() {
        let passwords = Passwords::new(b"new\r\nold word\n").unwrap();
        for (password, is_accepted) in
            [(&b"new"[..], true), (b"old word", true), (b"", false), (b"ne", false), (b"new\r", false), (b"New", false)]
        {
            assert_eq!(passwords.accept(password), is_accepted, "{}", password.escape_ascii());
        }
        assert_eq!(passwords.replace(b"\n\r\n"), Err(PasswordError::Missing));
        assert_eq!(passwords.replace(b"a\nb\nc"), Err(PasswordError::TooMany));
        assert!(passwords.accept(b"old word"), "the former ones stay in force");
        passwords.replace(b"new").unwrap();
        assert!(passwords.accept(b"new") && !passwords.accept(b"old word"));
        assert_eq!(format!("{passwords:?}"), "Passwords");
    }

    #[test]
    fn a_file_has_the_same_password_however_it_is_saved() {
        for file in [
            &b"secret"[..],
            b"secret\r",
            b"secret\r\r\n",
            b"\xef\xbb\xbfsecret\r\n",
            b"\xef\xbb\xbf\r\nsecret\r\n",
            b"\xff\xfes\0e\0c\0r\0e\0t\0\r\0\n\0",
            b"\xfe\xff\0s\0e\0c\0r\0e\0t\0\n",
            b" \nsecret\n\t\n\xc2\xa0\n\xe2\x80\x8b\n",
            b"secret\r\n\xa0\r\n\x1a",
        ] {
            let PasswordFile { passwords, warnings } = PasswordFile::parse(file).unwrap();
            assert_eq!((passwords, warnings), (vec![b"secret".to_vec()], vec![]), "{}", file.escape_ascii());
        }
        assert_eq!(PasswordFile::parse(b"\xef\xbb\xbf \n").err(), Some(PasswordError::Missing));
        assert_eq!(PasswordFile::parse(b"\0n\0o\0 \0B\0O\0M").err(), Some(TextError::Nul { line: 1 }.into()));
        assert_eq!(PasswordFile::parse(b"secret\n\0\n").err(), Some(TextError::Nul { line: 2 }.into()));
    }

    #[test]
    fn a_surprising_line_is_valid_and_gets_a_warning() {
        for (file, passwords, warnings) in [
            (&b"new\n\nold\n"[..], &[&b"new"[..], b"old"][..], &[Warning::Second(3)][..]),
            (b"new\n# old\n", &[b"new", b"# old"], &[Warning::Second(2), Warning::Comment(2)]),
            (b"secret \r\n", &[b"secret ", b"secret"], &[Warning::Padded(1)]),
            (b"caf\xe9\r\xff\r\n", &[b"caf\xe9\r\xff"], &[Warning::NotText(1)]),
        ] {
            let parsed = PasswordFile::parse(file).unwrap();
            assert_eq!(parsed.passwords, passwords);
            assert_eq!(parsed.warnings, warnings);
        }
    }
}
