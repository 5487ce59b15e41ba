//! Under a memory limit, tables keep to their reserved memory. Without one, they get everything.

use std::time::Duration;

use fastrand::Rng;
use kv_node_resp::Protocol;
use kv_store::Op;
use kv_store::unstable::ReadViewExt;

use super::{Bench, shown};
use crate::{Indexer, Progress, Searchable as _};

impl Bench {
    fn limited(schema: &str) -> Bench {
        let mut bench = Bench::new(schema, &[]);
        bench.apply(&Op::SetMemoryLimit { bytes: Some(1 << 30) });
        bench
    }

    /// Writes documents whose words occur only once.
    fn put_rare_words(&mut self) {
        for at in 0..200 {
            self.put(&format!("k{at} t {}", (0..50).map(|word| format!("{at}w{word},")).collect::<String>()));
        }
    }

    pub(super) fn figure(&self, name: &str) -> i64 {
        let info = shown(self.index().info(Protocol::Resp2));
        let (_, rest) = info.split_once(&format!(" {name}=")).expect("the figure exists");
        rest.split([' ', '}']).next().and_then(|figure| figure.parse().ok()).expect("it is an integer")
    }

    /// Lets the tables catch up, and adds what that has allocated to `real_bytes`. Checks that
    /// against their estimate, and this against the reserved memory.
    #[track_caller]
    fn check_memory(&self, real_bytes: &mut i64) {
        *real_bytes += allocation_counter::measure(|| self.catch_up()).bytes_current;
        let [estimated, reserved] = ["memory_used", "memory_reserved"].map(|name| self.figure(name));
        assert_eq!(reserved, self.store.reserved_bytes() as i64);
        assert!(*real_bytes <= estimated && estimated <= reserved * 13 / 10, "{real_bytes}, {estimated}, {reserved}");
    }
}

#[test]
fn usual_documents_fit_into_the_reserved_memory() {
    let schema =
        "PREFIX 1 doc: SCHEMA t TEXT id TAG g TAG n NUMERIC v VECTOR FLAT 6 TYPE INT8 DIM 64 DISTANCE_METRIC IP";
    let mut bench = Bench::limited(schema);
    let mut random = Rng::with_seed(1);
    let mut real_bytes = 0;
    for at in 0..3000 {
        let text: Vec<String> = (0..20).map(|_| format!("word{}s", random.u16(..1000))).collect();
        let vector = "v".repeat(64);
        bench.put(&format!(
            "doc:{at} t '{}' id {:032x} g {} n {at} v {vector}",
            text.join(" "),
            random.u128(..),
            at % 7
        ));
        if at % 100 == 0 {
            // The excerpt would free nodes of the store, which are no memory of the tables.
            std::mem::forget(bench.store.view());
            bench.check_memory(&mut real_bytes);
        }
    }
    bench.check_memory(&mut real_bytes);
    assert_eq!(bench.figure("docs_outside_tables"), 0);
    assert!(real_bytes > bench.figure("memory_reserved") / 3, "{real_bytes}");
}

/// A word of a language that forms compounds, so that its vocabulary goes on growing.
fn compound(random: &mut Rng) -> String {
    const SYLLABLES: [&str; 8] = ["ber", "schaf", "lö", "tun", "kra", "wei", "mül", "dor"];
    let rank = 2f64.powf(random.f64() * 15.0) as usize;
    let stem: String = format!("{rank:o}").bytes().map(|digit| SYLLABLES[usize::from(digit - b'0')]).collect();
    stem + ["", "", "en", "er"][random.usize(..4)]
}

#[test]
fn the_second_formula_has_room_for_rare_words_and_many_tags() {
    fn prose(random: &mut Rng) -> String {
        format!("t '{}'", (0..40).map(|_| compound(random)).collect::<Vec<_>>().join(" "))
    }
    fn log_line(random: &mut Rng) -> String {
        let [request, trace] = [random.u128(..), random.u128(..)];
        let [micros, user, order, port] = [(); 4].map(|()| random.u32(..10_000_000));
        format!(
            "t '12:00:07.{micros} INFO GET /users/{user}/orders/{order} from {port} id={request:x} trace={trace:x}'"
        )
    }
    fn readers(random: &mut Rng) -> String {
        format!("g {}", (0..10).map(|_| format!("{:036x},", random.u128(..))).collect::<String>())
    }

    let kinds = [("t TEXT", prose as fn(&mut Rng) -> String), ("t TEXT", log_line), ("g TAG", readers)];
    for (field, document) in kinds {
        let mut bench = Bench::limited(&format!("LANGUAGE german SCHEMA {field}"));
        let mut random = Rng::with_seed(1);
        (0..800).for_each(|at| bench.put(&format!("k{at} {}", document(&mut random))));
        bench.catch_up();
        let listed_count = bench.indexer.figures()[0].1.listed_count;
        assert!(listed_count < 400, "{field}: {listed_count}");

        // The tables keep the documents that they have.
        bench.alter("MEMORYFORMULA 2");
        bench.indexer.work(bench.store.view(), 1, Duration::ZERO);
        assert!(bench.indexer.figures()[0].1.listed_count >= listed_count);

        bench.catch_up();
        let [used, reserved] = ["memory_used", "memory_reserved"].map(|name| bench.figure(name));
        assert_eq!((bench.figure("memory_formula"), bench.figure("docs_outside_tables")), (2, 0), "{field}");
        assert_eq!(reserved, bench.store.reserved_bytes() as i64);
        assert!(used <= reserved, "{field}: {used} of {reserved}");
    }
}

#[test]
fn documents_that_do_not_fit_are_read_until_there_is_room() {
    let mut bench = Bench::limited("SCHEMA t TEXT");
    bench.put_rare_words();
    let mut real_bytes = 0;
    bench.check_memory(&mut real_bytes);
    assert!((100..200).contains(&bench.figure("docs_outside_tables")));
    assert_eq!(bench.search("7w7|199w7 NOCONTENT"), "[2 k199 k7]");

    bench.put(&format!("large other {}", "x".repeat(2 << 20)));
    bench.check_memory(&mut real_bytes);
    assert_eq!(bench.figure("docs_outside_tables"), 0);

    bench.apply(&Op::DeleteRange { from: b"k1", to: None });
    bench.check_memory(&mut real_bytes);
    assert_eq!(bench.search("0w7|199w7 NOCONTENT"), "[1 k0]");
}

#[test]
fn keys_that_are_too_long_for_the_reserved_memory_are_scanned() {
    let mut bench = Bench::limited("SCHEMA n NUMERIC");
    (0..100).for_each(|at| bench.put(&format!("{at:02000} n {at}")));
    bench.check_memory(&mut 0);
    assert_eq!(bench.figure("docs_outside_tables"), 100);
    assert_eq!(bench.search("@n:[5,9] LIMIT 0 0"), "[5]");
    assert_eq!(bench.indexer.figures()[0].1.outside_count, 100);

    bench.apply(&Op::SetMemoryLimit { bytes: None });
    bench.catch_up();
    assert_eq!(bench.figure("docs_outside_tables"), 0);
}

#[test]
fn the_tables_follow_a_limit_that_comes_and_goes() {
    let mut bench = Bench::new("SCHEMA t TEXT", &[]);
    bench.indexer = Indexer::new(64 << 20);
    bench.put_rare_words();
    bench.put(&format!("long t {}", "word,".repeat(2000)));
    let outside_count = |bench: &Bench| {
        // Steps without time end after each document.
        while bench.indexer.work(bench.store.view(), 3, Duration::ZERO) != Progress::Idle {}
        let figures = bench.indexer.figures()[0].1;
        assert_eq!((figures.listed_count + figures.outside_count, figures.pending_count), (201, 0));
        assert_eq!(figures.outside_count as i64, bench.figure("docs_outside_tables"));
        assert_eq!(bench.search("7w7|199w7|word NOCONTENT"), "[3 long k199 k7]");
        figures.outside_count
    };
    assert_eq!(outside_count(&bench), 0);
    assert!(bench.figure("memory_used") > 2 * bench.figure("memory_reserved"));

    bench.apply(&Op::SetMemoryLimit { bytes: Some(1 << 30) });
    assert!(outside_count(&bench) > 100);
    bench.check_memory(&mut 0);

    bench.apply(&Op::SetMemoryLimit { bytes: None });
    assert_eq!(outside_count(&bench), 0);
}

#[test]
fn tables_without_a_limit_shrink_with_their_documents() {
    let mut bench = Bench::new("SCHEMA n NUMERIC", &["a n 1"]);
    bench.catch_up();
    let small_bytes = bench.figure("memory_used");
    (0..1000).for_each(|at| bench.put(&format!("k{at} n {at}")));
    bench.catch_up();
    bench.apply(&Op::DeleteRange { from: b"k", to: None });
    bench.catch_up();
    assert_eq!((bench.figure("memory_used"), bench.figure("docs_outside_tables")), (small_bytes, 0));
}

#[test]
fn sort_texts_that_find_no_room_keep_no_document_outside() {
    let mut bench = Bench::limited("SCHEMA id TAG SORTABLE UNF");
    (0..1000).for_each(|at| bench.put(&format!("k{at} id ID{at:040}")));
    bench.check_memory(&mut 0);
    assert_eq!(bench.figure("docs_outside_tables"), 0);
    assert_eq!(bench.search("* SORTBY id LIMIT 0 2 NOCONTENT"), "[1000 k0 k1]");
    assert_eq!(bench.search("* SORTBY id DESC LIMIT 0 2 NOCONTENT"), "[1000 k999 k998]");
}
