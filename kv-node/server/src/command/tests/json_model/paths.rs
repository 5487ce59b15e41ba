//! Random paths, their text, and their matches. The model never parses a path.

use std::cmp::Ordering;

use fastrand::Rng;
use serde_json::{Value, json};

use super::values::{NAMES, Place, are_equal, children, order, pick, scalar, text};

pub(super) type Match<'a> = (Place, &'a Value);

pub(super) struct Path {
    pub(super) text: String,
    pub(super) is_legacy: bool,
    segments: Vec<Segment>,
}

struct Segment {
    is_recursive: bool,
    selectors: Vec<Selector>,
}

pub(super) enum Selector {
    Name(String),
    Index(i64),
    Wildcard,
    Slice(Option<i64>, Option<i64>, usize),
    Filter(Box<Test>),
}

pub(super) enum Test {
    And(Box<[Test; 2]>),
    Or(Box<[Test; 2]>),
    Not(Box<Test>),
    Exists(Operand),
    Compare(Operand, &'static str, Operand),
    StartsWith(Operand, &'static str),
}

pub(super) enum Operand {
    Literal(Value),
    Current(Path),
    Root(Path),
}

impl Path {
    /// A path in either syntax, which mostly has matches in this document.
    pub(super) fn random(random: &mut Rng, root: &Value, is_plain: bool) -> Path {
        let length = pick(random, &[0, 1, 1, 1, 1, 1, 2, 2, 2, 2, 3, 3]);
        let mut path = Path::below(random, root, root, length, if is_plain { 0 } else { 2 });
        path.is_legacy = random.u8(..3) == 0;
        path.text = match path.text.as_bytes() {
            _ if !path.is_legacy => format!("${}", path.text),
            [] => ".".to_owned(),
            [b'.', b'a'..=b'z', ..] if random.bool() => path.text[1..].to_owned(),
            _ => path.text,
        };
        path
    }

    /// A `freedom` of 0 allows only names and indexes, 1 also wildcards and slices, and 2 all.
    fn below(random: &mut Rng, root: &Value, start: &Value, length: usize, freedom: u8) -> Path {
        let mut path = Path { text: String::new(), is_legacy: false, segments: Vec::new() };
        while path.segments.len() < length {
            let found = select(&path.segments, root, start);
            let example = random.choice(&found).map_or(start, |(_, value)| *value);
            if !path.segments.is_empty() && children(example).is_empty() && random.u8(..8) > 0 {
                break;
            }
            let is_recursive = freedom == 2 && !path.text.contains("..") && random.u8(..4) == 0;
            let count = if freedom > 0 && random.u8(..6) == 0 { 2 } else { 1 };
            let selectors: Vec<_> = (0..count).map(|_| Selector::random(random, root, example, freedom)).collect();
            let dots = if is_recursive { ".." } else { "." };
            path.text += &match &selectors[..] {
                [Selector::Name(name)] if name.is_ascii() && random.bool() => format!("{dots}{name}"),
                [Selector::Wildcard] if random.bool() => format!("{dots}*"),
                _ => {
                    let texts: Vec<_> = selectors.iter().map(|selector| selector.text(random)).collect();
                    format!("{}[{}]", if is_recursive || random.u8(..8) == 0 { dots } else { "" }, texts.join(","))
                }
            };
            path.segments.push(Segment { is_recursive, selectors });
        }
        path
    }

    pub(super) fn is_root(&self) -> bool {
        self.segments.is_empty()
    }

    pub(super) fn is_plain(&self) -> bool {
        let is_one = |segment: &Segment| matches!(segment.selectors[..], [Selector::Name(_) | Selector::Index(_)]);
        self.segments.iter().all(|segment| is_one(segment) && !segment.is_recursive)
    }

    pub(super) fn matches<'a>(&self, root: &'a Value) -> Vec<Match<'a>> {
        select(&self.segments, root, root)
    }

    /// The place of the parent of a plain path, and the last step.
    pub(super) fn parent(&self, root: &Value) -> Option<(Place, &Selector)> {
        let (last, above) = self.segments.split_last()?;
        Some((select(above, root, root).pop()?.0, &last.selectors[0]))
    }
}

fn select<'a>(segments: &[Segment], root: &'a Value, start: &'a Value) -> Vec<Match<'a>> {
    let mut found = vec![(Place::new(), start)];
    for segment in segments {
        for parent in std::mem::take(&mut found) {
            segment.select(root, &parent, &mut found);
        }
    }
    found
}

impl Segment {
    fn select<'a>(&self, root: &'a Value, (place, parent): &Match<'a>, found: &mut Vec<Match<'a>>) {
        let all = children(parent);
        let is_container = parent.is_array() || parent.is_object();
        let child = |position: usize| ([&place[..], &[position]].concat(), all[position].1);
        let from_start = |index: i64| if index < 0 { index + all.len() as i64 } else { index };
        for selector in &self.selectors {
            let is_selected = |position: &usize| match selector {
                Selector::Name(name) => all[*position].0 == Some(name.as_str()),
                Selector::Index(index) => parent.is_array() && from_start(*index) == *position as i64,
                Selector::Wildcard => true,
                Selector::Slice(start, end, step) => {
                    let range = start.map_or(0, from_start).max(0)..end.map_or(i64::MAX, from_start);
                    let index = *position as i64;
                    parent.is_array()
                        && range.contains(&index)
                        && ((index - range.start) as usize).is_multiple_of(*step)
                }
                Selector::Filter(test) => test.holds(root, all[*position].1),
            };
            found.extend((0..all.len()).filter(is_selected).map(child));
            // A filter on a scalar tests the scalar itself.
            if !is_container
                && !self.is_recursive
                && matches!(selector, Selector::Filter(test) if test.holds(root, parent))
            {
                found.push((place.clone(), *parent));
            }
        }
        if self.is_recursive {
            (0..all.len()).for_each(|position| self.select(root, &child(position), found));
        }
    }
}

/// An index in or near an array of this length, from either end.
pub(super) fn index(random: &mut Rng, length: usize) -> i64 {
    random.i64(-(length as i64) - 1..=length as i64)
}

impl Selector {
    fn random(random: &mut Rng, root: &Value, parent: &Value, freedom: u8) -> Selector {
        let all = children(parent);
        let (name, child) = random.choice(&all).copied().unwrap_or((None, parent));
        let bound = |random: &mut Rng| if random.u8(..4) == 0 { None } else { Some(index(random, all.len())) };
        match random.u8(..[3, 6, 9][usize::from(freedom)]) {
            0..3 if parent.is_array() != (random.u8(..20) == 0) => Selector::Index(index(random, all.len())),
            0..3 => Selector::Name(name.filter(|_| random.u8(..5) > 0).unwrap_or(pick(random, &NAMES)).to_owned()),
            3 | 4 if parent.is_array() => Selector::Slice(bound(random), bound(random), pick(random, &[1, 1, 2, 7])),
            3..6 => Selector::Wildcard,
            _ => Selector::Filter(Box::new(Test::random(random, root, child, 2))),
        }
    }

    fn text(&self, random: &mut Rng) -> String {
        let bound = |index: &Option<i64>| index.map(|index| index.to_string()).unwrap_or_default();
        match self {
            Selector::Name(name) if random.bool() => format!("'{name}'"),
            Selector::Name(name) => json!(name).to_string(),
            Selector::Index(index) => index.to_string(),
            Selector::Wildcard => "*".to_owned(),
            Selector::Slice(start, end, 1) => format!("{}:{}", bound(start), bound(end)),
            Selector::Slice(start, end, step) => format!("{}:{}:{step}", bound(start), bound(end)),
            Selector::Filter(test) => format!("?({})", test.text(pick(random, &["", " "]))),
        }
    }
}

impl Test {
    fn random(random: &mut Rng, root: &Value, example: &Value, depth: u8) -> Test {
        let length = usize::from(!children(example).is_empty() && random.u8(..5) > 0);
        let current = Operand::Current(Path::below(random, root, example, length, 1));
        let part = |random: &mut Rng| Test::random(random, root, example, depth - 1);
        match random.u8(..if depth == 0 { 7 } else { 10 }) {
            0 => Test::Exists(current),
            1 => Test::StartsWith(current, pick(random, &["a", "b", "é"])),
            kind @ 2..7 => {
                let other = match kind {
                    2 => Operand::Root(Path::below(random, root, root, 2, 0)),
                    _ => Operand::Literal(scalar(random)),
                };
                Test::Compare(current, pick(random, &["==", "!=", "<", "<=", ">", ">="]), other)
            }
            7 => Test::And(Box::new([part(random), part(random)])),
            8 => Test::Or(Box::new([part(random), part(random)])),
            _ => Test::Not(Box::new(part(random))),
        }
    }

    /// It has parentheses only where the precedence needs them.
    fn text(&self, space: &str) -> String {
        let factor = |test: &Test| match test {
            Test::Or(_) => format!("({})", test.text(space)),
            _ => test.text(space),
        };
        match self {
            Test::And(both) => format!("{}{space}&&{space}{}", factor(&both[0]), factor(&both[1])),
            Test::Or(both) => format!("{}{space}||{space}{}", both[0].text(space), both[1].text(space)),
            Test::Not(test) => format!("!({})", test.text(space)),
            Test::Exists(operand) => operand.text(),
            Test::Compare(left, operator, right) => format!("{}{space}{operator}{space}{}", left.text(), right.text()),
            Test::StartsWith(left, start) => format!("{}{space}=~{space}\"^{start}\"", left.text()),
        }
    }

    fn holds(&self, root: &Value, tested: &Value) -> bool {
        match self {
            Test::And(both) => both.iter().all(|test| test.holds(root, tested)),
            Test::Or(both) => both.iter().any(|test| test.holds(root, tested)),
            Test::Not(test) => !test.holds(root, tested),
            Test::Exists(operand) => !operand.values(root, tested).is_empty(),
            Test::Compare(left, operator, right) => {
                let left = left.values(root, tested);
                let right = right.values(root, tested);
                if left.is_empty() || right.is_empty() {
                    return *operator == "!=";
                }
                left.iter().any(|left| right.iter().any(|right| compare(left, operator, right)))
            }
            Test::StartsWith(left, start) => {
                left.values(root, tested).iter().filter_map(|value| value.as_str()).any(|text| text.starts_with(start))
            }
        }
    }
}

fn compare(left: &Value, operator: &str, right: &Value) -> bool {
    let is_equal = || are_equal(left, right, |a, b| order(a, b).map_or_else(|| a == b, Ordering::is_eq));
    match operator {
        "==" => is_equal(),
        "!=" => !is_equal(),
        "<" => order(left, right).is_some_and(Ordering::is_lt),
        "<=" => order(left, right).is_some_and(Ordering::is_le),
        ">" => order(left, right).is_some_and(Ordering::is_gt),
        _ => order(left, right).is_some_and(Ordering::is_ge),
    }
}

impl Operand {
    fn text(&self) -> String {
        match self {
            Operand::Literal(value) => text(value),
            Operand::Current(path) => format!("@{}", path.text),
            Operand::Root(path) => format!("${}", path.text),
        }
    }

    fn values<'a>(&'a self, root: &'a Value, tested: &'a Value) -> Vec<&'a Value> {
        let found = match self {
            Operand::Literal(value) => return vec![value],
            Operand::Current(path) => select(&path.segments, root, tested),
            Operand::Root(path) => select(&path.segments, root, root),
        };
        found.into_iter().map(|(_, value)| value).collect()
    }
}
