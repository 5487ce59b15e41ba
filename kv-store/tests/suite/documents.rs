//! The handles of JSON documents, on a durable store.

use std::path::Path;
use std::time::Duration;

use kv_store::collections::Codec;
use kv_store::limits::VALUE_BYTES_MAX;
use kv_store::values::json::{DEPTH_MAX, NAME_BYTES_MAX};
use kv_store::{DurableError, DurableOptions, DurableStore, Transaction};

pub(crate) type Result<T = ()> = std::result::Result<T, Box<dyn std::error::Error>>;

pub(crate) fn open(dir: &Path) -> Result<DurableStore> {
    let mut options = DurableOptions::default();
    options.segment_bytes = 1 << 20;
    Ok(DurableStore::open(dir, options)?.0)
}

pub(crate) fn numbers() -> Codec<Vec<u64>> {
    Codec::new(|all| Ok(serde_json::to_vec(all)?), |text| Ok(serde_json::from_slice(text)?))
}

#[track_caller]
fn assert_fails<T: std::fmt::Debug>(result: std::result::Result<T, DurableError>, expected: &str) {
    let message = result.expect_err(expected).to_string();
    assert!(message.contains(expected), "{message}");
}

#[test]
fn parts_are_read_and_changed() -> Result {
    let dir = tempfile::tempdir()?;
    let store = open(dir.path())?;
    let user = store.document("user");
    let list = user.member("list").with(numbers());
    assert_eq!((user.get()?, list.get()?, list.len()?, list.pop()?, list.remove()?), (None, None, 0, None, false));
    assert_eq!((user.set_new(r#"{"z": 1, "list": []}"#)?, user.set_new("{}")?), (true, false));
    assert_eq!((list.is_empty()?, list.pop()?, list.push(7)?, list.push(8)?, list.push(9)?), (true, None, 1, 2, 3));
    assert_eq!((list.pop()?, list.item(0).remove()?, list.item(5).remove()?), (Some(9), true, false));
    assert_eq!((list.item(-1).with(Codec::<i64>::text()).increment(&-3)?, list.get()?), (5, Some(vec![5])));

    // A name is no path.
    let odd = user.member("$.a[0]");
    assert_eq!((odd.set_new(r#"{"b": 1, "c": 2}"#)?, odd.set_new("0")?, odd.len()?), (true, false, 2));
    odd.merge(r#"{"b": null, "d": "é"}"#)?;
    user.member("z").set("null")?;
    assert_eq!(user.get()?.expect("present"), r#"{"z":null,"list":[5],"$.a[0]":{"c":2,"d":"é"}}"#);
    assert_eq!(format!("{:?}", list.item(-1)), r#"Part { key: b"user", path: Ok(".list[-1]"), .. }"#);

    assert!(user.expire_in(Duration::from_secs(3600))?);
    user.set("[1]")?;
    assert!(store.get_stored(b"user").is_some_and(|stored| stored.deadline_ms.is_some()));
    assert_eq!(user.root().with(numbers()).push(2)?, 2);
    assert_eq!((user.root().item(0).remove()?, user.root().len()?), (true, 1));
    assert_eq!((user.root().item(0).remove()?, user.get()?), (true, None));
    Ok(())
}

#[test]
fn a_large_document_and_its_floats_are_the_same_after_a_reopen() -> Result {
    const FLOATS: [f64; 7] = [0.1 + 0.2, -0.0, 5e-324, 2.225_073_858_507_201e-308, 1e19, 1e23, f64::MAX];
    let dir = tempfile::tempdir()?;
    let store = open(dir.path())?;
    let float =
        |store: &DurableStore, nth: usize| store.document("d").member(&nth.to_string()).with(Codec::<f64>::text());
    let list = |store: &DurableStore| store.document("d").member("list").with(numbers());
    let is_small = || store.view().get(b"d").is_some_and(|stored| stored.is_packed());
    let mut expected = vec![u64::MAX; 170];
    store.document("d").set("{}")?;
    list(&store).set(&expected)?;
    assert!(is_small());
    for number in u64::MAX - 30..u64::MAX {
        expected.push(number);
        assert_eq!(list(&store).push(number)?, expected.len() as u64);
    }
    assert!(!is_small());
    for (nth, value) in FLOATS.iter().enumerate() {
        float(&store, nth).set(value)?;
    }
    store.close()?;

    let store = open(dir.path())?;
    assert_eq!(list(&store).pop()?, expected.pop());
    assert_eq!(list(&store).get()?, Some(expected));
    for (nth, value) in FLOATS.iter().enumerate() {
        assert_eq!(float(&store, nth).get()?.map(f64::to_bits), Some(value.to_bits()), "{value:e}");
    }
    Ok(())
}

#[test]
fn a_write_that_cannot_be_made_says_why_and_changes_nothing() -> Result {
    const TEXT: &str = r#"{"most":18446744073709551615,"huge":1e308,"list":[1]}"#;
    const ABSENT: &str = "NoSource; a key or a part of a document is absent";
    let dir = tempfile::tempdir()?;
    let store = open(dir.path())?;
    let document = store.document("d");
    let list = document.member("list");
    assert_fails(list.set("1"), ABSENT);
    document.set(TEXT)?;
    assert_fails(document.member("a").member("b").set("1"), ABSENT);
    assert_fails(document.member("a").member("b").merge("{}"), ABSENT);
    assert_fails(list.item(1).set("1"), ABSENT);
    assert_fails(document.member("a").increment("1"), ABSENT);
    assert_fails(document.member("a").with(numbers()).push(1), ABSENT);
    assert!(!document.member("a").member("b").set_new("1")?);

    assert_fails(list.increment("1"), "another type");
    assert_fails(document.member("most").with(numbers()).pop(), "another type");
    assert_fails(document.member("most").increment("1"), "out of range");
    assert_fails(document.member("huge").increment("1e308"), "would not be finite");
    assert_fails(document.member("most").increment("true"), "the increment is not a number");
    assert_fails(list.clone().with(Codec::<u8>::text()).get(), "cannot decode");

    assert_fails(document.set("{'a': 1}"), "invalid JSON: key must be a string at line 1 column 2");
    assert_fails(document.merge(""), "invalid JSON");
    assert_fails(list.clone().with(Codec::<f64>::text()).set(&f64::NAN), "invalid JSON");
    assert_fails(list.clone().with(Codec::<u128>::text()).set(&u128::MAX), "cannot be read back");
    let as_number = Codec::<Vec<u8>>::new(|_| Ok(b"1".into()), |_| Ok(Vec::new()));
    assert_fails(list.clone().with(as_number).push(1), "does not write an array");
    assert_fails(list.set(&("[".repeat(DEPTH_MAX) + &"]".repeat(DEPTH_MAX))), "more than 256 levels");
    let long = document.member(&"n".repeat(NAME_BYTES_MAX + 1));
    assert_fails(long.item(0).set("1"), "a member name of 65537 bytes exceeds the limit");
    assert_fails(long.get(), "exceeds the limit");
    assert_eq!(document.get()?.expect("present"), TEXT);
    document.member(&"n".repeat(NAME_BYTES_MAX)).set("1")?;

    store.put(b"text", b"{}")?;
    assert_fails(store.document("text").set("{}"), "another type");
    assert_fails(store.document("text").get(), "another type");
    Ok(())
}

#[test]
#[ignore = "handles many megabytes"]
fn a_value_above_the_limit_is_refused() -> Result {
    let dir = tempfile::tempdir()?;
    let text = format!("\"{}\"", "x".repeat(VALUE_BYTES_MAX));
    assert_fails(open(dir.path())?.document("d").set(&text), "exceeds the limit");
    Ok(())
}

#[test]
fn an_absent_key_or_part_undoes_a_transaction() -> Result {
    let dir = tempfile::tempdir()?;
    let store = open(dir.path())?;
    let document = store.document("d");
    let create = document.plan().set(r#"{"list": []}"#)?;
    let push = document.member("list").with(numbers()).plan().push(7)?;
    let miss = document.plan().member("count").increment("1")?;

    assert_fails(store.transact(&Transaction::new().put(b"k", b"").step(&push)), "is absent");
    assert_eq!(store.get(b"k"), None);
    assert_fails(store.transact(&Transaction::new().step(&create).step(&push).step(&miss)), "is absent");
    assert_eq!(document.get()?, None);
    assert_eq!(store.transact(&Transaction::new().step(&create).step(&push))?.result(1, &push), Ok(Some(1)));
    assert_eq!(document.get()?.expect("present"), r#"{"list":[7]}"#);
    Ok(())
}
