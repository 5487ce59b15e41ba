//! Shrinks a failing run, so that a developer can follow its trace.
//!
//! Every event of a run depends on all events before it, so leaving one out changes the rest.
//! Instead, this searches for smaller [`Settings`]: fewer kinds of faults, fewer clients and nodes,
//! less time. They count if a seed close to the present one fails in the same way. A real defect
//! usually has such a seed.

use std::time::Duration;

use super::{Fault, Settings};

/// How many seeds are tried with smaller settings before those are rejected.
const TRIES: u64 = 30;

/// A failing run.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Finding {
    /// The seed.
    pub seed: u64,
    /// The settings.
    pub settings: Settings,
    /// The message of the failure.
    pub said: String,
}

/// Searches for the smallest settings with which a seed fails in the same way as `seed` does with
/// `settings`. `find` runs a seed, and returns the message if it fails. `None` if the first run
/// does not fail.
///
/// ```
/// use kv_repl::testing::sim::{Fault, Settings, shrink};
///
/// // A defect that needs at least two clients, and lost messages.
/// let find = |seed: u64, settings: &Settings| {
///     let loses_messages = !settings.without.contains(&Fault::Loss);
///     let fails = settings.clients >= 2 && loses_messages && seed % 3 == 0;
///     fails.then(|| format!("entry {seed} is gone"))
/// };
/// let smallest = shrink(6, &Settings::default(), find).expect("seed 6 fails");
/// assert_eq!(smallest.settings.clients, 2);
/// assert_eq!(smallest.settings.without.len(), Fault::ALL.len() - 1);
/// assert_eq!(smallest.seed % 3, 0);
/// ```
pub fn shrink(
    seed: u64,
    settings: &Settings,
    mut find: impl FnMut(u64, &Settings) -> Option<String>,
) -> Option<Finding> {
    let said = find(seed, settings)?;
    let mut best = Finding { seed, settings: settings.clone(), said };
    loop {
        let mut has_shrunk = false;
        for step in steps(&best.settings) {
            // An earlier step of this round may have changed the best settings.
            let Some(settings) = step(&best.settings) else { continue };
            let found = (best.seed..best.seed + TRIES).find_map(|seed| {
                let said = find(seed, &settings).filter(|said| kind(said) == kind(&best.said))?;
                Some((seed, said))
            });
            if let Some((seed, said)) = found {
                (best, has_shrunk) = (Finding { seed, settings, said }, true);
            }
        }
        if !has_shrunk {
            return Some(best);
        }
    }
}

/// The kind of a failure: the beginning of its message, without numbers and lists.
fn kind(said: &str) -> String {
    let end = said.find(['\n', '[']).unwrap_or(said.len());
    said[..end].chars().filter(|c| !c.is_ascii_digit()).collect()
}

type Reduction = Box<dyn Fn(&Settings) -> Option<Settings>>;

/// The ways to make the settings smaller. A step returns `None` if its setting is at the minimum.
fn steps(settings: &Settings) -> Vec<Reduction> {
    let left = Fault::ALL.into_iter().filter(|fault| settings.allows(*fault));
    let without = left.map(|fault| {
        let step: Reduction = Box::new(move |settings| {
            let mut smaller = settings.clone();
            smaller.without.push(fault);
            Some(smaller)
        });
        step
    });
    let less: [Reduction; 6] = [
        Box::new(|settings| settings.groups.then(|| Settings { groups: false, ..settings.clone() })),
        Box::new(|settings| settings.noise.then(|| Settings { noise: false, ..settings.clone() })),
        Box::new(|settings| (settings.nodes > 3).then(|| Settings { nodes: 3, ..settings.clone() })),
        Box::new(|settings| {
            (settings.clients > 1).then(|| Settings { clients: settings.clients / 2, ..settings.clone() })
        }),
        Box::new(|settings| {
            (settings.clients > 1).then(|| Settings { clients: settings.clients - 1, ..settings.clone() })
        }),
        Box::new(|settings| {
            // Whole milliseconds, or the text form would give another run.
            let shorter = Duration::from_millis(settings.faults_for.as_millis() as u64 * 2 / 3);
            (shorter > Duration::from_millis(500)).then(|| Settings { faults_for: shorter, ..settings.clone() })
        }),
    ];
    less.into_iter().chain(without).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_different_failure_does_not_count() {
        let find = |_: u64, settings: &Settings| {
            let has = |fault| !settings.without.contains(&fault);
            match (has(Fault::Wipe), has(Fault::Kill)) {
                (true, _) => Some("node 3 has a different state at entry 17".to_owned()),
                (false, true) => Some("a node spins".to_owned()),
                (false, false) => None,
            }
        };
        let smallest = shrink(1, &Settings::default(), find).expect("seed 1 fails");
        assert!(smallest.said.contains("different state"));
        assert!(!smallest.settings.without.contains(&Fault::Wipe));
        assert_eq!(smallest.settings.without.len(), Fault::ALL.len() - 1);
        assert!(!smallest.settings.noise && smallest.settings.clients == 1);
        let shortest = smallest.settings.faults_for;
        assert!(shortest < Duration::from_secs(1), "{shortest:?}");
    }

    #[test]
    fn a_run_that_passes_is_not_shrunk() {
        assert!(shrink(1, &Settings::default(), |_, _| None).is_none());
    }

    #[test]
    fn settings_round_trip_as_text() {
        let mut settings = Settings { nodes: 5, clients: 3, noise: false, ..Settings::default() };
        settings.faults_for = Duration::from_millis(1250);
        for without in [vec![], vec![Fault::Loss, Fault::CheckpointLoss]] {
            (settings.only, settings.without) = (without.iter().rev().copied().collect(), without);
            let words = settings.to_string();
            let again: Settings = words.parse().expect("valid settings");
            assert_eq!((again.to_string(), &again.only), (words, &settings.only));
            assert_eq!(
                (again.nodes, again.faults_for, again.without),
                (5, settings.faults_for, settings.without.clone())
            );
        }
        for nonsense in ["nodes", "nodes=x", "without=Loss,Nothing", "more=1"] {
            assert!(nonsense.parse::<Settings>().is_err(), "{nonsense}");
        }
        assert_eq!("".parse::<Settings>().expect("valid settings").clients, Settings::default().clients);
    }
}
