//! Collections in checkpoints and backups.

use super::model::Model;
use super::*;
use crate::Space;
use crate::base::kind::Kind;
use crate::base::score::Score;
use crate::checkpoint::format::BLOCK_BYTES;
use crate::keyspace::item::Item;
use crate::keyspace::loading::Loading;
use crate::storage::corruption::Corruption;
use crate::storage::{large, packed};

#[test]
fn collections_span_many_blocks_in_any_space() {
    let names: Vec<Vec<u8>> = (0..200).map(|number| format!("{number:01000}").into_bytes()).collect();
    let mut replica = Replica::new();
    for (kind, space) in KINDS.into_iter().zip([0, 0, 3, 4]) {
        replica.run(&add(kind, &[kind as u8], slices(&names)).in_space(Space::new(space)));
    }
    assert!(backup_of(replica.store.view()).count() > 12);
    check_copies(&replica.store);
}

/// Each of these elements ends a block. Some are longer than any key of the store.
#[test]
fn a_backup_continues_after_the_last_element_whatever_follows() {
    let long = [vec![1; BLOCK_BYTES + 9], vec![2; BLOCK_BYTES + 9]];
    for kind in KINDS {
        for (expired, live) in [(None, None), (Some(b"l"), None), (Some(b"l"), Some(b"m")), (Some(b"a"), Some(b"l"))] {
            let mut replica = Replica::new();
            for key in [Some(b"k"), expired, live].into_iter().flatten() {
                replica.run(&add(kind, key, slices(&long)));
            }
            expired.into_iter().for_each(|key| drop(replica.run(&expire_at(key, 5))));
            let view = replica.store.view().at(5);
            let restored = from_backup(view.clone());
            assert_eq!(restored.len(), 1 + u64::from(live.is_some()));
            assert!(Model::of(&restored) == Model::of(&view), "{kind:?}, {expired:?}, {live:?}");
        }
    }
}

#[test]
fn a_flipped_bit_in_an_element_is_found() {
    for (kind, count) in KINDS.into_iter().flat_map(|kind| [(kind, 5), (kind, 200)]) {
        let mut store = Replica::with(kind, count).store;
        store.state.tree.unguarded().flip_bit(b"k", 0);
        assert_ne!(store.audited_digest(), store.digest());
        assert_eq!(store.audit_slice(b"", 1).err(), Some(Corruption::Pairs), "{kind:?} of {count}");
        assert!(checkpoint::write(&store, &CheckpointMeta::default(), &mut Vec::new()).is_err());
        let mut backup = backup_of(store.view());
        backup.by_ref().for_each(drop);
        assert_eq!(backup.corruption(), Some(Corruption::Pairs));
    }
}

#[test]
fn invalid_elements_are_refused() {
    let loads = |kind: Kind, elements: &[(&[u8], &[u8])]| {
        let mut loading = Loading::new(Replica::new().store.view());
        let stored = StoredValueRef::new(b"", Default::default(), Index::ZERO, None).with_kind(kind);
        let elements = elements.iter().map(|(key, value)| Item::Element(key, value, None));
        [Item::Pair(b"k", stored)].into_iter().chain(elements).all(|item| loading.push(Space::ZERO, item))
            && loading.close_collection()
    };
    let (named, zero, one) = (large::element::name_key(b"m"), Score::ZERO.key(b"m"), Score::ONE.key(b"m"));
    assert!(loads(Kind::Hash, &[(&named, b"v")]) && loads(Kind::Set, &[(&named, b"")]));
    assert!(loads(Kind::List, &[(&[1; 8], b"v")]) && loads(Kind::SortedSet, &[(&one, b"")]));
    assert!(!loads(Kind::String, &[(&named, b"")]), "a string has no elements");
    assert!(!loads(Kind::Hash, &[]), "it is empty");
    assert!(!loads(Kind::Hash, &[(b"0000m", b"v")]), "the hash of the name is wrong");
    assert!(!loads(Kind::Set, &[(&named, b"v")]), "a member has no value");
    assert!(!loads(Kind::List, &[(&[1; 7], b"v")]), "the label is too short");
    assert!(!loads(Kind::List, &[(&[2; 8], b"v"), (&[1; 8], b"v")]), "they are out of order");
    assert!(!loads(Kind::SortedSet, &[(&[0xff; 9], b"")]), "the score is not a number");
    assert!(!loads(Kind::SortedSet, &[(&zero, b""), (&one, b"")]), "a member has two scores");
}

#[test]
fn invalid_packed_collections_are_refused() {
    assert!(packed::is_valid(b"\x01\x02\x01b\x00\x01a\x01v"));
    let invalid: [&[u8]; _] = [
        b"\x01",
        b"\x01\x00",
        b"\x00\x01\x00\x00",
        b"\x05\x01\x00\x00",
        b"\x01\x02\x01a\x00",
        b"\x01\x01\x01a\x00\x00",
        b"\x01\x02\x01a\x00\x01a\x01v",
        b"\x02\x01\x01a\x00",
        b"\x03\x01\x01a\x01v",
        b"\x04\x01\x01a\x00",
        b"\x04\x02\x09\x80\0\0\0\0\0\0\0b\x00\x09\x80\0\0\0\0\0\0\0a\x00",
    ];
    invalid.into_iter().for_each(|bytes| assert!(!packed::is_valid(bytes), "{bytes:?}"));
}
