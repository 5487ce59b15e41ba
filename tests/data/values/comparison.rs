//! Compares copies with their originals.

use kv_store::Kind;
use kv_store::unstable::description::{Fact, Path, losses};

use super::facts::{Facts, Observation};
use super::losses::Original;
use super::writer::Value;
use super::{DEFAULT_SEED, seed};
use crate::cluster::resp::{Reply, show};

/// So many keys of each copy are listed in a failure.
const LISTED_COUNT_MAX: usize = 5;

/// Gathers what is wrong with the copies of some values.
pub(super) struct Comparison<'a> {
    values: &'a [Value],
    original: &'a Observation,
    failures: Vec<String>,
}

fn declared(kind: Kind, path: Path) -> impl Iterator<Item = Fact> {
    losses(kind).iter().filter(move |loss| loss.paths.contains(&path)).map(|loss| loss.fact)
}

/// The places at which two values differ, each with the declared losses that it is a part of.
fn differences<'f>(value: &Value, original: &'f Facts, copy: &'f Facts, path: Path) -> Vec<(&'f str, Vec<Fact>)> {
    if original.by_place == copy.by_place {
        return Vec::new();
    }
    let changed = original.by_place.iter().filter(|(place, fact)| copy.by_place.get(*place) != Some(*fact));
    let added = copy.by_place.iter().filter(|(place, _)| !original.by_place.contains_key(*place));
    // Only a small collection promises an order.
    let places = changed.chain(added).filter(|(place, _)| original.is_packed || !place.ends_with("\torder"));
    let parts = Original::of(&original.pieces);
    let losses_at = |place: &str| declared(value.kind, path).filter(|fact| parts.is_part_of(place, *fact)).collect();
    places.map(|(place, _)| (place.as_str(), losses_at(place))).collect()
}

/// The places at which two values differ although the path should keep them.
pub(super) fn undeclared<'f>(value: &Value, original: &'f Facts, copy: &'f Facts, path: Path) -> Vec<&'f str> {
    let all = differences(value, original, copy, path);
    all.into_iter().filter(|(_, losses)| losses.is_empty()).map(|(place, _)| place).collect()
}

fn show_fact(facts: &Facts, place: &str) -> String {
    facts.by_place.get(place).map_or("nothing".to_owned(), |fact| format!("{fact:?}").chars().take(500).collect())
}

fn show_place(place: &str) -> String {
    place.split('\t').map(|step| step.chars().take(80).collect()).collect::<Vec<String>>().join(" / ")
}

impl<'a> Comparison<'a> {
    pub(super) fn new(values: &'a [Value], original: &'a Observation) -> Comparison<'a> {
        Comparison { values, original, failures: Vec::new() }
    }

    /// Compares the copy that was made in this way.
    pub(super) fn add(&mut self, way: &str, copy: &Observation, path_of: impl Fn(&Value) -> Path) {
        let mut wrong = Vec::new();
        let mut expected = Vec::new();
        let mut occurred = Vec::new();
        for ((value, original), copy) in self.values.iter().zip(&self.original.values).zip(&copy.values) {
            let path = path_of(value);
            for loss in declared(value.kind, path).map(|fact| (path, fact)) {
                if !expected.contains(&loss) {
                    expected.push(loss);
                }
            }
            let differences = differences(value, original, copy, path);
            // A difference that two losses explain shows neither of them.
            occurred.extend(differences.iter().filter(|(_, all)| all.len() == 1).map(|(_, all)| (path, all[0])));
            if let Some((place, _)) = differences.iter().find(|(_, losses)| losses.is_empty()) {
                let Value { key, kind, form, .. } = value;
                wrong.push(format!(
                    "{way} ({path:?}), key \"{}\" ({kind:?}, {form})\n  at:       {}\n  original: {}\n  copy:     {}",
                    show(key),
                    show_place(place),
                    show_fact(original, place),
                    show_fact(copy, place),
                ));
            }
        }
        if wrong.len() > LISTED_COUNT_MAX {
            let more_count = wrong.split_off(LISTED_COUNT_MAX).len();
            wrong.push(format!("{way}: {more_count} more keys differ"));
        }
        self.failures.extend(wrong);
        let is_extra = |key: &&Reply| self.original.keys.binary_search(key).is_err();
        self.failures.extend(copy.keys.iter().filter(is_extra).map(|key| format!("{way}: only the copy has {key:?}")));
        if seed() == DEFAULT_SEED {
            for (path, fact) in expected.into_iter().filter(|loss| !occurred.contains(loss)) {
                self.failures.push(format!("{way} ({path:?}) keeps {fact:?}: remove that loss, also from the manual"));
            }
        }
    }

    #[track_caller]
    pub(super) fn finish(self) {
        let command = format!("KV_VALUES_SEED={} cargo test --test system values::", seed());
        assert!(self.failures.is_empty(), "{command}\n{}", self.failures.join("\n"));
    }
}
