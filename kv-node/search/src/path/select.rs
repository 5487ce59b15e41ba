//! Finds the matches of a path in a document.
//!
//! Each segment turns the list of matches into the next one. A path such as `$..*..*..*` would take
//! ages, so the work has a budget in proportion to the size of the documents.

use std::cmp::Ordering;
use std::rc::Rc;

use kv_store::unstable::JsonRefExt;
use kv_store::unstable::json::{Path, Step, are_equal};
use kv_store::values::json::{JsonKind, JsonRef};

use super::pattern::{PATTERN_BYTES_MAX, Pattern, PatternError};
use super::{Form, Operand, Query, Relation, Segment, Selector, Test};
use crate::error::SearchError;

/// A request may visit so many values, and so many more for each byte of its documents.
const VISITS_COUNT_MIN: u64 = 1 << 22;
const VISITS_PER_BYTE: u64 = 8;
/// Most steps of the regular expressions of a request. They take a few seconds at worst.
const PATTERN_STEPS_COUNT_MAX: u64 = 1 << 28;
/// So many of these steps take about as long as one visit.
const PATTERN_STEPS_PER_VISIT: u64 = 4;
/// What compiling a pattern from the document counts, beside its length and its compiled size.
const COMPILING_VISITS_COUNT: u64 = 1 << 14;
/// Most memory of one list of matches: about three million of them.
const MATCHES_BYTES_MAX: usize = 256 << 20;

/// A path has exceeded its budget.
#[derive(Debug, PartialEq, Eq)]
pub struct TooMuchWork;

impl From<TooMuchWork> for SearchError {
    fn from(_: TooMuchWork) -> SearchError {
        SearchError::Limit(
            "ERR the path has too many matches, or visits too many values: use a narrower one, or a shorter regular \
             expression",
        )
    }
}

type Selected<T = ()> = Result<T, TooMuchWork>;

/// How much more work the paths of a request may do.
pub struct Budget {
    visits_count: u64,
    pattern_steps_count: u64,
}

impl Budget {
    /// The budget for documents of this size together.
    pub fn for_documents_of(bytes: u64) -> Budget {
        Budget {
            visits_count: VISITS_COUNT_MIN + VISITS_PER_BYTE * bytes,
            pattern_steps_count: PATTERN_STEPS_COUNT_MAX,
        }
    }

    /// All work that is left, as visits.
    pub(crate) fn left_count(&self) -> u64 {
        self.visits_count + self.pattern_steps_count / PATTERN_STEPS_PER_VISIT
    }
}

/// A value that a path selects.
#[derive(Clone)]
pub struct Match<'a> {
    /// The value.
    pub value: JsonRef<'a>,
    /// It has no negative indexes, unless the query is plain.
    pub path: Path,
}

impl Query {
    /// The values that match, in the order of the document.
    pub fn values<'a>(&self, root: JsonRef<'a>, budget: &mut Budget) -> Selected<Vec<JsonRef<'a>>> {
        let Form::Segments(segments) = &self.form else {
            return Ok(self.plain().and_then(|path| root.at(path)).into_iter().collect());
        };
        Search { root, budget, compiled: None }.values(segments, root)
    }

    /// The values that match, with their plain paths.
    pub fn matches<'a>(&self, root: JsonRef<'a>, budget: &mut Budget) -> Selected<Vec<Match<'a>>> {
        let path = match &self.form {
            Form::Segments(segments) => return Search { root, budget, compiled: None }.run(segments, root, true),
            Form::Plain(path) => path.clone(),
            Form::Root => Path::default(),
        };
        Ok(root.at(path.as_ref()).map(|value| Match { value, path }).into_iter().collect())
    }
}

struct Search<'a, 'b> {
    root: JsonRef<'a>,
    budget: &'b mut Budget,
    /// The last pattern that was found in the document.
    compiled: Option<(Vec<u8>, Option<Rc<Pattern>>)>,
}

/// The matches of one segment.
struct Matches<'a> {
    all: Vec<Match<'a>>,
    bytes: usize,
    /// Otherwise all paths are left empty.
    has_paths: bool,
}

impl<'a> Matches<'a> {
    fn child(&self, parent: &Match<'a>, step: Step<'_>, value: JsonRef<'a>) -> Match<'a> {
        Match { value, path: if self.has_paths { parent.path.as_ref().join(step) } else { Path::default() } }
    }

    fn add_child(&mut self, parent: &Match<'a>, step: Step<'_>, value: JsonRef<'a>) -> Selected {
        self.add(self.child(parent, step, value))
    }

    fn add(&mut self, found: Match<'a>) -> Selected {
        self.bytes += size_of::<Match<'_>>() + found.path.as_ref().as_bytes().len();
        self.all.push(found);
        if self.bytes > MATCHES_BYTES_MAX { Err(TooMuchWork) } else { Ok(()) }
    }
}

/// The children of a value, each with the step to it.
fn steps(value: JsonRef<'_>) -> impl Iterator<Item = (Step<'_>, JsonRef<'_>)> {
    let is_object = value.kind() == JsonKind::Object;
    (0..)
        .zip(value.children())
        .map(move |(index, (name, child))| (if is_object { Step::Member(name) } else { Step::Item(index) }, child))
}

fn has_children(value: JsonRef<'_>) -> bool {
    matches!(value.kind(), JsonKind::Array | JsonKind::Object)
}

impl<'a> Search<'a, '_> {
    fn spend(&mut self, visits_count: u64) -> Selected {
        self.budget.visits_count = self.budget.visits_count.checked_sub(visits_count).ok_or(TooMuchWork)?;
        Ok(())
    }

    fn values(&mut self, segments: &[Segment], start: JsonRef<'a>) -> Selected<Vec<JsonRef<'a>>> {
        Ok(self.run(segments, start, false)?.into_iter().map(|found| found.value).collect())
    }

    fn run(&mut self, segments: &[Segment], start: JsonRef<'a>, has_paths: bool) -> Selected<Vec<Match<'a>>> {
        let mut parents = vec![Match { value: start, path: Path::default() }];
        for segment in segments {
            let mut matches = Matches { all: Vec::new(), bytes: 0, has_paths };
            for parent in parents {
                self.select(segment, &parent, &mut matches)?;
                if segment.is_recursive {
                    self.descend(segment, parent, &mut matches)?;
                }
            }
            parents = matches.all;
            if parents.is_empty() {
                break;
            }
        }
        Ok(parents)
    }

    /// Selects in each descendant, before it looks at that one's own descendants.
    fn descend(&mut self, segment: &Segment, top: Match<'a>, matches: &mut Matches<'a>) -> Selected {
        let mut open = vec![(steps(top.value), top)];
        while let Some((children, parent)) = open.last_mut() {
            self.spend(1)?;
            match children.next() {
                None => _ = open.pop(),
                Some((step, value)) if has_children(value) => {
                    let child = matches.child(parent, step, value);
                    self.spend(child.path.as_ref().as_bytes().len() as u64 / 64)?;
                    self.select(segment, &child, matches)?;
                    open.push((steps(value), child));
                }
                Some(_) => {}
            }
        }
        Ok(())
    }

    fn select(&mut self, segment: &Segment, parent: &Match<'a>, matches: &mut Matches<'a>) -> Selected {
        for selector in &segment.selectors {
            let count_before = matches.all.len();
            match selector {
                // Valkey tests any other value itself.
                Selector::Filter(test) if !has_children(parent.value) => {
                    if !segment.is_recursive && self.holds(test, parent.value)? {
                        matches.add(parent.clone())?;
                    }
                }
                Selector::Filter(test) => {
                    for (step, child) in steps(parent.value) {
                        if self.holds(test, child)? {
                            matches.add_child(parent, step, child)?;
                        }
                    }
                }
                Selector::Wildcard => {
                    steps(parent.value).try_for_each(|(step, child)| matches.add_child(parent, step, child))?;
                }
                Selector::Name(name) => {
                    if let Some(child) = parent.value.member(name.as_bytes()) {
                        matches.add_child(parent, Step::Member(name.as_bytes()), child)?;
                    }
                }
                Selector::Index(index) => {
                    if let Some(child) = parent.value.item(*index) {
                        matches.add_child(parent, Step::Item(position(*index, parent.value)), child)?;
                    }
                }
                Selector::Slice { start, end, step } => self.slice(parent, (*start, *end), *step, matches)?,
            }
            self.spend(1 + (matches.all.len() - count_before) as u64)?;
        }
        Ok(())
    }

    fn slice(
        &mut self,
        parent: &Match<'a>,
        (start, end): (Option<i64>, Option<i64>),
        step: usize,
        matches: &mut Matches<'a>,
    ) -> Selected {
        let start = start.map_or(0, |start| position(start, parent.value));
        let end = end.map_or(i64::MAX, |end| position(end, parent.value));
        for (index, item) in (start..end).zip(parent.value.items_from(start.unsigned_abs())) {
            self.spend(1)?;
            if (index.abs_diff(start)).is_multiple_of(step as u64) {
                matches.add_child(parent, Step::Item(index), item)?;
            }
        }
        Ok(())
    }

    /// A comparison holds if it does for any match of each side. If a side has none, only `!=`
    /// holds.
    fn holds(&mut self, test: &Test, tested: JsonRef<'a>) -> Selected<bool> {
        self.spend(1)?;
        match test {
            Test::Any(tests) => any(tests, |test| self.holds(test, tested)),
            Test::All(tests) => Ok(!any(tests, |test| Ok(!self.holds(test, tested)?))?),
            Test::Not(test) => Ok(!self.holds(test, tested)?),
            Test::Exists(operand) => Ok(!self.operand(operand, tested)?.is_empty()),
            Test::Compare(left, relation, right) => {
                let left = self.operand(left, tested)?;
                let right = self.operand(right, tested)?;
                if left.is_empty() || right.is_empty() {
                    return Ok(matches!(relation, Relation::NotEqual));
                }
                any(left, |left| any(&right, |right| self.compare(left, *relation, *right)))
            }
            Test::Matches(left, pattern) => any(self.operand(left, tested)?, |text| self.is_match(pattern, text)),
            Test::MatchesFound(left, right) => {
                let texts = self.operand(left, tested)?;
                any(self.operand(right, tested)?, |pattern| match self.compiled(pattern)? {
                    Some(pattern) => any(&texts, |text| self.is_match(&pattern, *text)),
                    None => Ok(false),
                })
            }
        }
    }

    fn operand<'o>(&mut self, operand: &'o Operand, tested: JsonRef<'a>) -> Selected<Vec<JsonRef<'o>>>
    where
        'a: 'o,
    {
        match operand {
            Operand::Literal(value) => Ok(vec![value.json()]),
            Operand::Relative(segments) => self.values(segments, tested),
            Operand::Absolute(segments) => self.values(segments, self.root),
        }
    }

    fn compare(&mut self, left: JsonRef<'_>, relation: Relation, right: JsonRef<'_>) -> Selected<bool> {
        let is_same_kind = left.kind() == right.kind();
        let bytes = if is_same_kind { left.estimated_bytes() + right.estimated_bytes() } else { 0 };
        self.spend(1 + bytes / 64)?;
        let is_equal = || are_equal(left, right, |a, b| a.compare(b).is_eq());
        Ok(match relation {
            Relation::Equal => is_equal(),
            Relation::NotEqual => !is_equal(),
            Relation::Order(..) if !is_same_kind => false,
            Relation::Order(wanted, allows_equal) => {
                let order = order(left, right);
                order == Some(wanted) || allows_equal && order == Some(Ordering::Equal)
            }
        })
    }

    fn is_match(&mut self, pattern: &Pattern, value: JsonRef<'_>) -> Selected<bool> {
        let text = value.string();
        self.spend(1 + text.as_ref().map_or(0, |text| text.len() as u64))?;
        let Some(text) = text else { return Ok(false) };

        let left_count = self.budget.pattern_steps_count.checked_sub(pattern.steps_count(text.len()));
        self.budget.pattern_steps_count = left_count.ok_or(TooMuchWork)?;
        Ok(pattern.is_match(&text))
    }

    /// `None` unless the value is a valid pattern.
    fn compiled(&mut self, value: JsonRef<'_>) -> Selected<Option<Rc<Pattern>>> {
        self.spend(1 + value.estimated_bytes() / 64)?;
        let Some(text) = value.string() else { return Ok(None) };

        if self.compiled.as_ref().is_none_or(|(last, _)| *last != *text) {
            self.spend(COMPILING_VISITS_COUNT + 64 * text.len() as u64)?;
            let pattern = Pattern::compile(&String::from_utf8_lossy(&text));
            let built_bytes = match &pattern {
                Ok(pattern) => pattern.size_bytes(),
                Err(PatternError::TooLarge) => PATTERN_BYTES_MAX,
                Err(PatternError::Invalid { size_bytes }) => *size_bytes,
            };
            self.spend(built_bytes as u64 / 8)?;
            self.compiled = Some((text.to_vec(), pattern.ok().map(Rc::new)));
        }
        Ok(self.compiled.as_ref().and_then(|(_, pattern)| pattern.clone()))
    }
}

/// The order of two values of one type. Arrays and objects have none.
fn order(left: JsonRef<'_>, right: JsonRef<'_>) -> Option<Ordering> {
    match left.kind() {
        JsonKind::Null => Some(Ordering::Equal),
        JsonKind::Boolean => Some(left.boolean()?.cmp(&right.boolean()?)),
        JsonKind::Number => Some(left.number()?.compare(right.number()?)),
        JsonKind::String => Some(left.string()?.cmp(&right.string()?)),
        JsonKind::Array | JsonKind::Object => None,
    }
}

fn any<T>(all: impl IntoIterator<Item = T>, mut holds: impl FnMut(T) -> Selected<bool>) -> Selected<bool> {
    for one in all {
        if holds(one)? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// An index of an array as one that counts from its beginning.
pub fn position(index: i64, array: JsonRef<'_>) -> i64 {
    if index < 0 { index.saturating_add_unsigned(array.len()).max(0) } else { index }
}
