//! Compares clock and version of this machine with those of running nodes.

use std::time::{Duration, Instant};

use kv_node_resp::Frame;
use kv_repl::types::Levels;
use kv_server::unstable::backend::wall_clock_ms;
use kv_server::unstable::status::NodeStatus;
use kv_server::unstable::status::conditions::cluster_time_text;
use kv_store::Store;

use super::Finding;
use crate::cli::remote::access::Access;
use crate::cli::remote::client::{Client, ClientError};
use crate::cli::remote::nodes::{NodeReport, ask};
use crate::cli::status::CLOCK_DIFFERENCE_MS_MAX;

pub(super) const ANSWER_TIME_MAX: Duration = Duration::from_secs(5);

/// Returns the findings, and the nodes that have answered.
pub(super) fn check(addresses: &[String], access: &Access) -> (Vec<Finding>, Vec<NodeReport>) {
    let mut findings = Vec::new();
    let mut reports = Vec::new();
    for address in addresses {
        match ask(address, access) {
            Ok(status) => {
                findings.extend(of_node(address, &status, access));
                reports.push(NodeReport::of(status, address));
            }
            Err(error) => {
                let advice = "pass --tls-authority and --password-file as for kv-node status, or try another --addr";
                findings.push(Finding::warning("clock", format!("no status from {error}"), advice));
            }
        }
    }

    if addresses.is_empty() {
        let advice = "add --addr with the client address of a running node";
        findings.push(Finding::skipped("clock", "clock and version were not compared with other nodes", advice));
    }
    (findings, reports)
}

fn of_node(address: &str, status: &NodeStatus, access: &Access) -> [Finding; 2] {
    let name = format!("node {} ({address})", status.id);
    let clock = match ahead_ms(address, access) {
        Ok(ahead_ms) => judge_clock(&name, ahead_ms, status.time_ahead_ms),
        Err(error) => Finding::skipped("clock", error.to_string(), "retry when the cluster has a leader"),
    };
    [clock, judge_version(&name, status)]
}

/// How far this machine's clock is ahead of the cluster's, in milliseconds. The cluster's follows
/// the clocks of a majority.
fn ahead_ms(address: &str, access: &Access) -> Result<i64, ClientError> {
    let mut client = Client::connect_with(address, ANSWER_TIME_MAX, access)?;
    // The first request also waits for the handshake, and maybe for a leader.
    client.call(&["TIME"])?;
    let asked = Instant::now();
    let reply = client.call(&["TIME"])?;
    let now_ms = wall_clock_ms() as i64 - asked.elapsed().as_millis() as i64 / 2;
    let number = |frame: &Frame| match frame {
        Frame::Bulk(text) => std::str::from_utf8(text).ok()?.parse::<i64>().ok(),
        _ => None,
    };
    let time_ms = match &reply {
        Frame::Array(parts) => match &parts[..] {
            [seconds, microseconds] => number(seconds).zip(number(microseconds)).map(|(s, us)| s * 1000 + us / 1000),
            _ => None,
        },
        _ => None,
    };
    Ok(now_ms - time_ms.ok_or_else(|| client.nonsense("invalid TIME reply"))?)
}

fn judge_clock(name: &str, ahead_ms: i64, time_ahead_ms: i64) -> Finding {
    if let Some(found) = cluster_time_text(time_ahead_ms) {
        return Finding::warning("clock", found, "run kv-node status for what holds up the upgrade, or the writes");
    }

    let seconds = ahead_ms.unsigned_abs() as f64 / 1000.0;
    let direction = if ahead_ms > 0 { "ahead of" } else { "behind" };
    let found = format!("the local clock is {seconds:.2} s {direction} the cluster time of {name}");
    if ahead_ms.abs() > CLOCK_DIFFERENCE_MS_MAX {
        Finding::warning(
            "clock",
            found,
            "keep the clocks of this machine and of all nodes synchronized, with an NTP client such as chrony",
        )
    } else {
        Finding::ok("clock", found)
    }
}

fn judge_version(name: &str, status: &NodeStatus) -> Finding {
    let own = env!("CARGO_PKG_VERSION");
    let found = format!("{name} runs {}, and this binary is {own}", status.version);
    if status.feature_level > Levels::REPLICATION_MAX || status.store_level > Store::LEVEL_MAX {
        let found = format!("{found}, which cannot read what the cluster writes");
        return Finding::problem("version", found, "use the same release as the other nodes");
    }
    Finding::ok("version", found)
}

#[cfg(test)]
mod tests {
    use super::super::Level;
    use super::*;

    #[test]
    fn a_clock_may_differ_a_little() {
        for (ahead_ms, level) in [(0, Level::Ok), (-1000, Level::Ok), (1001, Level::Warning), (-5000, Level::Warning)] {
            assert_eq!(judge_clock("node 1", ahead_ms, 0).level, level, "{ahead_ms}");
        }
    }
}
