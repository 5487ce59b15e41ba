//! How long requests took, by command, for `LATENCY HISTOGRAM` and `/metrics`.
//!
//! Each command has a row of counters, one for each range of times. Each range ends at twice the
//! time of the one before it. So a request costs one addition, or less if several of one command
//! arrive together.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// Ranges of times. The last one begins after about 18 minutes, and has no end.
const RANGES: usize = 32;
/// The first range ends here. Redis counts with two digits, so its ranges end a little above powers
/// of two, and so do these.
const FIRST_NS: u64 = 1032;

/// Metrics have one range for everything that is shorter than the end of this one.
const FIRST_OF_METRICS: usize = 4;

/// The requests of each command.
#[derive(Debug)]
pub(crate) struct Latencies(Box<[Row]>);

/// The requests of one command.
#[derive(Debug, Default)]
struct Row {
    ranges: [AtomicU64; RANGES],
    /// The time of all of them together.
    sum_ns: AtomicU64,
    /// Those that were answered with an error, and those that were refused before they ran.
    failed: AtomicU64,
    refused: AtomicU64,
    /// Those in transactions and scripts, which are in no range.
    nested: AtomicU64,
}

/// What `INFO commandstats` shows of a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Totals {
    pub(crate) count: u64,
    pub(crate) time: Duration,
    pub(crate) failed: u64,
    pub(crate) refused: u64,
}

impl Latencies {
    pub(crate) fn new(commands_count: usize) -> Latencies {
        Latencies((0..commands_count).map(|_| Row::default()).collect())
    }

    /// Counts so many requests of this command that took this time.
    pub(crate) fn add(&self, command: u16, count: usize, took: Duration) {
        let row = &self.0[usize::from(command)];
        let took_ns = took.as_nanos() as u64;
        row.ranges[range_of(took_ns)].fetch_add(count as u64, Relaxed);
        row.sum_ns.fetch_add(took_ns * count as u64, Relaxed);
    }

    pub(crate) fn add_nested(&self, command: u16) {
        self.0[usize::from(command)].nested.fetch_add(1, Relaxed);
    }

    /// Counts an error reply to this command.
    pub(crate) fn add_failed(&self, command: u16, has_run: bool) {
        let row = &self.0[usize::from(command)];
        if has_run { &row.failed } else { &row.refused }.fetch_add(1, Relaxed);
    }

    /// The requests of each command.
    pub(crate) fn totals(&self) -> impl Iterator<Item = Totals> {
        self.0.iter().map(|row| Totals {
            count: row.ranges.iter().chain([&row.nested]).map(|count| count.load(Relaxed)).sum(),
            time: Duration::from_nanos(row.sum_ns.load(Relaxed)),
            failed: row.failed.load(Relaxed),
            refused: row.refused.load(Relaxed),
        })
    }

    /// The requests of all commands: the longest time of each range, with the number of requests in
    /// it; and their time together. The last range has no end.
    pub(crate) fn all(&self) -> (Vec<(Option<Duration>, u64)>, Duration) {
        let in_range = |range: usize| self.0.iter().map(|row| row.ranges[range].load(Relaxed)).sum::<u64>();
        let first = (0..FIRST_OF_METRICS).map(in_range).sum::<u64>();
        let ranges = (FIRST_OF_METRICS..RANGES).map(|range| {
            let end = (range + 1 < RANGES).then(|| Duration::from_nanos((FIRST_NS << range) - 1));
            (end, in_range(range) + if range == FIRST_OF_METRICS { first } else { 0 })
        });
        (ranges.collect(), self.totals().map(|totals| totals.time).sum())
    }

    /// For each range that has requests of this command: its end in microseconds, and how many
    /// requests took no longer than that.
    pub(crate) fn of(&self, command: u16) -> Vec<(u64, u64)> {
        let mut sum = 0;
        let counts = self.0[usize::from(command)].ranges.iter().map(|count| count.load(Relaxed)).enumerate();
        let counts = counts.filter(|(_, count)| *count > 0);
        counts
            .map(|(range, count)| {
                sum += count;
                (end_us(range), sum)
            })
            .collect()
    }

    /// The time in microseconds that this part of the requests of a command did not exceed; `None`
    /// if there were none.
    pub(crate) fn quantile(&self, command: u16, part: f64) -> Option<u64> {
        let counted = self.of(command);
        let wanted = counted.last()?.1 as f64 * part;
        counted.iter().find(|(_, sum)| *sum as f64 >= wanted).map(|(end_us, _)| *end_us)
    }

    /// Begins to count again.
    pub(crate) fn reset(&self) {
        for row in &self.0 {
            let others = [&row.sum_ns, &row.failed, &row.refused, &row.nested];
            row.ranges.iter().chain(others).for_each(|count| count.store(0, Relaxed));
        }
    }
}

fn range_of(took_ns: u64) -> usize {
    let doublings = u64::BITS - (took_ns / FIRST_NS).leading_zeros();
    (doublings as usize).min(RANGES - 1)
}

/// The longest time of a range, in whole microseconds.
fn end_us(range: usize) -> u64 {
    ((FIRST_NS << range) - 1) / 1000
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_end_where_those_of_redis_do() {
        let ends: Vec<u64> = (0..12).map(end_us).collect();
        assert_eq!(ends, [1, 2, 4, 8, 16, 33, 66, 132, 264, 528, 1056, 2113]);
        for range in 0..RANGES - 1 {
            let end_ns = FIRST_NS << range;
            assert_eq!((range_of(end_ns - 1), range_of(end_ns)), (range, range + 1));
        }
        assert_eq!((range_of(0), range_of(u64::MAX)), (0, RANGES - 1));
    }

    #[test]
    fn counts_are_cumulative_and_by_command() {
        let latencies = Latencies::new(3);
        for (command, count, took_us) in [(1, 3, 1), (2, 1, 1), (1, 1, 30), (1, 1, 20)] {
            latencies.add(command, count, Duration::from_micros(took_us));
        }
        assert_eq!([0, 1, 2].map(|command| latencies.of(command)), [vec![], vec![(1, 3), (33, 5)], vec![(1, 1)]]);
        assert_eq!(latencies.totals().map(|totals| totals.count).collect::<Vec<_>>(), [0, 5, 1]);
        assert_eq!([0.5, 0.6, 0.7].map(|part| latencies.quantile(1, part)), [Some(1), Some(1), Some(33)]);
        assert_eq!(latencies.quantile(0, 0.5), None);
        latencies.add_failed(1, true);
        latencies.add_failed(1, false);
        let (count, time) = (5, Duration::from_micros(53));
        assert_eq!(latencies.totals().nth(1), Some(Totals { count, time, failed: 1, refused: 1 }));
        latencies.reset();
        assert_eq!(latencies.of(1), []);
    }

    #[test]
    fn metrics_have_the_requests_of_all_commands() {
        let latencies = Latencies::new(2);
        for (command, took_us) in [(0, 1), (1, 16), (1, 17), (0, 1 << 40)] {
            latencies.add(command, 1, Duration::from_micros(took_us));
        }
        let (ranges, sum) = latencies.all();
        assert_eq!(ranges[..2], [(Some(Duration::from_nanos(16_511)), 2), (Some(Duration::from_nanos(33_023)), 1)]);
        assert_eq!((ranges.last(), sum.as_micros()), (Some(&(None, 1)), (1 << 40) + 34));
    }
}
