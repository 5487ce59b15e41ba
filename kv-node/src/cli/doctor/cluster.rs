//! Compares clock and version of this machine with those of running nodes.

use std::time::{Duration, Instant};

use kv_node_resp::Frame;
use kv_repl::types::Levels;
use kv_server::backend::wall_clock_ms;
use kv_server::status::NodeStatus;
use kv_store::Store;

use super::{Finding, is_loopback};
use crate::cli::remote::access::Access;
use crate::cli::remote::client::{Client, ClientError};
use crate::cli::remote::nodes::ask;
use crate::cli::status::CLOCK_DIFFERENCE_MS_MAX;

const ACCESS: &str = "access";
const ANSWER_TIME_MAX: Duration = Duration::from_secs(5);

pub(super) fn check<'a>(addresses: impl Iterator<Item = &'a String>, access: &Access) -> Vec<Finding> {
    let findings: Vec<Finding> = addresses.flat_map(|address| of_node(address, access)).collect();
    if !findings.is_empty() {
        return findings;
    }
    let advice = "add --addr with the client address of a running node";
    vec![Finding::skipped("clock", "clock and version were not compared with other nodes", advice)]
}

fn of_node(address: &str, access: &Access) -> Vec<Finding> {
    match ask(address, access) {
        Ok(status) => {
            let name = format!("node {} ({address})", status.id);
            let clock = match ahead_ms(address, access) {
                Ok(ahead_ms) => judge_clock(&name, ahead_ms),
                Err(error) => Finding::skipped("clock", error.to_string(), "retry when the cluster has a leader"),
            };
            [clock, judge_version(&name, &status)].into_iter().chain(judge_access(&name, &status)).collect()
        }
        Err(error) => {
            let advice = "pass --tls-authority and --password-file as for kv-node status, or try another --addr";
            vec![Finding::warning("clock", format!("no status from {error}"), advice)]
        }
    }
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

fn judge_clock(name: &str, ahead_ms: i64) -> Finding {
    let seconds = ahead_ms.unsigned_abs() as f64 / 1000.0;
    let direction = if ahead_ms > 0 { "ahead of" } else { "behind" };
    let found = format!("the local clock is {seconds:.2} s {direction} the cluster time of {name}");
    if ahead_ms.abs() > CLOCK_DIFFERENCE_MS_MAX {
        Finding::warning(
            "clock",
            found,
            "correct the clock, and keep it synchronized with an NTP client such as chrony",
        )
    } else {
        Finding::ok("clock", found)
    }
}

fn judge_version(name: &str, status: &NodeStatus) -> Finding {
    let own = env!("CARGO_PKG_VERSION");
    let found = format!("{name} runs {}, and this binary is {own}", status.version);
    if status.feature_level > Levels::REPLICATION_MAX || status.store_level > Some(Store::LEVEL_MAX) {
        let found = format!("{found}, which cannot read what the cluster writes");
        return Finding::problem("version", found, "use the same release as the other nodes");
    }
    Finding::ok("version", found)
}

/// Whether clients of other machines need a password. `None` if none can connect, or if the node
/// does not tell.
fn judge_access(name: &str, status: &NodeStatus) -> Option<Finding> {
    if is_loopback(&status.addr) {
        return None;
    }
    let (found, advice) = match status.open_to.as_deref()? {
        "nobody" => return Some(Finding::ok(ACCESS, format!("{name} requires a password or a client certificate"))),
        "loopback" => (
            format!("{name} has no password and is in protected mode: it serves only local clients"),
            "set --password-file or --client-authority",
        ),
        _ => (
            format!("{name} has no password: any machine that reaches it can change all data"),
            "set --password-file or --client-authority, or run CONFIG SET protected-mode yes",
        ),
    };
    Some(Finding::warning(ACCESS, found, advice))
}

#[cfg(test)]
mod tests {
    use super::super::Level;
    use super::*;

    #[test]
    fn a_clock_may_differ_a_little() {
        for (ahead_ms, level) in [(0, Level::Ok), (-1000, Level::Ok), (1001, Level::Warning), (-5000, Level::Warning)] {
            assert_eq!(judge_clock("node 1", ahead_ms).level, level, "{ahead_ms}");
        }
    }
}
