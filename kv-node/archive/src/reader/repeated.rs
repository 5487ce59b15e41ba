//! Refuses a time that a step has repeated or skipped, and finds the entries that it may mean.

use futures::StreamExt;

use super::{ReadError, Reader};
use crate::periods::Period;
use crate::quiet::SILENCE_MAX;
use crate::target::{Target, TargetError};
use crate::{History, HistoryId, Point};

impl Reader {
    /// Fails unless the target names one state of the history.
    pub fn check_unique(&self, id: HistoryId, history: &History, target: Target) -> Result<(), ReadError> {
        let Target::Time(clock_ms) = target else { return Ok(()) };
        let periods = history.periods_at(clock_ms);
        let Some((last, earlier)) = periods.split_last() else { return Ok(()) };
        if last.to_ms < clock_ms {
            return Err(TargetError::Skipped { step: last.end }.into());
        }

        for period in earlier {
            let (first, next_ms) = self.entries_around(id, history, *period, clock_ms)?;
            if !next_ms.is_some_and(|next_ms| is_skipped(history, first, clock_ms, next_ms)) {
                let (last, _) = self.entries_around(id, history, *last, clock_ms)?;
                return Err(TargetError::Repeated { first: first.index, last: last.index }.into());
            }
        }
        Ok(())
    }

    /// The last entry of a period that is not later than this time, and the time just before the
    /// next entry, if the archive has that. It reads at most one piece.
    fn entries_around(
        &self,
        id: HistoryId,
        history: &History,
        period: Period,
        clock_ms: u64,
    ) -> Result<(Point, Option<u64>), ReadError> {
        let target = Target::TimeIn(period, clock_ms);
        let ends = history.pieces.iter().map(|piece| Point { index: piece.last.index, clock_ms: piece.clock_ms });
        let named = ends.chain(history.copies.iter().map(|copy| copy.point())).filter(|point| target.allows(*point));
        let mut last = named.max().unwrap_or(Point { index: period.first, clock_ms });

        let mut pieces = self.pieces(id, history.piece_from(last.index.next()).into_iter().copied().collect());
        let Some((_, piece)) = self.runtime.block_on(pieces.next()) else { return Ok((last, None)) };
        for entry in piece?.entries {
            let point = Point { index: entry.index(), clock_ms: entry.stamp_ms() };
            if !target.allows(point) {
                let next_ms = if point.index == period.end { period.to_ms } else { point.clock_ms };
                return Ok((last, Some(next_ms).filter(|_| point.index == last.index.next())));
            }
            last = last.max(point);
        }
        Ok((last, None))
    }
}

/// Whether the cluster was not running at this time, between an entry and the time of the next. A
/// start with a clock that is ahead skips all times up to that clock.
fn is_skipped(history: &History, before: Point, clock_ms: u64, next_ms: u64) -> bool {
    let records = history.quiet.iter().filter(|record| record.index == before.index);
    let ran_until_ms = records.fold(before.clock_ms, |latest_ms, record| latest_ms.max(record.clock_ms));
    (ran_until_ms + SILENCE_MAX.as_millis() as u64..next_ms).contains(&clock_ms)
}
