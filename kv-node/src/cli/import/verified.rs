//! The cutover of a [`Follower`]. It compares all keys while Redis takes writes, then again and
//! again those that were written meanwhile, until few are left for the pause.
//!
//! A JSON document that differs is copied again, and then counts as written, so it is compared once
//! more.

use std::mem;
use std::time::{Duration, Instant};

use bytes::Bytes;

use super::compare::{Comparer, Difference, Host, verdict};
use super::cutover::Migration;
use super::digest::Depth;
use super::error::Error;
use super::follow::Follower;
use super::load::Keys;
use super::shards::Primary;
use super::source::Source;
use super::target::Target;
use crate::cli::print_line;

/// Redis is paused when a round of catching up and comparing takes no longer than this, or after so
/// many rounds.
const ROUND_TIME_MAX: Duration = Duration::from_millis(250);
const ROUNDS_COUNT_MAX: u32 = 20;

pub(super) struct Verified<'a> {
    follower: Follower<'a>,
    /// `None` with `--no-compare`.
    comparer: Option<Comparer<'a>>,
    /// Whether Redis was paused at the last drain, and the number of its writes then.
    is_paused: bool,
    drained_count: u64,
}

impl<'a> Verified<'a> {
    pub(super) fn new(follower: Follower<'a>, source: &'a Source, compares: bool) -> Verified<'a> {
        Verified { follower, comparer: compares.then(|| Comparer::new(source)), is_paused: false, drained_count: 0 }
    }

    /// Compares the keys that were written since the last call. Returns those that differ.
    fn compare_changed(&mut self) -> Result<Vec<Difference>, Error> {
        let changed = self.follower.loader.changed.as_mut().map(mem::take).unwrap_or_default();
        let Some(comparer) = &mut self.comparer else { return Ok(Vec::new()) };
        comparer.different(&mut self.follower, changed, Depth::Bounded)
    }

    /// Like [`Verified::compare_changed`], but it copies the documents that differ, and then
    /// compares again.
    fn compare_and_repair(&mut self) -> Result<Vec<Difference>, Error> {
        let differences = self.compare_changed()?;
        if !differences.iter().any(|difference| difference.is_in_document) {
            return Ok(differences);
        }

        let others = self.follower.repair(differences)?;
        self.compare_again(others);
        self.compare_changed()
    }

    /// An expiry cannot be told from a client's `DEL`.
    fn writes_count(&self) -> u64 {
        let tally = &self.follower.loader.tally;
        tally.commands_count - if self.is_paused { 0 } else { tally.removals_count }
    }

    fn compare_again(&mut self, differences: Vec<Difference>) {
        if let Some(changed) = &mut self.follower.loader.changed {
            changed.extend(differences.into_iter().map(|difference| difference.key));
        }
    }

    /// Fails if keys differ that no write explains. The stream must be applied up to the time of
    /// their comparison.
    fn require_explained(&mut self, mut differences: Vec<Difference>) -> Result<(), Error> {
        differences.retain(|difference| !self.follower.is_changed(&difference.key));
        verdict(&differences)
    }
}

impl Host for Follower<'_> {
    fn target(&mut self) -> &mut Target {
        self.loader.target()
    }

    fn keep_up(&mut self) -> Result<(), Error> {
        Follower::keep_up(self)
    }

    fn correct_expiry(&mut self, (database, key): &(u64, Bytes), deadline_ms: u64) -> Result<bool, Error> {
        let stored = self.loader.options.hold.stored(deadline_ms).to_string();
        self.loader.target().add_command(*database, vec!["PEXPIREAT".into(), key.clone(), stored.into()])?;
        Ok(true)
    }

    fn is_changed(&self, key: &(u64, Bytes)) -> bool {
        self.loader.changed.as_ref().is_some_and(|changed| changed.contains(key))
    }

    fn repair(&mut self, mut differences: Vec<Difference>) -> Result<Vec<Difference>, Error> {
        let is_wanted = |one: &&Difference| one.is_in_document && !self.is_changed(&one.key);
        let keys: Vec<_> = differences.iter().filter(is_wanted).map(|one| one.key.clone()).collect();
        self.copy_documents(&keys)?;

        differences.retain(|one| !(one.is_in_document && self.is_changed(&one.key)));
        Ok(differences)
    }
}

impl Migration for Verified<'_> {
    const PAUSE_TIME_MAX: Duration = Duration::from_secs(30);

    fn target(&mut self) -> &mut Target {
        self.follower.loader.target()
    }

    fn prepare(&mut self) -> Result<(), Error> {
        self.follower.catch_up()?;
        self.follower.repair_indexes()?;
        let Some(comparer) = &mut self.comparer else { return Ok(()) };
        print_line("comparing all keys before Redis is paused");
        self.follower.loader.changed = Some(Keys::new());
        // Writes from before that would not be among the changed keys.
        self.follower.catch_up()?;
        let search = comparer.search(&mut self.follower)?;
        self.follower.catch_up()?;
        if !search.is_complete {
            return verdict(&search.differences);
        }
        // Some writes affect keys that they do not name, such as `MOVE` and `FLUSHDB`.
        let suspects = search.differences.into_iter().map(|one| one.key).filter(|key| !self.follower.is_changed(key));
        let suspects: Keys = suspects.collect();
        let differences = comparer.different(&mut self.follower, suspects, Depth::Whole)?;
        let differences = self.follower.repair(differences)?;
        self.follower.catch_up()?;
        self.require_explained(differences)?;
        print_line(format_args!("compared {} keys", search.keys_count));
        Ok(())
    }

    fn approach(&mut self) -> Result<(), Error> {
        for _ in 0..ROUNDS_COUNT_MAX {
            let began = Instant::now();
            self.follower.catch_up()?;
            let differences = self.compare_changed()?;
            self.follower.catch_up()?;
            let differences = self.follower.repair(differences)?;
            // They are judged during the pause, when nothing is on its way.
            self.compare_again(differences);
            if began.elapsed() <= ROUND_TIME_MAX {
                break;
            }
        }
        Ok(())
    }

    fn drain(&mut self, primaries: &mut [Primary], are_paused: bool) -> Result<bool, Error> {
        self.follower.drain(primaries)?;
        self.is_paused = are_paused;
        self.drained_count = self.writes_count();
        let differences = self.compare_and_repair()?;
        if !self.is_drained(primaries)? {
            self.compare_again(differences);
            return Ok(false);
        }
        self.require_explained(differences)?;
        if let count @ 1.. = self.follower.copied.len() {
            print_line(format_args!("copied {count} JSON documents again, because they differed"));
        }
        if let Some(comparer) = &self.comparer {
            print_line(format_args!("both sides are equal{}", comparer.caveat()));
        }
        Ok(true)
    }

    fn is_drained(&mut self, primaries: &mut [Primary]) -> Result<bool, Error> {
        self.follower.drain(primaries)?;
        Ok(self.writes_count() == self.drained_count)
    }

    fn finish(&mut self) -> Result<(), Error> {
        self.follower.finish()
    }
}
