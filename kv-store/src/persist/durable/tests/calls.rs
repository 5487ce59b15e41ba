//! The everyday calls.

use std::time::Duration;

use super::*;
use crate::{Transaction, TransactionOutcome, Version};

fn version(index: u64) -> Version {
    Version { index: Index::new(index), op: 0 }
}

#[test]
fn each_call_does_what_its_name_says() {
    let fixture = Fixture::new();
    let (store, _) = fixture.open(SMALL).unwrap();
    assert_eq!(store.put_versioned(b"page", b"one").unwrap(), version(1));
    assert_eq!(store.compare_and_set(b"page", version(1), b"two").unwrap(), Some(version(2)));
    assert_eq!(store.compare_and_set(b"page", version(1), b"late").unwrap(), None);
    assert_eq!(store.compare_and_set(b"new", Version::default(), b"").unwrap(), Some(version(4)));
    let stored = store.get_stored(b"page").unwrap();
    assert_eq!((&stored.value[..], stored.version, stored.created), (&b"two"[..], version(2), Index::new(1)));

    assert!(!store.put_if(b"page", b"", Condition::IfAbsent).unwrap());
    assert_eq!(store.increment(b"visits", 2).unwrap(), 2);
    assert!(matches!(store.increment(b"page", 1), Err(DurableError::Refused(Outcome::NotAnInteger))));

    fixture.at(1_000);
    store.put_with_ttl(b"lock", b"", Duration::from_millis(500)).unwrap();
    assert_eq!(store.get_stored(b"lock").unwrap().deadline_ms, Some(1_500));
    fixture.at(1_500);
    let take = Transaction::new().if_absent(b"lock").put(b"lock", b"mine");
    assert!(store.transact(&take).unwrap().is_done(), "it has expired");
    assert!(matches!(store.transact(&take).unwrap(), TransactionOutcome::Refused { condition: 0, .. }));

    for key in ["user:1", "user:2", "user:3", "user;"] {
        store.put(key.as_bytes(), b"").unwrap();
    }
    let page = store.scan_prefix(b"user:", b"", 2);
    assert_eq!((page.pairs.len(), page.next), (2, Some("user:3".into())));
    assert_eq!(store.delete_prefix(b"user:").unwrap(), 3);
    assert_eq!((store.get(b"user:1"), store.get(b"user;")), (None, Some("".into())));
    store.close().unwrap();
}

#[test]
fn every_put_reports_a_full_store() {
    let fixture = Fixture::new();
    let (store, _) = fixture.open(SMALL).unwrap();
    store.apply(&Op::SetMemoryLimit { bytes: Some(10) }).unwrap();
    let refused = [
        store.put(b"k", b"v").err(),
        store.put_versioned(b"k", b"v").err(),
        store.put_with_ttl(b"k", b"v", Duration::from_secs(1)).err(),
        store.compare_and_set(b"k", Version::default(), b"v").err(),
        store.increment(b"k", 1).err(),
    ];
    assert!(refused.iter().all(|error| matches!(error, Some(DurableError::OutOfMemory))), "{refused:?}");
    store.close().unwrap();
}

/// The log of an earlier release has range conditions with such sums, and they must hold again.
#[test]
fn a_large_value_has_the_sum_that_it_had_before_level_4() {
    let fixture = Fixture::new();
    let (store, _) = fixture.open(SMALL).unwrap();
    let value = [7; crate::storage::chunks::CHUNKED_BYTES_MIN];
    let put = Op::Put {
        key: b"k",
        value: &value,
        condition: Condition::Always,
        deadline: Expiry::None,
        want_previous: false,
    };
    store.apply(&put).unwrap();
    let view = store.view();
    let mut earlier = Store::new(*view.secret().bytes());
    earlier.set_level(3);
    earlier.apply(Index::new(1), view.clock_ms(), &put.encode().unwrap());
    assert_eq!(view.range_digest(b"", None), earlier.range_digest(b"", None));
    store.close().unwrap();
}
