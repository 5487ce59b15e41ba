//! The cost of a change follows the change, and not the document.

use super::*;
use crate::base::work::hashed_bytes;
use crate::description::{Piece, Written, changes_in};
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

#[test]
fn the_journal_has_the_whole_document_if_its_changes_would_be_longer() {
    let name = "n".repeat(9000);
    let mut replica = Replica::with(&format!(r#"{{"{name}":{{}}}}"#));
    replica.store.record_mutations(true);
    let members: Vec<String> = (0..300).map(|at| format!(r#""{at}":{at}"#)).collect();
    replica.change(&name, JsonChange::Merge(binary(&format!("{{{}}}", members[..2].join(","))).as_ref()));
    replica.run(&Op::Append { key: b"other", value: b"v" });
    let patch = binary(&format!("{{{}}}", members.join(",")));
    replica.change(&name, JsonChange::Merge(patch.as_ref()));
    let pieces_count = |mutation| match mutation {
        Mutation::Key { key, edit, .. } if key == KEY => Some(changes_in(&edit).map(|pieces| pieces.len())),
        _ => None,
    };
    assert_eq!(Vec::from_iter(replica.store.take_mutations().into_iter().filter_map(pieces_count)), [Some(2), None]);
}

#[test]
fn the_final_value_of_a_large_document_is_its_changes() {
    let mut replica = Replica::with(&numbers(500));
    let mut copy = Replica::with(&numbers(500));
    replica.store.record_mutations(true);
    replica.set("7", "null");
    replica.change("", JsonChange::Pop(0));
    let mut written = Written::default();
    for mutation in replica.store.take_mutations() {
        let Mutation::Key { edit, .. } = mutation else { panic!("{mutation:?}") };
        written.add(edit);
    }
    let mut ops_count = 0;
    for edit in written.final_edits(replica.store.get(KEY).unwrap()) {
        let mutation = Mutation::Key { space: Default::default(), key: KEY.into(), edit };
        let mut run = |op: Op<'_>| {
            ops_count += 1;
            if copy.run(&op).is_failure() { Err(()) } else { Ok(()) }
        };
        mutation.for_each_op(0, &mut run).unwrap();
    }
    assert_eq!((ops_count, copy.text()), (2, replica.text()));
}
