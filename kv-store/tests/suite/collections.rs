//! The state hash of collections. This is no unit test, because those give lists other labels.

use kv_store::values::End;
use kv_store::values::hash::HashOp;
use kv_store::values::list::ListOp;
use kv_store::values::set::SetOp;
use kv_store::values::sorted_set::{Score, SortedSetOp};
use kv_store::{Index, Store};

/// If this fails, replicas of different releases disagree about their state or the memory limit.
#[test]
fn golden_state_hash_and_size_of_both_forms() {
    check_golden(8, ("aa3ed51b3f47aef91bb0a06e51165eb750eb129b58e005147323790493efcf57", 27_888));
    check_golden(Store::LEVEL_MAX, ("56f4386dcb586b8eb6a7b9b7dcca96011b4e0cf346de747c80c17b192cc0778f", 20_731));
}

fn check_golden(level: u16, expected: (&str, u64)) {
    let mut store = Store::new([7; 32]);
    store.set_level(level);
    let numbers: Vec<String> = (0..200).rev().map(|number| number.to_string()).collect();
    let mut ops = Vec::new();
    for (count, [hash, list, set, sorted]) in [(5, [b"h", b"l", b"s", b"z"]), (200, [b"H", b"L", b"S", b"Z"])] {
        let names = || numbers[..count].iter().map(String::as_bytes);
        let members = names().zip([Score::ONE, Score::ZERO].into_iter().cycle()).collect();
        ops.extend([
            HashOp::Set { fields: names().zip(names().rev()).collect(), if_absent: false }.on(hash),
            ListOp::Push { end: End::Front, values: names().collect(), if_present: false }.on(list),
            SetOp::Add { members: names().collect() }.on(set),
            SetOp::Pop { count: 2, seed: 9 }.on(set),
            SortedSetOp::Add { members, condition: Default::default() }.on(sorted),
        ]);
        // The labels beside the pivot run out.
        ops.extend((0..40).map(|_| ListOp::Insert { side: End::Back, pivot: b"197", value: b"v" }.on(list)));
    }
    for (index, op) in (1..).zip(&ops) {
        assert!(!store.apply(Index::new(index), 0, &op.encode().unwrap()).is_failure());
    }
    let hash = crate::hex(&store.digest());
    assert_eq!((&hash[..], store.memory_bytes()), expected);
}
