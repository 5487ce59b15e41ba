//! Asks the nodes of a cluster how they are set up, and notes which ones cannot be judged.

use std::collections::BTreeSet;

use kv_node_resp::Frame;
use kv_server::unstable::status::setup::Setup;

use crate::cli::addresses;
use crate::cli::doctor::Finding;
use crate::cli::doctor::cluster::ANSWER_TIME_MAX;
use crate::cli::remote::access::Access;
use crate::cli::remote::client::{Client, ClientError};
use crate::cli::remote::nodes::{NodeReport, discover};
use crate::cli::remote::shards::Fleet;
use crate::cli::shard::report::Report;
use crate::cli::status::{lost_majority, upgrade};

const CHECK: &str = "nodes";
const START_IT: &str = "start it, or remove it from the cluster; its --advertise address must be reachable from here";

/// A node that has answered.
pub(super) struct Node {
    pub(super) report: NodeReport,
    /// `None` if the node has not told it.
    pub(super) setup: Option<Setup>,
}

#[derive(Default)]
pub(super) struct Survey {
    pub(super) nodes: Vec<Node>,
    /// A risk for each node or shard that cannot be judged in full.
    pub(super) gaps: Vec<Finding>,
    /// What `kv-node status` and `kv-node shard status` say about the cluster as a whole.
    pub(super) remarks: Vec<Finding>,
}

impl Survey {
    /// Asks all members of the cluster of the first node that has answered, in all its shards.
    pub(super) fn of_cluster(answered: &[NodeReport], access: &Access) -> Survey {
        let mut survey = Survey::default();
        let Some((first, address)) = answered.iter().find_map(|report| Some((report, report.addr.as_ref()?))) else {
            let advice = "start this node, or add --addr with the client address of a running one";
            survey.note("no node has answered, so the cluster cannot be judged".to_owned(), advice);
            return survey;
        };

        if first.shard.is_some() {
            survey.add_shards(address, access);
        } else if let Err(error) = discover(address, access).map(|reports| survey.add_members(reports, access)) {
            survey.note(format!("the cluster cannot be judged: {error}"), "run the check again");
        }

        for other in answered {
            if !survey.has(other) && survey.gaps.is_empty() {
                let found = format!("{} is no member of the cluster that was judged", other.name());
                survey.note(found, "correct --addr, or add the node with kv-node member add");
            }
        }
        survey
    }

    fn has(&self, report: &NodeReport) -> bool {
        self.nodes.iter().any(|node| node.report.id == report.id && node.report.cluster_id == report.cluster_id)
    }

    fn note(&mut self, found: String, advice: &str) {
        self.gaps.push(Finding::risk(CHECK, found, advice));
    }

    fn add_shards(&mut self, address: &str, access: &Access) {
        let mut fleet = match Fleet::discover(address, access) {
            Ok(fleet) => fleet,
            Err(error) => {
                return self.note(format!("the shards cannot be listed: {error}"), "see kv-node shard status");
            }
        };

        self.add_remarks_on_slots(&Report::of(&mut fleet));

        let shards: BTreeSet<u64> = fleet.known().chain(fleet.registered.iter().copied()).collect();
        for shard in shards {
            let list = fleet.address_list(shard);
            let mut answers = addresses::split(&list).into_iter().filter_map(|address| discover(address, access).ok());
            match answers.find(|reports| reports.iter().any(|report| report.shard == Some(shard))) {
                Some(reports) => self.add_members(reports, access),
                // A shard that was removed need not run.
                None if !fleet.registered.contains(&shard) => {}
                None => {
                    let found = format!("shard {shard} cannot be judged: none of its nodes has told its status");
                    self.note(found, "start its nodes, with the password and the certificates of the others");
                }
            }
        }
    }

    fn add_remarks_on_slots(&mut self, report: &Report) {
        const CHECK: &str = "shards";
        const ADVICE: &str = "see kv-node shard status";
        let unavailable = report.unavailable().map(|shard| format!("shard {shard} is unavailable"));
        let faults: Vec<String> = unavailable.chain(report.faults()).collect();
        if faults.is_empty() {
            self.remarks.push(Finding::ok(CHECK, "each slot is served by one shard"));
        }
        self.remarks.extend(faults.into_iter().map(|fault| Finding::risk(CHECK, fault, ADVICE)));
        self.remarks.extend(report.remarks().into_iter().map(|remark| Finding::warning(CHECK, remark, ADVICE)));
    }

    fn add_remarks_on_members(&mut self, reports: &[NodeReport], shard: Option<u64>) {
        let shard = shard.map(|shard| format!("in shard {shard}, ")).unwrap_or_default();
        if let Some(loss) = lost_majority(reports) {
            self.remarks.push(Finding::risk(CHECK, format!("{shard}{loss}"), "if the disks exist, put them back"));
        }
        if let Some(upgrade) = upgrade(reports) {
            self.remarks.push(Finding::warning("upgrade", format!("{shard}{upgrade}"), "see docs/upgrade.md"));
        }
        for separation in reports.iter().filter_map(NodeReport::separation) {
            let advice = "if it does not belong to the cluster, stop it";
            self.remarks.push(Finding::warning(CHECK, format!("{shard}{separation}"), advice));
        }
    }

    /// Adds the members of one Raft cluster. The reports may also name former members.
    fn add_members(&mut self, reports: Vec<NodeReport>, access: &Access) {
        let Some(newest) = reports.iter().max_by_key(|report| (report.term, report.committed)).cloned() else { return };
        // Before the bootstrap, all nodes count.
        let members = newest.members.filter(|members| !members.is_empty());
        self.add_remarks_on_members(&reports, newest.shard);

        for mut report in reports {
            if members.as_ref().is_some_and(|members| !members.contains_key(&report.id)) {
                continue;
            }
            report.shard = report.shard.or(newest.shard);
            let name = name(&report);
            if let Some(refusal) = &report.refusal {
                let advice = "give all nodes the same password, and certificates of the same CA";
                self.note(format!("{name} cannot be judged: {refusal}"), advice);
            } else if !report.reachable && report.separation().is_some() {
                self.note(format!("{name} cannot be judged: it is not connected"), "see the line about it below");
            } else if !report.reachable {
                self.note(format!("{name} cannot be judged: it is unreachable"), START_IT);
            } else if report.cluster_id.is_some() && report.cluster_id != newest.cluster_id {
                self.note(format!("{name} belongs to another cluster"), "correct its --peers or --dir");
            } else {
                self.add(report, access);
            }
        }
    }

    fn add(&mut self, report: NodeReport, access: &Access) {
        let name = name(&report);
        if let Some(problems) = report.problems.as_ref().filter(|problems| !problems.is_empty()) {
            let found =
                format!("{name} cannot serve clients, so its state may be out of date: {}", problems.join("; "));
            self.note(found, "see kv-node status, and run the check again when the node is ready");
        }

        let setup = ask_setup(report.addr.as_deref().unwrap_or_default(), access);
        if let Err(error) = &setup {
            let advice = "check that its archive directory responds, and run the check again";
            self.note(format!("{name} cannot be judged: {error}"), advice);
        }
        self.nodes.push(Node { report, setup: setup.ok() });
    }
}

fn name(report: &NodeReport) -> String {
    report.shard.map_or_else(|| report.name(), |shard| format!("{} of shard {shard}", report.name()))
}

fn ask_setup(address: &str, access: &Access) -> Result<Setup, ClientError> {
    let mut client = Client::connect_with(address, ANSWER_TIME_MAX, access)?;
    let Frame::Bulk(json) = client.call(&["KV.STATUS", "SETUP"])? else { return Err(client.nonsense("not a string")) };
    Setup::from_json(&json).ok_or_else(|| client.unreadable_status())
}
