//! The file of cluster keys, and the key pair that is derived from each key.
//!
//! ```text
//! key:   32 random bytes, as a line of 64 hexadecimal digits
//! seed:  SHA-256("kv-repl cluster key 1" || key), the private key of Ed25519 (RFC 8032)
//! ```

use std::fmt::{self, Write};
use std::io;
use std::sync::Arc;

use crate::text::{self, TextError};
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer};
use rustls::sign::CertifiedKey;
use sha2::{Digest, Sha256};
use thiserror::Error;

use super::config::provider;

const KEY_BYTES: usize = 32;
const KEYS_COUNT_MAX: usize = 2;
const FINGERPRINT_BYTES: usize = 8;
/// Keeps the key pair apart from anything else that is ever derived from the key.
const LABEL: &[u8] = b"kv-repl cluster key 1";
/// What precedes the seed of an Ed25519 key in PKCS #8 (RFC 8410, section 7).
const PKCS8_PREFIX: &[u8] = b"\x30\x2e\x02\x01\x00\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20";

/// A `SubjectPublicKeyInfo` in DER. rustls passes a raw public key in the type of a certificate.
pub(super) type RawKey = CertificateDer<'static>;

/// The secret that all nodes of a cluster share: one key, or two during a rotation. A node presents
/// the first, and accepts both.
///
/// ```
/// use kv_repl::transport::tls::ClusterKeys;
///
/// let file = ClusterKeys::generate()?;
/// let keys = ClusterKeys::parse(file.as_bytes())?;
/// assert_eq!(keys.fingerprints().len(), 1);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone)]
pub struct ClusterKeys {
    pub(super) presented: Arc<CertifiedKey>,
    /// Begins with the public half of `presented`.
    pub(super) accepted: Vec<RawKey>,
}

/// Why a file of cluster keys was refused. No error shows a part of the file.
///
/// ```
/// use kv_repl::transport::tls::{ClusterKeyError, ClusterKeys};
///
/// assert_eq!(ClusterKeys::parse(b"a passphrase").unwrap_err(), ClusterKeyError::NotAKey { line: 1 });
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum ClusterKeyError {
    /// The file is not text.
    #[error("{0}")]
    Text(#[from] TextError),
    /// A line is neither a key, a comment nor empty.
    #[error("line {line} is not a key of 64 hexadecimal digits; generate one with `openssl rand -hex 32`")]
    NotAKey {
        /// The first such line, counted from 1.
        line: usize,
    },
    /// The file has no key.
    #[error("the file has no key; generate one with `openssl rand -hex 32`")]
    NoKey,
    /// The file has more than two keys.
    #[error("the file has more than two keys; finish one rotation before you begin the next")]
    TooManyKeys,
    /// The crypto provider that the program has installed lacks Ed25519.
    #[error("the installed crypto provider does not support Ed25519")]
    Unsupported,
}

impl ClusterKeys {
    /// Returns the text of a file with one new, random key. Keep it secret.
    ///
    /// # Errors
    ///
    /// The operating system provides no random numbers.
    pub fn generate() -> io::Result<String> {
        let mut key = [0; KEY_BYTES];
        getrandom::fill(&mut key).map_err(|error| io::Error::other(error.to_string()))?;
        Ok(to_hex(&key) + "\n")
    }

    /// Reads a file with one or two keys. Each is a line of 64 hexadecimal digits in either case.
    /// Empty lines are ignored, and `#` begins a comment.
    ///
    /// # Errors
    ///
    /// The file has anything else, such as a passphrase.
    pub fn parse(file: &[u8]) -> Result<ClusterKeys, ClusterKeyError> {
        let text = text::decode(file)?;
        let mut pairs = Vec::new();
        for (line, content) in (1..).zip(String::from_utf8_lossy(&text).lines()) {
            let digits = content.split_once('#').map_or(content, |(before, _)| before).trim();
            if digits.is_empty() {
                continue;
            }

            let key = from_hex(digits).ok_or(ClusterKeyError::NotAKey { line })?;
            if pairs.len() == KEYS_COUNT_MAX {
                return Err(ClusterKeyError::TooManyKeys);
            }
            pairs.push(derive(&key).ok_or(ClusterKeyError::Unsupported)?);
        }

        let accepted = pairs.iter().map(|pair| pair.cert[0].clone()).collect();
        let presented = pairs.into_iter().next().ok_or(ClusterKeyError::NoKey)?;
        Ok(ClusterKeys { presented: Arc::new(presented), accepted })
    }

    /// A short name for each key, in the order of the file. It is not secret.
    pub fn fingerprints(&self) -> Vec<String> {
        self.accepted.iter().map(|public| to_hex(&Sha256::digest(public)[..FINGERPRINT_BYTES])).collect()
    }
}

impl fmt::Debug for ClusterKeys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("ClusterKeys").field(&self.fingerprints()).finish()
    }
}

fn derive(key: &[u8; KEY_BYTES]) -> Option<CertifiedKey> {
    let seed = Sha256::new().chain_update(LABEL).chain_update(key).finalize();
    let der = PrivatePkcs8KeyDer::from([PKCS8_PREFIX, &seed[..]].concat());
    let private = provider().key_provider.load_private_key(der.into()).ok()?;
    let public = RawKey::from(private.public_key()?.to_vec());
    Some(CertifiedKey::new(vec![public], private))
}

fn from_hex(digits: &str) -> Option<[u8; KEY_BYTES]> {
    if digits.len() != 2 * KEY_BYTES {
        return None;
    }

    let mut key = [0; KEY_BYTES];
    for (place, digit) in digits.chars().enumerate() {
        key[place / 2] = (key[place / 2] << 4) | digit.to_digit(16)? as u8;
    }
    Some(key)
}

fn to_hex(bytes: &[u8]) -> String {
    let mut digits = String::new();
    for byte in bytes {
        write!(digits, "{byte:02x}").expect("a string takes any text");
    }
    digits
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEY: &str = "000102030405060708090a0b0c0d0e0f101112131415161718191a1b1c1d1e1f";
    /// Computed with OpenSSL. If it changed, nodes of two releases would refuse each other.
    const FINGERPRINT: &str = "6d41152877bfbddf";

    #[test]
    fn a_key_gives_the_same_pair_however_it_is_saved() {
        let utf16 = format!("\u{feff}{KEY}\r\n").encode_utf16().flat_map(u16::to_le_bytes).collect();
        let legacy = [b"# cl\xe9\r\n", KEY.as_bytes(), b"\r\n"].concat();
        let texts = [KEY.to_owned(), KEY.to_uppercase(), format!("\u{feff}# A key\r\n\r\n \t{KEY} # in use\r\n\r\n")];
        for file in texts.map(String::into_bytes).into_iter().chain([utf16, legacy]) {
            assert_eq!(ClusterKeys::parse(&file).unwrap().fingerprints(), [FINGERPRINT], "{}", file.escape_ascii());
        }
    }

    #[test]
    fn anything_but_one_or_two_keys_is_refused() {
        let not_a_key = |line| ClusterKeyError::NotAKey { line };
        for (file, expected) in [
            (format!("\n# {KEY}\n"), ClusterKeyError::NoKey),
            (format!("{KEY}\n").repeat(3), ClusterKeyError::TooManyKeys),
            (format!("{KEY}\n\na passphrase\n"), not_a_key(3)),
            (KEY[1..].to_owned(), not_a_key(1)),
            (KEY.repeat(2), not_a_key(1)),
            (KEY.replacen('0', "+", 1), not_a_key(1)),
            (KEY.replacen("00", "é", 1), not_a_key(1)),
            (format!("{KEY}\0"), TextError::Nul { line: 1 }.into()),
        ] {
            assert_eq!(ClusterKeys::parse(file.as_bytes()).unwrap_err(), expected, "{file}");
        }
    }
}
