//! The faster hash and defragmentation as options of a durable store.

use std::time::{Duration, Instant};

use kv_store::integrity::{HASH_FUNCTION_SETTING, HashFunction};
use kv_store::{DurableOptions, DurableStore, Op};

use crate::documents::{Result, open};

fn options() -> DurableOptions {
    let mut options = DurableOptions::default();
    options.segment_bytes = 1 << 20;
    options
}

#[test]
fn a_new_store_has_the_faster_hash_unless_it_chooses_another() -> Result {
    let dir = tempfile::tempdir()?;
    open(dir.path())?.put(b"k", b"v")?;
    let digest = open(dir.path())?.view().digest();
    for source in ["log", "checkpoint"] {
        let store = open(dir.path())?;
        assert_eq!((store.view().hash_function(), store.view().digest()), (HashFunction::Highway, digest), "{source}");
        store.checkpoint()?;
    }

    open(dir.path())?.apply(&Op::SetSetting { name: HASH_FUNCTION_SETTING, value: Some(b"sha256"), is_rule: false })?;
    assert_eq!(open(dir.path())?.view().hash_function(), HashFunction::Sha256);
    Ok(())
}

#[test]
fn an_existing_store_keeps_its_hash_and_a_restored_one_has_the_faster() -> Result {
    let dir = tempfile::tempdir()?;
    let [old, restored, backup] = ["old", "restored", "backup"].map(|name| dir.path().join(name));
    let mut slow = options();
    slow.uses_fast_hash = false;
    DurableStore::open(&old, slow)?.0.put(b"k", b"v")?;
    let digest = DurableStore::open(&old, slow)?.0.view().digest();

    let (store, _) = DurableStore::open(&old, DurableOptions::recommended())?;
    assert_eq!((store.view().hash_function(), store.view().digest()), (HashFunction::Sha256, digest));

    store.backup(&backup)?;
    DurableStore::restore(&restored, &mut std::fs::File::open(&backup)?)?;
    assert_eq!(open(&restored)?.view().hash_function(), HashFunction::Highway);
    Ok(())
}

#[test]
fn data_is_moved_when_memory_is_wasted() -> Result {
    let dir = tempfile::tempdir()?;
    let (store, _) = DurableStore::open(dir.path(), options())?;
    store.put(b"k", b"v")?;
    let address = || store.view().get(b"k").expect("present").value.as_ptr();

    // Linux reports the ballast. On other systems, only data that has shrunk counts as waste.
    let _ballast = std::hint::black_box(vec![1_u8; 32 << 20]);
    let first = address();
    let in_other_space = |op: Op<'_>| store.apply(&op.in_space(kv_store::Space::new(1)));
    let started = Instant::now();
    while address() == first {
        assert!(started.elapsed() < Duration::from_secs(60), "nothing was moved");
        if store.view().data_bytes() > 1 << 20 {
            in_other_space(Op::Clear)?;
        } else {
            for key in [b"a", b"b", b"c"] {
                in_other_space(Op::SetRange { key, offset: 7 << 20, value: b"v" })?;
            }
        }
        std::thread::sleep(Duration::from_millis(1200));
    }
    assert_eq!(store.get(b"k").expect("present"), "v");
    Ok(())
}
