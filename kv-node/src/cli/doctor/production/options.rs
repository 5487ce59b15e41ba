//! Finds the options that differ from the values that the cluster has.

use std::collections::BTreeMap;

use kv_server::unstable::replication::given_options::Values;

use super::names;
use super::survey::Node;
use crate::cli::doctor::Finding;

const CHECK: &str = "options";
const ADVICE: &str = "use CONFIG SET, or edit the option on all nodes and restart them one by one";

/// `local` has the options with which this machine's node would start next.
pub(super) fn check(nodes: &[Node], local: Option<&Values>) -> Vec<Finding> {
    let mut differing: BTreeMap<Difference<'_>, Vec<&Node>> = BTreeMap::new();
    for node in nodes {
        let Some(setup) = &node.setup else { continue };
        for difference in differences(&setup.given_options, &setup.values_in_effect) {
            differing.entry(difference).or_default().push(node);
        }
    }
    let mut findings: Vec<Finding> =
        differing.iter().map(|(difference, nodes)| difference.finding(&format!("on {}", names(nodes)))).collect();

    let mut in_effect = nodes.iter().filter_map(|node| Some(&node.setup.as_ref()?.values_in_effect));
    if let Some((local, in_effect)) = local.zip(in_effect.find(|values| !values.is_empty())) {
        let unreported = differences(local, in_effect).filter(|difference| !differing.contains_key(difference));
        findings.extend(unreported.map(|difference| difference.finding("in this machine's settings")));
    }
    findings
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Difference<'a> {
    option: &'a str,
    given: &'a str,
    in_effect: &'a str,
}

fn differences<'a>(given: &'a Values, in_effect: &'a Values) -> impl Iterator<Item = Difference<'a>> {
    let pairs = given
        .iter()
        .filter_map(|(option, given)| Some(Difference { option, given, in_effect: in_effect.get(option)? }));
    pairs.filter(|pair| pair.given != pair.in_effect)
}

impl Difference<'_> {
    /// Only a warning, because `CONFIG SET` is a right way to change the value.
    fn finding(&self, place: &str) -> Finding {
        let Difference { option, given, in_effect } = self;
        Finding::warning(CHECK, format!("{option} is {given:?} {place}, but the cluster has {in_effect:?}"), ADVICE)
    }
}
