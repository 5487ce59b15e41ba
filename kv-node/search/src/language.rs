//! The languages of texts, and the stems of their words.

use rust_stemmers::{Algorithm, Stemmer};

use crate::error::{Result, unsupported};
use crate::words::is;

/// A shorter word of a document is not stemmed.
pub(crate) const STEMMED_BYTES_MIN: usize = 4;
/// A longer word is hardly a natural one, and stemming it could take long.
const STEMMED_BYTES_MAX: usize = 64;

/// Greek is left out, because its stemmer panics on ordinary words such as "αντιθετε".
const NAMES: [(&str, Algorithm); 17] = [
    ("arabic", Algorithm::Arabic),
    ("danish", Algorithm::Danish),
    ("dutch", Algorithm::Dutch),
    ("english", Algorithm::English),
    ("finnish", Algorithm::Finnish),
    ("french", Algorithm::French),
    ("german", Algorithm::German),
    ("hungarian", Algorithm::Hungarian),
    ("italian", Algorithm::Italian),
    ("norwegian", Algorithm::Norwegian),
    ("portuguese", Algorithm::Portuguese),
    ("romanian", Algorithm::Romanian),
    ("russian", Algorithm::Russian),
    ("spanish", Algorithm::Spanish),
    ("swedish", Algorithm::Swedish),
    ("tamil", Algorithm::Tamil),
    ("turkish", Algorithm::Turkish),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Language(Algorithm);

impl Language {
    pub(crate) const ENGLISH: Language = Language(Algorithm::English);

    pub(crate) fn named(name: &[u8]) -> Result<Language> {
        let found = NAMES.iter().find(|(known, _)| is(name, known));
        found.map(|(_, algorithm)| Language(*algorithm)).ok_or_else(|| unsupported("language", name))
    }

    pub(crate) fn name(self) -> &'static str {
        crate::definition::name_in(&NAMES, self.0)
    }

    /// The stem of a word in lower case.
    pub(crate) fn stem(self, word: &[u8]) -> Vec<u8> {
        match str::from_utf8(word) {
            Ok(word) if word.len() <= STEMMED_BYTES_MAX => Stemmer::create(self.0).stem(word).as_bytes().into(),
            _ => word.into(),
        }
    }

    /// The stem of a word of a document, if the word is another form of that.
    pub(crate) fn stem_of_form(self, word: &[u8]) -> Option<Vec<u8>> {
        let stem = (word.len() >= STEMMED_BYTES_MIN).then(|| self.stem(word));
        stem.filter(|stem| stem != word && self.may_be_form_of(word, stem))
    }

    /// Whether a word of a document is another form of this stem.
    pub(crate) fn is_form_of(self, word: &[u8], wanted: &[u8]) -> bool {
        self.may_be_form_of(word, wanted) && self.stem_of_form(word).is_some_and(|stem| stem == wanted)
    }

    /// The first letter rules out most words quickly. But a stem can lose an accent or a prefix
    /// there, as that of the German "ärzte" does.
    fn may_be_form_of(self, word: &[u8], stem: &[u8]) -> bool {
        word.first() == stem.first() || self != Language::ENGLISH && word.first().is_some_and(|byte| !byte.is_ascii())
    }
}
