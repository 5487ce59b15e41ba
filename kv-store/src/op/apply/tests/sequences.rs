//! Ops that span several entries take effect together or not at all.

use super::*;

/// Three parts, each of which appends its letter to the value of `k`.
fn parts(letters: &[u8; 3]) -> Vec<Vec<u8>> {
    let ops: Vec<_> = letters.chunks(1).map(|value| Op::Append { key: b"k", value }.encode().unwrap()).collect();
    Op::encode_parts(&ops, 1)
}

#[test]
fn the_last_part_runs_all() {
    let (mut replica, parts) = (Replica::new(), parts(b"abc"));
    let before_bytes = replica.store.memory_bytes();
    for part in &parts[..2] {
        assert_eq!((replica.run_bytes(part), replica.value(b"k")), (Outcome::NotDone, None));
    }
    assert_eq!(replica.store.parts_of(&parts[2]).unwrap().ops().count(), 3);
    assert_eq!((replica.run_bytes(&parts[2]), replica.value(b"k")), (Outcome::Done, Some(&b"abc"[..])));
    assert_eq!(replica.run_bytes(&parts[2]), Outcome::Invalid, "only once");
    replica.run(Op::Clear);
    assert_eq!(replica.store.memory_bytes(), before_bytes);
}

#[test]
fn a_sequence_with_a_missing_or_repeated_part_does_nothing() {
    for order in [&[2][..], &[1, 2], &[0, 2], &[1, 0, 2], &[0, 1, 0, 2]] {
        let (mut replica, parts) = (Replica::new(), parts(b"abc"));
        let last = order.iter().map(|at| replica.run_bytes(&parts[*at])).last();
        assert_eq!((last, replica.value(b"k")), (Some(Outcome::Invalid), None), "{order:?}");
    }
}

#[test]
fn a_sequence_that_was_cut_short_is_dropped() {
    let (mut replica, cut, next) = (Replica::new(), parts(b"abc"), parts(b"xyz"));
    cut[..2].iter().chain(&next).for_each(|part| drop(replica.run_bytes(part)));
    assert_eq!(replica.value(b"k"), Some(&b"xyz"[..]));

    let before_bytes = replica.store.memory_bytes();
    cut[..2].iter().for_each(|part| drop(replica.run_bytes(part)));
    replica.clock_ms += 1000;
    assert_eq!(replica.run_bytes(&cut[2]), Outcome::Invalid);
    assert_eq!(replica.store.memory_bytes(), before_bytes);
}

#[test]
fn a_checkpoint_between_two_parts_has_the_earlier_ones() {
    let (mut replica, parts) = (Replica::new(), parts(b"abc"));
    parts[..2].iter().for_each(|part| drop(replica.run_bytes(part)));
    replica.restart();
    assert_eq!((replica.run_bytes(&parts[2]), replica.value(b"k")), (Outcome::Done, Some(&b"abc"[..])));
}
