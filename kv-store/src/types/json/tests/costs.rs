//! The cost of a change follows the change, and not the document.

use super::*;
use crate::base::work::hashed_bytes;
use crate::description::{Piece, changes_in};
use crate::keyspace::journal::mutation::Mutation;

/// The most bytes that one of some small changes hashes, in a document with so many records.
fn most_hashed_bytes(count: usize) -> u64 {
    let records = vec![r#"{"n":1,"s":"text"}"#; count].join(",");
    let members: Vec<String> = (0..count).map(|at| format!(r#""m{at}":1"#)).collect();
    let text = format!(r#"{{"list":[{records}],"map":{{{}}},"text":"{}"}}"#, members.join(","), "x".repeat(10 * count));
    let mut replica = Replica::with(&text);
    replica.store.record_mutations(true);
    let items = binary("[2]");
    let changes = [
        (format!("list/{}/n", count / 2), JsonChange::Add(1.into())),
        ("list".to_owned(), JsonChange::Insert { index: None, items: items.as_ref() }),
        ("list".to_owned(), JsonChange::Insert { index: Some(count as i64 / 2), items: items.as_ref() }),
        ("list".to_owned(), JsonChange::Pop(0)),
        ("map/new".to_owned(), JsonChange::set(items.as_ref())),
        ("map/m7".to_owned(), JsonChange::Remove),
        ("text".to_owned(), JsonChange::Append("more")),
    ];
    let hashed = changes.map(|(at, change)| {
        let command = JsonOp::At { path: path(&at).as_ref(), change }.on(KEY).encode().unwrap();
        hashed_bytes(|| assert!(!replica.store.apply(Index::new(9), 0, &command).is_failure()))
    });
    for mutation in replica.store.take_mutations() {
        let Mutation::Key { edit, .. } = mutation else { panic!("{mutation:?}") };
        let pieces = changes_in(&edit).expect("the journal has the change");
        assert!(matches!(&pieces[..], [Piece::Json(piece)] if piece.as_bytes().len() < 30), "{pieces:?}");
    }
    hashed.into_iter().max().unwrap()
}

#[test]
fn a_change_hashes_about_as_much_in_a_document_that_is_a_hundred_times_as_large() {
    let [small, large] = [100, 10_000].map(most_hashed_bytes);
    assert!(large < 3 * small, "{small} and {large} bytes");
}

#[test]
fn a_double_takes_eight_bytes() {
    let doubles: Vec<f64> = (1..=1536).map(|at| f64::from(at).sin() / 40.0).collect();
    assert_eq!(binary(&format!("{doubles:?}")).0.len(), 3 + 8 * 1536);
}
