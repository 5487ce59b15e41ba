//! Backups of a durable store, and those of a cluster in one.

use std::fs::{self, File};
use std::time::Duration;

use kv_store::backup::{self, Backup};
use kv_store::values::hash::HashOp;
use kv_store::{DurableError, DurableStore, EntryId, Index, Op, Space, Store, Term};

use crate::documents::{Result, open};

#[test]
fn a_restored_store_has_all_data_and_uses_no_version_again() -> Result {
    let dir = tempfile::tempdir()?;
    let [old, new, file] = ["old", "new", "backup"].map(|name| dir.path().join(name));
    let store = open(&old)?;
    store.put_with_ttl(b"session", b"ada", Duration::from_secs(3600))?;
    store.document("d").set(r#"{"n":1}"#)?;
    store.queue("jobs", Duration::from_secs(30)).push("resize")?;
    store.apply(&Op::Increment { key: b"n", by: 1 }.in_space(Space::new(3)))?;
    store.apply(&Op::SetSetting { name: b"greeting", value: Some(b"hello"), is_rule: false })?;
    let written = store.backup(&file)?;
    store.put(b"later", b"lost")?;

    assert_eq!(DurableStore::restore(&new, &mut File::open(&file)?)?, written);
    let restored = open(&new)?;
    assert_eq!(restored.backup(&file)?.hash, written.hash);
    assert_eq!(restored.get_stored(b"session"), store.get_stored(b"session"));
    assert_eq!(restored.view().setting(b"greeting").expect("it is kept"), "hello");

    restored.put(b"later", b"new")?;
    restored.close()?;
    let paths = fs::read_dir(&new)?.map(|entry| entry.expect("it is listed").path());
    let newest = paths.filter(|path| path.extension().is_some_and(|it| it == "checkpoint")).max();
    fs::write(newest.expect("there is a checkpoint"), "corrupt")?;
    let later = |store: &DurableStore| store.get_stored(b"later").expect("present").version;
    assert!(later(&open(&new)?) > later(&store));
    Ok(())
}

/// A cluster has chunked values and wide hashes, which a durable store does not make itself.
#[test]
fn a_backup_of_a_cluster_opens_and_can_be_changed() -> Result {
    let names: Vec<String> = (0..200).map(|number| format!("{number:040}")).collect();
    let fields = names.iter().map(|name| (name.as_bytes(), name.as_bytes())).collect();
    let mut replica = Store::new([7; 32]);
    replica.set_level(Store::LEVEL_MAX);
    replica.apply(Index::new(1), 0, &HashOp::Set { fields, if_absent: false }.on(b"hash").encode()?);
    replica.apply(Index::new(2), 0, &Op::Append { key: b"large", value: &[7; 20_000] }.encode()?);
    let file: Vec<u8> =
        Backup::new(replica.view(), EntryId::new(Term::new(9), Index::new(2)), [5; 32]).flatten().collect();

    let dir = tempfile::tempdir()?;
    assert_eq!(DurableStore::restore(dir.path(), &mut &file[..])?, backup::verify(&mut &file[..])?);
    let store = open(dir.path())?;
    store.apply(&Op::Append { key: b"large", value: &[7] })?;
    store.apply(&HashOp::Set { fields: vec![(b"one", b"more")], if_absent: false }.on(b"hash"))?;
    let digest = store.view().digest();
    store.close()?;

    let store = open(dir.path())?;
    assert_eq!(store.view().digest(), digest);
    assert_eq!((store.get(b"large").expect("present"), store.hash("hash").len()?), (vec![7; 20_001].into(), 201));
    store.checkpoint()?;
    Ok(())
}

#[test]
fn a_mistake_neither_replaces_data_nor_leaves_an_empty_store() -> Result {
    let dir = tempfile::tempdir()?;
    let [old, new, file] = ["old", "new", "backup"].map(|name| dir.path().join(name));
    let store = open(&old)?;
    store.backup(&file)?;
    store.put(b"k", b"v")?;
    assert!(store.backup(&new.join("backup")).is_err());
    store.close()?;
    let bytes = fs::read(&file)?;

    assert!(matches!(DurableStore::restore(&old, &mut &bytes[..]), Err(DurableError::NotEmpty { .. })));
    assert_eq!(open(&old)?.get(b"k").expect("present"), "v");
    assert!(matches!(DurableStore::restore(&new, &mut &bytes[..bytes.len() - 1]), Err(DurableError::Backup(_))));
    assert!(open(&new).expect_err("it has no data").to_string().contains("unfinished restore"));
    DurableStore::restore(&new, &mut &bytes[..])?;
    open(&new)?;
    Ok(())
}
