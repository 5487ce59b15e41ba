//! The regular expressions of filters, and what they cost.
//!
//! The matcher cannot be interrupted, and may follow every position of a pattern at every byte of a
//! text. So a search is charged that product before it begins.

use regex_automata::meta::Regex;
use regex_automata::nfa::thompson::WhichCaptures;
use regex_syntax::ast::parse::Parser;
use regex_syntax::hir::translate::TranslatorBuilder;
use regex_syntax::hir::{Hir, HirKind, Look};

use super::folding::wide_folds_count;

/// Most bytes of a compiled pattern, as in Redis. A class such as `\w` takes about 50 KB.
pub(crate) const PATTERN_BYTES_MAX: usize = 10 << 20;
/// Parsing a class takes time and memory before the other limit applies.
const TEXT_BYTES_MAX: usize = 32 << 10;
/// Folding the case of a wide class counts as this much of a compiled pattern.
const WIDE_FOLD_BYTES: usize = 128 << 10;

#[derive(Debug)]
pub(super) struct Pattern {
    regex: Regex,
    folding_bytes: usize,
    /// Its characters, classes and operators, with each counted repetition written out.
    positions_count: u64,
    /// Most bytes of a text that the matcher looks at.
    reach_bytes: usize,
}

#[derive(Debug)]
pub(super) enum PatternError {
    /// The work until that was noticed counts as a pattern of this size.
    Invalid {
        size_bytes: usize,
    },
    TooLarge,
}

impl Pattern {
    pub(super) fn compile(text: &str) -> Result<Pattern, PatternError> {
        if text.len() > TEXT_BYTES_MAX {
            return Err(PatternError::TooLarge);
        }
        let parsed = Parser::new().parse(text).map_err(|_| PatternError::Invalid { size_bytes: 0 })?;

        let folding_bytes = wide_folds_count(&parsed).saturating_mul(WIDE_FOLD_BYTES);
        let left_bytes = PATTERN_BYTES_MAX.checked_sub(folding_bytes).ok_or(PatternError::TooLarge)?;
        let syntax = TranslatorBuilder::new().utf8(false).build().translate(text, &parsed);
        let syntax = syntax.map_err(|_| PatternError::Invalid { size_bytes: folding_bytes })?;

        let config =
            Regex::config().utf8_empty(false).which_captures(WhichCaptures::Implicit).nfa_size_limit(Some(left_bytes));
        let regex = Regex::builder().configure(config).build_from_hir(&syntax).map_err(|_| PatternError::TooLarge)?;

        let properties = syntax.properties();
        let is_anchored = properties.look_set_prefix().contains(Look::Start);
        let reach_bytes = properties.maximum_len().filter(|_| is_anchored).unwrap_or(usize::MAX);
        Ok(Pattern { regex, folding_bytes, positions_count: positions_count(&syntax), reach_bytes })
    }

    pub(super) fn size_bytes(&self) -> usize {
        self.regex.memory_usage() + self.folding_bytes
    }

    /// Most steps of a search in a text of this length.
    pub(super) fn steps_count(&self, text_bytes: usize) -> u64 {
        self.positions_count.saturating_mul(text_bytes.min(self.reach_bytes) as u64 + 1)
    }

    pub(super) fn is_match(&self, text: &[u8]) -> bool {
        self.regex.is_match(text)
    }
}

/// The parser limits the depth of this recursion.
fn positions_count(syntax: &Hir) -> u64 {
    let sum = |parts: &[Hir]| parts.iter().map(positions_count).fold(0, u64::saturating_add);
    match syntax.kind() {
        HirKind::Empty | HirKind::Class(_) | HirKind::Look(_) => 1,
        HirKind::Literal(literal) => literal.0.len() as u64,
        HirKind::Capture(group) => positions_count(&group.sub),
        HirKind::Concat(parts) => sum(parts),
        HirKind::Alternation(parts) => sum(parts).saturating_add(1),
        HirKind::Repetition(repetition) => {
            let copies_count = repetition.max.unwrap_or(repetition.min).max(1);
            let branches_count = repetition.max.map_or(1, |max| max - repetition.min);
            positions_count(&repetition.sub).saturating_mul(copies_count.into()).saturating_add(branches_count.into())
        }
    }
}
