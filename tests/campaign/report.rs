//! The result of a run, and the tables over all runs.

use std::collections::BTreeMap;
use std::path::Path;

use serde::{Deserialize, Serialize};

/// A finding is cut to this length on the terminal. `report.json` has all of it.
const FINDING_CHARS_MAX: usize = 400;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Verdict {
    Passed,
    Inconclusive,
    Violated,
}

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Report {
    pub(crate) checks: Vec<Check>,
    pub(crate) faults: BTreeMap<String, Bites>,
    /// How often other things have happened, such as moves of slots.
    pub(crate) events: BTreeMap<String, u64>,
    /// The events without which the run proves nothing.
    pub(crate) required_events: Vec<String>,
    /// The faults that could not be made, with the reason.
    pub(crate) unavailable: BTreeMap<String, String>,
    /// The workloads that do not apply to this system and its options.
    pub(crate) unsupported: Vec<String>,
    /// Why the run did not reach its checks.
    pub(crate) aborted: Option<String>,
}

/// What one checker found.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Check {
    pub(crate) name: String,
    /// Requests by their outcome. For an inspection, the keys that it has seen.
    pub(crate) confirmed: u64,
    pub(crate) refused: u64,
    pub(crate) unknown: u64,
    pub(crate) violation: Option<String>,
}

#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct Bites {
    pub(crate) made: u64,
    pub(crate) bitten: u64,
}

impl Report {
    pub(crate) fn aborted(reason: String) -> Report {
        Report { aborted: Some(reason), ..Report::default() }
    }

    /// Adds a check of the servers, with the number of keys that it has seen.
    pub(crate) fn add_inspection(&mut self, name: &str, result: Result<u64, String>) {
        let confirmed = *result.as_ref().unwrap_or(&0);
        self.checks.push(Check { name: name.to_owned(), confirmed, violation: result.err(), ..Check::default() });
    }

    pub(crate) fn save(&self, dir: &Path) {
        std::fs::write(dir.join("report.json"), serde_json::to_vec_pretty(self).expect("JSON")).expect("written");
    }

    pub(crate) fn load(dir: &Path) -> Option<Report> {
        serde_json::from_slice(&std::fs::read(dir.join("report.json")).ok()?).ok()
    }

    pub(crate) fn verdict(&self) -> Verdict {
        if self.checks.iter().any(|check| check.violation.is_some()) {
            Verdict::Violated
        } else if self.doubts().is_empty() {
            Verdict::Passed
        } else {
            Verdict::Inconclusive
        }
    }

    /// Why the absence of violations would prove nothing.
    fn doubts(&self) -> Vec<String> {
        if let Some(reason) = &self.aborted {
            return vec![format!("the run was aborted: {reason}")];
        }
        let harmless = self.faults.iter().filter(|(_, bites)| bites.bitten == 0);
        let mut doubts: Vec<String> = harmless.map(|(fault, _)| format!("{fault} did not bite")).collect();
        let missing = self.required_events.iter().filter(|event| self.events.get(*event).is_none_or(|n| *n == 0));
        doubts.extend(missing.map(|event| format!("there were no {event}")));
        doubts.extend(self.faults.is_empty().then(|| "no fault could be made".to_owned()));
        doubts
            .extend(self.checks.iter().all(|check| check.confirmed == 0).then(|| "no workload was checked".to_owned()));
        doubts
    }

    pub(crate) fn findings(&self) -> Vec<String> {
        let finding =
            |check: &Check| Some(format!("{}: {:.FINDING_CHARS_MAX$}", check.name, check.violation.as_ref()?));
        self.checks.iter().filter_map(finding).chain(self.doubts()).collect()
    }
}

pub(crate) fn print_tables(reports: &[Report]) {
    print("\n| check        | passed | inconclusive | violated | confirmed | refused | unknown |");
    print("|--------------|-------:|-------------:|---------:|----------:|--------:|--------:|");
    let fullest = reports.iter().map(|report| &report.checks).max_by_key(|checks| checks.len());
    for name in fullest.into_iter().flatten().map(|check| &check.name) {
        let ([mut passed, mut unclear, mut violated], [mut confirmed, mut refused, mut unknown]) = ([0; 3], [0; 3]);
        for report in reports {
            let check = report.checks.iter().find(|check| check.name == *name);
            match check {
                Some(Check { violation: Some(_), .. }) => violated += 1,
                Some(_) if report.doubts().is_empty() => passed += 1,
                _ => unclear += 1,
            }
            let Some(check) = check else { continue };
            confirmed += check.confirmed;
            refused += check.refused;
            unknown += check.unknown;
        }
        let requests = format!("{confirmed:9} | {refused:7} | {unknown:7}");
        print(&format!("| {name:12} | {passed:6} | {unclear:12} | {violated:8} | {requests} |"));
    }

    print("\n| fault        |   made |    bit |\n|--------------|-------:|-------:|");
    let mut totals: BTreeMap<&String, Bites> = BTreeMap::new();
    for (fault, bites) in reports.iter().flat_map(|report| &report.faults) {
        let total = totals.entry(fault).or_default();
        total.made += bites.made;
        total.bitten += bites.bitten;
    }
    totals.iter().for_each(|(fault, total)| print(&format!("| {fault:12} | {:6} | {:6} |", total.made, total.bitten)));
    print("");
    let mut events: BTreeMap<&String, u64> = BTreeMap::new();
    for (event, count) in reports.iter().flat_map(|report| &report.events) {
        *events.entry(event).or_default() += count;
    }
    events.iter().for_each(|(event, count)| print(&format!("{event}: {count}")));
    let unavailable: BTreeMap<_, _> = reports.iter().flat_map(|report| &report.unavailable).collect();
    unavailable.iter().for_each(|(fault, reason)| print(&format!("fault not made: {fault}: {reason}")));
    if let Some(report) = reports.iter().find(|report| !report.unsupported.is_empty()) {
        print(&format!("workloads that do not apply: {}", report.unsupported.join(", ")));
    }
}

#[expect(clippy::print_stdout, reason = "the campaign reports to the terminal")]
pub(crate) fn print(line: &str) {
    println!("{line}");
}
