//! Limits repeated warnings: logs a problem once, then only how often it has recurred, at growing
//! intervals.
//!
//! Other machines cause these warnings and can choose their text. So both the number of lines and
//! the memory are limited.

use std::collections::BTreeMap;
use std::time::Duration;

use kv_wal::unstable::Backoff;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::types::NodeId;

/// A repeated problem is logged again after this pause. The pause then doubles up to the maximum.
const PAUSE: Duration = Duration::from_secs(60);
const LOGGING: Backoff = Backoff::new(PAUSE, Duration::from_secs(60 * 60));
/// Different problems that are logged at once within a pause.
const DIFFERENT_MAX: usize = 4;
/// Peers that are counted separately. All others are counted together.
const PEERS_MAX: usize = 32;

/// The problems of one peer, and how often they recurred.
#[derive(Debug, Default)]
pub(crate) struct ProblemLog {
    /// The problems logged since the pause began.
    logged: Vec<String>,
    /// Problems since the last log line.
    left_out: u64,
    /// Start and length of the current pause.
    pause: Option<(Instant, Backoff)>,
}

impl ProblemLog {
    /// Notes a problem. If it is time to log it, returns how many were left out since the last
    /// line.
    pub(crate) fn note(&mut self, problem: &str) -> Option<u64> {
        let now = Instant::now();
        let is_over = self.pause.is_none_or(|(began, backoff)| now.duration_since(began) >= backoff.pause());
        let is_new = !self.logged.iter().any(|logged| logged == problem) && self.logged.len() < DIFFERENT_MAX;
        if is_over {
            let next = self.pause.map_or(LOGGING, |(_, backoff)| backoff.after(1));
            self.pause = Some((now, next));
            self.logged.clear();
        } else if !is_new {
            self.left_out += 1;
            return None;
        }
        self.logged.push(problem.to_owned());
        Some(std::mem::take(&mut self.left_out))
    }
}

/// Problems with connections, by the node id that the peer gives.
#[derive(Debug, Default)]
pub(crate) struct PeerProblems(Mutex<BTreeMap<Option<NodeId>, ProblemLog>>);

impl PeerProblems {
    /// As [`ProblemLog::note`]. `peer` is `None` if the peer has not given its id.
    pub(crate) fn note(&self, peer: Option<NodeId>, problem: &str) -> Option<u64> {
        let mut all = self.0.lock();
        let is_known = all.contains_key(&peer) || all.len() < PEERS_MAX;
        all.entry(peer.filter(|_| is_known)).or_default().note(problem)
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    /// A node of another cluster is refused twice a second for a day.
    #[tokio::test(start_paused = true)]
    async fn a_repeated_problem_is_logged_once_and_then_counted() {
        let (mut problem_log, mut counts) = (ProblemLog::default(), Vec::new());
        for _ in 0..2 * 24 * 60 * 60 {
            counts.extend(problem_log.note("refused"));
            advance(Duration::from_millis(500)).await;
        }
        assert_eq!(counts[..4], [0, 119, 239, 479]);
        assert!(counts.len() < 32, "{} lines in a day", counts.len());
    }

    #[tokio::test(start_paused = true)]
    async fn a_new_problem_is_logged_at_once_within_limits() {
        let mut problem_log = ProblemLog::default();
        assert_eq!(problem_log.note("refused"), Some(0));
        assert_eq!(problem_log.note("refused"), None);
        assert_eq!(problem_log.note("timed out"), Some(1));
        assert_eq!(
            (problem_log.note("refused"), problem_log.note("timed out")),
            (None, None),
            "both were logged in this pause"
        );
        let lines = (0..1000).filter_map(|number| problem_log.note(&format!("nonsense {number}"))).count();
        assert_eq!(lines, DIFFERENT_MAX - 2);
    }

    #[tokio::test(start_paused = true)]
    async fn unknown_peers_fill_neither_the_log_nor_the_memory() {
        let problems = PeerProblems::default();
        let mut lines = 0;
        for number in 0..100_000 {
            lines += problems.note(Some(NodeId::new(number)), &format!("nonsense {number}")).iter().count();
            lines += problems.note(None, &format!("noise {number}")).iter().count();
        }
        assert!(lines <= PEERS_MAX + 2 * DIFFERENT_MAX, "{lines} lines");
        assert!(problems.0.lock().len() <= PEERS_MAX + 1);
    }
}
