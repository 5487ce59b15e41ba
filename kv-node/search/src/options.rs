//! The options that `FT.SEARCH` and `FT.AGGREGATE` share.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;

use crate::error::{Result, mistake, shown, unsupported};
use crate::language::Language;
use crate::words::{Words, is};

/// How near to each other the words of an intersection must be.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Proximity {
    /// The most other words between them.
    pub(crate) slop: Option<usize>,
    pub(crate) is_in_order: bool,
}

#[derive(Default)]
pub(crate) struct Options {
    /// Otherwise it is dialect 1, the default.
    pub(crate) is_dialect_2: bool,
    parameters: BTreeMap<Bytes, Bytes>,
    pub(crate) is_verbatim: bool,
    /// In which the words of the query are stemmed; `None` for that of the index.
    pub(crate) language: Option<Language>,
    pub(crate) keeps_stop_words: bool,
    pub(crate) proximity: Proximity,
    /// The only fields in which words are found.
    pub(crate) fields: Option<Vec<Bytes>>,
    /// The only keys that can match.
    pub(crate) keys: Option<BTreeSet<Bytes>>,
    /// Clients name one by default, so it is refused only if a result depends on it.
    pub(crate) other_scorer: Option<Bytes>,
    pub(crate) timeout: Option<Duration>,
}

impl Options {
    /// Reads the option of this keyword.
    pub(crate) fn read(&mut self, keyword: &[u8], words: &mut Words<'_>) -> Result {
        match keyword {
            b"DIALECT" => match words.count()? {
                dialect @ (1 | 2) => self.is_dialect_2 = dialect == 2,
                other => return Err(unsupported("dialect", other.to_string().as_bytes())),
            },
            b"PARAMS" => self.read_parameters(words)?,
            b"VERBATIM" => self.is_verbatim = true,
            b"NOSTOPWORDS" => self.keeps_stop_words = true,
            b"SLOP" if words.accept("-1") => self.proximity.slop = None,
            b"SLOP" => self.proximity.slop = Some(words.count()?),
            b"INORDER" => self.proximity.is_in_order = true,
            b"INFIELDS" => self.fields = Some(words.list()?.to_vec()).filter(|fields| !fields.is_empty()),
            b"INKEYS" => self.keys = Some(words.list()?.iter().cloned().collect()),
            b"TIMEOUT" => self.timeout = Some(Duration::from_millis(words.count()? as u64)),
            b"LANGUAGE" => self.language = Some(Language::named(words.value()?)?),
            b"SCORER" => self.other_scorer = Some(words.value()?.clone()).filter(|name| !is(name, "BM25STD")),
            // The count is always exact.
            b"WITHCOUNT" | b"WITHOUTCOUNT" => {}
            // Valkey can return a part of a result. Here it is always whole.
            b"ALLSHARDS" | b"SOMESHARDS" | b"CONSISTENT" | b"INCONSISTENT" => {}
            _ => return Err(words.unsupported()),
        }
        Ok(())
    }

    fn read_parameters(&mut self, words: &mut Words<'_>) -> Result {
        let (pairs, []) = words.list()?.as_chunks() else { return Err(words.bad("expected names with values")) };
        for [name, value] in pairs {
            if self.parameters.insert(name.clone(), value.clone()).is_some() {
                return Err(mistake(format!("Duplicate parameter `{}`", shown(name))));
            }
        }
        Ok(())
    }

    pub(crate) fn parameter(&self, name: &[u8]) -> Result<&Bytes> {
        self.parameters.get(name).ok_or_else(|| mistake(format!("No such parameter `{}`", shown(name))))
    }
}
