//! How a node judges the progress of its archive.

use super::*;

fn archive() -> Archive {
    let address = Address::parse("/archive").expect("a directory");
    let (interval, copy_interval) = (Duration::from_secs(10), Duration::from_secs(3600));
    Archive::new(ArchiveOptions { address, interval, copy_interval, keep: None })
}

fn archived(last: u64, is_restorable: bool) -> Option<Answer> {
    Some(Answer { archived: Position { last: Index::new(last), is_restorable }, ..Answer::default() })
}

#[test]
fn an_archive_is_behind_while_it_lacks_old_entries() {
    let (archive, start) = (archive(), Instant::now());
    for (seconds, answer, applied, expected) in [
        (0, archived(0, false), 5, false),
        (60, archived(5, false), 5, false),
        (61, None, 9, true),
        (62, archived(5, true), 9, false),
        (121, None, 9, false),
        (122, None, 9, true),
        (123, archived(9, true), 9, false),
        (999, None, 9, false),
        (1000, None, 10, false),
    ] {
        archive.hear(answer, Index::new(applied), start + Duration::from_secs(seconds));
        assert_eq!(archive.status().behind, expected, "after {seconds} s");
    }
}

#[test]
fn a_node_whose_task_has_panicked_keeps_saying_so_and_writes_no_more() {
    let archive = archive();
    archive.give_up("a panic".to_owned());
    archive.hear(archived(9, true), Index::new(9), Instant::now());
    let status = archive.status();
    assert_eq!((status.behind, status.problem.as_deref(), archive.can_try()), (true, Some("a panic"), false));
}

#[test]
fn the_index_of_a_restored_node_does_not_count_in_the_cluster_that_it_joins() {
    let (archive, start) = (archive(), Instant::now());
    for (seconds, answer, applied, expected) in [
        (0, None, 9000, false),
        (2, archived(0, false), 5, false),
        (4, archived(5, true), 5, false),
        (100, archived(5, true), 6, false),
        (161, archived(5, true), 6, true),
        (162, archived(6, true), 6, false),
    ] {
        archive.hear(answer, Index::new(applied), start + Duration::from_secs(seconds));
        assert_eq!(archive.status().behind, expected, "after {seconds} s");
    }
}

#[test]
fn a_turn_ends_without_a_leader() {
    let (archive, start) = (archive(), Instant::now());
    let turn = Answer { is_your_turn: true, ..Answer::default() };
    for (seconds, answer, expected) in [(0, Some(turn), true), (9, None, true), (10, None, false), (11, None, false)] {
        archive.hear(answer, Index::ZERO, start + Duration::from_secs(seconds));
        assert_eq!(archive.status().writes, expected, "after {seconds} s");
    }
}

#[test]
fn a_node_believes_a_lower_position_only_if_it_is_verified() {
    let archive = archive();
    for (last, is_verified, expected) in [(9, false, 9), (5, false, 9), (5, true, 5)] {
        let answer = archived(last, true).map(|answer| Answer { is_verified, ..answer });
        archive.hear(answer, Index::new(9), Instant::now());
        assert_eq!(archive.status().last, expected);
    }
}

#[test]
fn each_problem_is_shown_until_it_ends() {
    let archive = archive();
    archive.hear(Some(Answer { is_your_turn: true, ..Answer::default() }), Index::ZERO, Instant::now());
    for (problem, text) in [(Problem::Retention, "locked"), (Problem::Upload, "full"), (Problem::Loss, "gone")] {
        archive.fail(problem, text.to_owned());
    }
    assert_eq!((archive.status().problem.as_deref(), archive.failures_total()), (Some("full; gone; locked"), 3));
    archive.advance(Position { last: Index::new(1), is_restorable: true });
    assert_eq!(archive.status().problem.as_deref(), Some("full; locked"));
    archive.hear(Some(Answer::default()), Index::ZERO, Instant::now());
    assert_eq!(archive.status().problem.as_deref(), Some("full"), "retention is up to the next writer");
    archive.clear(Problem::Upload);
    assert_eq!(archive.status().problem, None);
}

#[test]
fn a_failure_waits_before_the_next_attempt() {
    let archive = archive();
    archive.rest(Duration::from_secs(3600));
    assert!(!archive.can_try());
    archive.rest(Duration::ZERO);
    assert!(archive.can_try());
}
