//! The cost of a change follows the change, and not the document.

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;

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

/// Runs one op for all these paths, and on another replica one for each, in the same order. Checks
/// that the states are equal, and returns how many bytes the two have hashed.
fn hashed_together_and_apart(text: &str, mut paths: Vec<Path>, change: JsonChange<'_>) -> [u64; 2] {
    paths.sort_by(|a, b| b.as_ref().cmp(&a.as_ref()));
    let together = vec![JsonOp::AtEach { paths: paths.iter().map(Path::as_ref).collect(), change }];
    let apart = paths.iter().map(|path| JsonOp::At { path: path.as_ref(), change }).collect();

    let [together, apart] = [together, apart].map(|ops| {
        let mut replica = Replica::with(text);
        let bytes = hashed_bytes(|| {
            for op in ops {
                assert!(!replica.store.apply(Index::new(9), 0, &op.on(KEY).encode().unwrap()).is_failure());
            }
        });
        (bytes, (replica.text(), replica.store.memory_bytes(), replica.store.digest()))
    });
    assert_eq!(together.1, apart.1, "{change:?} in {text}");
    [together.0, apart.0]
}

#[test]
fn a_page_is_stored_once_for_all_its_numbers() {
    let text = format!("[{}]", ["1"; 1200].join(","));
    let paths = (0..1200).map(|index| path(&index.to_string())).collect();
    let [together, apart] = hashed_together_and_apart(&text, paths, JsonChange::Add(1.into()));
    assert!(5 * together < apart, "{together} and {apart} bytes");
}

fn rows() -> impl Strategy<Value = Vec<String>> {
    let node = format!(r#"{{"n":63,"a":{}}}"#, numbers(50));
    let rows = ["1", "63", "9000", "0.5", "true", "null", r#"{"n":63}"#, r#"{"a":[1,63],"n":true}"#, "[[2],63]", &node];
    vec(select(rows.map(String::from).to_vec()), 40)
}

fn paths_in_rows() -> impl Strategy<Value = Vec<Path>> {
    let below = select(vec!["", "", "n", "a/0", "a/1", "a/-1", "a/40", "0/0", "1"]);
    let steps = (select(vec!["x", "y"]), -2..42, below);
    vec(steps.prop_map(|(array, index, below)| path(&format!("{array}/{index}/{below}"))), 200..300)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// The pages are replicated state, and earlier releases have stored each change by itself.
    #[test]
    fn changes_in_open_pages_give_the_same_pages(rows in rows(), paths in paths_in_rows(), change in 0..4usize) {
        let half = Number::of_double(0.5).unwrap();
        let changes = [JsonChange::Add(1.into()), JsonChange::Add(half), JsonChange::Multiply(0.into()), JsonChange::Toggle];
        hashed_together_and_apart(&format!(r#"{{"x":[{0}],"y":[{0}]}}"#, rows.join(",")), paths, changes[change]);
    }
}
