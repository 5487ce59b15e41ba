//! Switches on each known mistake and checks that a test finds it. Without a mistake, the same
//! tests must pass.

use std::panic::{AssertUnwindSafe, catch_unwind};

use proptest::strategy::{Strategy, ValueTree};
use proptest::test_runner::{Config, TestRng, TestRunner};

use super::model::{HistoryStep, step};
use super::{damage, new_file, power, scrub, torn};
use crate::format::{BatchHeader, SECTOR_BYTES};
use crate::planted::{Mistake, PLANTED};

/// Runs a test with one seed after the other until it fails. Returns the failing seed.
fn runs_until_found(mistake: Mistake, seeds: u64, test: impl Fn(u64)) -> Option<u64> {
    PLANTED.set(Some(mistake));
    let found = (0..seeds).find(|seed| catch_unwind(AssertUnwindSafe(|| test(*seed))).is_err());
    PLANTED.set(None);
    found
}

fn expect_found(mistake: Mistake, seeds: u64, test: impl Fn(u64)) {
    if seeds > 1 {
        // The test must pass without the mistake. Tests with a single seed run elsewhere without
        // mistakes.
        (0..20).for_each(&test);
    }
    let found = runs_until_found(mistake, seeds, test);
    assert!(found.is_some(), "{mistake:?} was not found in {seeds} runs");
}

/// A random history with power loss and failed syncs.
fn life(seed: u64) {
    let mut bytes = [0; 32];
    bytes[..8].copy_from_slice(&seed.to_le_bytes());
    let rng = TestRng::from_seed(proptest::test_runner::RngAlgorithm::ChaCha, &bytes);
    let mut runner = TestRunner::new_with_rng(Config::default(), rng);
    let steps = proptest::collection::vec(step(), 1..80).new_tree(&mut runner).expect("no filters").current();
    power::Life::new(seed, if seed.is_multiple_of(2) { 0 } else { 16 << 10 }).run(&steps);
}

/// The same with a history that fills and purges segments all the time.
fn recycling_life(seed: u64) {
    let append = HistoryStep::Append { count: 3, payload_bytes: 9000, state: Some(1) };
    let round = [append, HistoryStep::TruncatePrefix { ahead: 19 }, HistoryStep::Sync];
    power::Life::new(seed, 0).run(&round.repeat(20));
}

#[test]
fn no_sync() {
    expect_found(Mistake::NoSync, 100, life);
}

#[test]
fn a_new_file_that_is_not_synced() {
    expect_found(Mistake::NewFileNotSynced, 20, new_file::publish_and_lose_power);
}

#[test]
fn a_sealed_segment_that_is_not_synced() {
    expect_found(Mistake::SealedSegmentNotSynced, 1000, life);
}

#[test]
fn a_checksum_that_omits_the_length() {
    let every_byte_of_a_header = |_| {
        let dir = tempfile::tempdir().unwrap();
        damage::history(dir.path());
        let bytes = std::fs::read(&super::segments(dir.path())[0]).unwrap();
        let salt = u64::from_le_bytes(bytes[damage::batch(0) + 8..][..8].try_into().unwrap());
        for at in 0..SECTOR_BYTES {
            let mut header = bytes[damage::batch(0)..][..SECTOR_BYTES].to_vec();
            header[at] ^= 1;
            assert!(BatchHeader::decode(&header, salt).is_err(), "byte {at}");
        }
    };
    expect_found(Mistake::ChecksumOmitsLength, 20, every_byte_of_a_header);
}

#[test]
fn a_recycled_segment_that_is_not_overwritten() {
    expect_found(Mistake::RecycledAsItIs, 1000, life);
}

#[test]
#[ignore = "searches for a planted mistake"]
fn a_recycled_segment_under_its_old_name() {
    expect_found(Mistake::RecycledUnderItsOldName, 3000, recycling_life);
}

#[test]
fn an_opening_that_rewrites_no_batches() {
    expect_found(Mistake::OpenedWithoutWritingAgain, 3000, life);
}

#[test]
#[ignore = "searches for a planted mistake"]
fn an_opening_that_does_not_rewrite_the_header() {
    expect_found(Mistake::OpenedWithoutWritingTheHeaderAgain, 3000, life);
}

#[test]
#[ignore = "searches for a planted mistake"]
fn erased_by_zeros() {
    expect_found(Mistake::ErasedByZeros, 300, power::interrupt_an_erasure_and_open_again);
}

#[test]
fn cut_but_not_erased() {
    expect_found(Mistake::CutButNotErased, 1, |_| damage::cut_batches_stay_cut_if_later_headers_are_lost());
}

#[test]
fn a_damaged_last_batch_taken_for_torn() {
    expect_found(Mistake::DamagedTakenForTorn, 1, |_| damage::a_corrupt_last_batch_is_reported_and_not_cut());
}

#[test]
#[ignore = "searches for a planted mistake"]
fn damage_taken_for_the_end() {
    expect_found(Mistake::DamagedTakenForTheEnd, 1, |_| damage::every_flipped_byte_is_harmless_or_reported());
}

#[test]
fn a_repair_with_a_copy_of_a_replaced_entry() {
    expect_found(Mistake::RepairedByReplacedEntry, 1, |_| scrub::copies_of_replaced_entries_are_left_out());
}

/// The opposite mistake: a torn write reported as corruption would need an operator after a power
/// loss.
#[test]
fn torn_writes_are_not_reported_as_damage() {
    torn::a_write_with_one_missing_sector_is_cut();
}
