use std::iter;

use super::*;
use crate::planted::assert_found;
use crate::types::Term;

/// Outcomes are texts, like receipts. One of an even length is encoded.
pub(super) const TEXTS: Codec<String> = Codec {
    copy: |text| Some(text.clone()),
    encode: |text, out| {
        out.extend(text.bytes());
        text.len().is_multiple_of(2)
    },
    decode: |bytes| String::from_utf8(bytes.to_vec()).ok(),
};

struct Kept(KeptNotes<String>, Instant);

impl Kept {
    fn after_entry(last: u64) -> Kept {
        let mut notes = KeptNotes::new(TEXTS);
        notes.begin_after(Index::new(last));
        Kept(notes, Instant::now())
    }

    fn add_receipt(&mut self, submission: (u64, u64), index: u64, note: Option<&str>) {
        self.add(Executed::with_receipt(submission, Index::new(index), note.map(str::as_bytes)));
    }

    /// The label differs in four bytes from one entry to the next, like a digest.
    fn add_outcome(&mut self, (owner, first, position): (u64, u64, u16), index: u64, (text, bytes): (&str, u64)) {
        let mut label = Label::default();
        label[4..8].fill(index as u8);
        let ownership = Ownership { term: Term::new(1), owner, first, position, label };
        self.add(Executed::owned(ownership, Index::new(index), Some((text.to_owned(), bytes))));
    }

    fn add(&mut self, command: Executed<String>) {
        self.0.add(iter::once(command), self.1);
        assert!(self.0.bytes() <= self.0.limit());
    }

    fn of(&mut self, owner: u64, last: u64) -> Option<String> {
        let text = |note| match note {
            Note::Receipt(note) => String::from_utf8_lossy(&note).into_owned(),
            Note::Outcome { request, outcome, .. } => format!("{request}:{outcome} "),
        };
        Some(self.0.after(owner, Index::new(last), self.1)?.into_iter().map(text).collect())
    }
}

#[test]
fn an_owner_gets_the_notes_of_its_last_request_or_learns_that_they_are_incomplete() {
    assert_eq!(Kept(KeptNotes::new(TEXTS), Instant::now()).of(1, 9), None);

    let mut kept = Kept::after_entry(4);
    for (request, index, note) in [((1, 0), 5, "first"), ((2, 0), 6, "other"), ((1, 3), 7, "a"), ((1, 3), 8, "b")] {
        kept.add_receipt(request, index, Some(note));
    }
    assert_eq!([3, 4, 7, 8].map(|last| kept.of(1, last)), [None, Some("ab".into()), Some("b".into()), Some("".into())]);

    kept.add_receipt((1, 3), 9, None);
    assert_eq!([8, 9].map(|last| kept.of(1, last)), [None, Some("".into())]);
}

#[test]
fn the_outcomes_of_a_submission_stay_together() {
    let mut kept = Kept::after_entry(0);
    kept.add_receipt((1, 0), 1, Some("earlier"));
    kept.add_outcome((1, 4, 0), 2, ("a", 1));
    kept.add_outcome((1, 4, 2), 3, ("b", 1));
    assert_eq!(kept.of(1, 0).as_deref(), Some("4:a 6:b "));
    kept.add_outcome((1, 7, 0), 4, ("c", 1));
    assert_eq!(kept.of(1, 0).as_deref(), Some("7:c "));
}

#[test]
fn notes_end_by_age_and_then_count_as_missing() {
    let mut kept = Kept::after_entry(0);
    kept.add_receipt((1, 0), 5, Some("note"));
    kept.1 += AGE_MAX;
    assert_eq!(kept.of(1, 0).as_deref(), Some("note"));
    kept.1 += Duration::from_secs(1);
    assert_eq!([0, 5].map(|last| kept.of(1, last)), [None, Some("".into())]);
}

#[test]
fn outcomes_end_by_the_size_of_what_they_share_and_then_count_as_missing() {
    assert_found(Mistake::DroppedNotesPassForNone, "Some", || {
        let mut kept = Kept::after_entry(0);
        kept.0.set_limit(20_000);
        for owner in 1..=3 {
            kept.add_outcome((owner, 0, 0), owner, ("large", 10_000));
        }
        assert_eq!(kept.of(1, 0), None);
        assert_eq!(kept.of(3, 0).as_deref(), Some("0:large "));
    });
}

#[test]
fn an_outcome_above_the_limit_is_missing_only_for_its_owner() {
    let mut kept = Kept::after_entry(0);
    kept.0.set_limit(20_000);
    kept.add_outcome((1, 0, 0), 1, ("small", 1));
    for first in 0..3 {
        kept.add_outcome((2, first, 0), 2 + first, ("huge", OUTCOME_BYTES_MAX + 1));
    }
    assert_eq!([1, 2].map(|owner| kept.of(owner, 0)), [Some("0:small ".into()), None]);
}

#[test]
fn a_small_outcome_takes_few_bytes() {
    let mut kept = Kept::after_entry(0);
    for position in 0..4000 {
        kept.add_outcome((1, 0, position), 1 + u64::from(position), ("ok", 2));
    }
    assert!(kept.0.bytes() < 4000 * 14, "{}", kept.0.bytes());
    assert_eq!(kept.of(1, 3999).as_deref(), Some("3999:ok "));
}

#[test]
fn heavy_owners_lose_only_their_own_notes() {
    let mut kept = Kept::after_entry(0);
    kept.0.set_limit(1 << 20);
    kept.add_outcome((1, 0, 0), 1, ("ok", 2));
    kept.add_outcome((2, 0, 0), 2, ("medium!", 10_000));
    for number in 0..100 {
        kept.add_outcome((3, 0, number), 3 + 2 * u64::from(number), ("large", 300_000));
        kept.add_outcome((10 + u64::from(number), 0, 0), 4 + 2 * u64::from(number), ("large", 300_000));
    }

    assert_eq!([3, 10].map(|heavy| kept.of(heavy, 0)), [None, None]);
    assert_eq!([1, 2, 4].map(|owner| kept.of(owner, 0).expect("they are kept")), ["0:ok ", "0:medium! ", ""]);

    kept.add_outcome((3, 100, 0), 300, ("ok", 2));
    assert_eq!(kept.of(3, 0).as_deref(), Some("100:ok "), "the lost notes were of an earlier submission");
}

#[test]
fn many_small_owners_displace_the_oldest_of_them_and_no_large_one() {
    assert_found(Mistake::DroppedNotesPassForNone, "Some", || {
        let mut kept = Kept::after_entry(0);
        kept.0.set_limit(100_000);
        for owner in 1..=2000 {
            let outcome = if owner == 1900 { ("large", 30_000) } else { ("ok", 2) };
            kept.add_outcome((owner, 0, 0), owner, outcome);
        }

        assert_eq!(kept.of(1, 0), None);
        assert_eq!([1900, 2000].map(|owner| kept.of(owner, 1899).expect("they are kept")), ["0:large ", "0:ok "]);
    });
}
