//! Counts of times in ranges, and what they tell of an interval.

/// The longest time of each range in microseconds, with how many took that long. The last range has
/// no end.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Times(pub(super) Vec<(Option<u64>, u64)>);

impl Times {
    /// What was counted after `before`. Counters may have begun again since.
    pub(super) fn since(&self, before: &Times) -> Times {
        let ranges = self.0.iter().zip(&before.0);
        Times(ranges.map(|((end, now), (_, before))| (*end, now.saturating_sub(*before))).collect())
    }

    pub(super) fn count(&self) -> u64 {
        self.0.iter().map(|(_, count)| count).sum()
    }

    /// The time within which this part of all were ready, as if those of a range were spread evenly
    /// over it. `None` if nothing was counted.
    pub(super) fn quantile(&self, part: f64) -> Option<u64> {
        let wanted = self.count() as f64 * part;
        let mut counted = 0.0;
        let mut begin = 0;
        for (end, count) in self.0.iter().map(|(end, count)| (*end, *count as f64)) {
            if count > 0.0 && counted + count >= wanted {
                let width = end.unwrap_or(begin).saturating_sub(begin) as f64;
                return Some(begin + (width * (wanted - counted) / count).round() as u64);
            }
            (counted, begin) = (counted + count, end.unwrap_or(begin));
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantiles_are_those_of_the_interval() {
        let times = |counts: [u64; 4]| Times([Some(16), Some(32), Some(64), None].into_iter().zip(counts).collect());
        let interval = times([105, 10, 0, 1]).since(&times([5, 10, 0, 1]));
        assert_eq!(interval, times([100, 0, 0, 0]));
        assert_eq!((interval.quantile(0.5), interval.quantile(1.0)), (Some(8), Some(16)));
        assert_eq!(times([50, 0, 50, 0]).quantile(0.75), Some(48));
        assert_eq!(times([0, 0, 0, 5]).quantile(0.99), Some(64), "the last range has no end");
        assert_eq!(times([0; 4]).quantile(0.99), None);
        assert_eq!(times([1, 0, 0, 0]).since(&times([9, 9, 9, 9])).count(), 0, "counted anew");
    }
}
