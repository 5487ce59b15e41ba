//! What is in a backup, for users and for scripts.

use std::fmt;

use kv_store::BackupSummary;
use serde_json::{Value, json};

use super::contents::Contents;
use crate::util::hex::hex;

impl Contents {
    pub(super) fn text(&self, as_json: bool) -> String {
        if as_json { self.to_json().to_string() } else { self.to_string() }
    }

    pub(in crate::cli) fn to_json(&self) -> Value {
        let summary = &self.summary;
        let mut json = json!({
            "index": summary.last.index.get(),
            "term": summary.last.term.get(),
            "clock_ms": summary.clock_ms,
            "pairs": summary.pairs_count,
            "bytes": summary.bytes,
            "hash": hex(&summary.hash),
            "cluster_id": hex(&summary.cluster),
        });
        if let Some(shard) = &self.shard {
            shard.add_to(&mut json);
        }
        json
    }
}

impl fmt::Display for Contents {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let BackupSummary { last, clock_ms, pairs_count, bytes, hash, cluster, .. } = &self.summary;
        writeln!(f, "state    index {}, term {}, {}", last.index, last.term, Utc(*clock_ms))?;
        writeln!(f, "keys     {pairs_count}, with {bytes} bytes of keys and values")?;
        writeln!(f, "hash     {}", hex(hash))?;
        write!(f, "cluster  {}", hex(cluster))?;
        self.shard.iter().try_for_each(|shard| write!(f, "\n{}", shard.line()))
    }
}

/// Milliseconds since 1970, as a date and a time of day.
pub(in crate::cli) struct Utc(pub(in crate::cli) u64);

impl fmt::Display for Utc {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seconds = self.0 / 1000;
        let days = seconds / 86_400;
        let seconds = seconds % 86_400;
        // Years begin in March here, so that a leap day is the last one, and every 400 of them have
        // the same number of days.
        let days = days + 719_468;
        let era = days / 146_097;
        let day = days % 146_097;
        let year = (day - day / 1_460 + day / 36_524 - day / 146_096) / 365;
        let day = day - (365 * year + year / 4 - year / 100);
        let month = (5 * day + 2) / 153;
        let day = day - (153 * month + 2) / 5 + 1;
        let year = era * 400 + year + month / 10;
        let month = if month < 10 { month + 3 } else { month - 9 };
        let hour = seconds / 3600;
        let minute = seconds / 60 % 60;
        let second = seconds % 60;
        write!(f, "{year:04}-{month:02}-{day:02} {hour:02}:{minute:02}:{second:02} UTC")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_dates() {
        for (clock_ms, text) in [
            (0, "1970-01-01 00:00:00 UTC"),
            (951_782_399_999, "2000-02-28 23:59:59 UTC"),
            (951_782_400_000, "2000-02-29 00:00:00 UTC"),
            (1_709_251_199_000, "2024-02-29 23:59:59 UTC"),
            (1_735_689_599_000, "2024-12-31 23:59:59 UTC"),
            (4_107_542_400_000, "2100-03-01 00:00:00 UTC"),
        ] {
            assert_eq!(Utc(clock_ms).to_string(), text);
        }
    }
}
