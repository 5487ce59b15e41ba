use kv_store::values::End;
use kv_store::values::list::ListOp;
use kv_store::{Condition, Expiry, Op};

use super::*;
use crate::driver::state::replicated::SessionCommand;
use crate::store::feed::{Feed, FeedItem};
use crate::store::tail::Entries;
use crate::types::{EntryId, Term, kind};

const LARGE: usize = 20_000;

/// A state machine that is observed.
struct Observed {
    state: Replicated<Store>,
    history: Arc<History>,
}

impl Observed {
    /// Entry 1 opens a session.
    fn new(bytes_max: usize) -> Observed {
        Observed::with(Arc::new(History::new(bytes_max)))
    }

    fn with(history: Arc<History>) -> Observed {
        let mut observed = Observed { state: Replicated::empty(), history };
        observed.state.machine.set_level(Store::LEVEL_MAX);
        observed.history.begin(Index::new(1), || false);
        observed.entry(kind::SESSION, &[0; 16]);
        observed
    }

    /// Returns whether the history goes on.
    fn entry(&mut self, kind: crate::types::Kind, payload: &[u8]) -> bool {
        let id = EntryId::new(Term::new(1), self.state.applied.index.next());
        self.history.begin_batch(&mut self.state);
        let effect = self.history.apply(&mut self.state, &Entry::encode(&mut Default::default(), id, 5, kind, payload));
        assert!(!matches!(effect, Effect::Nothing | Effect::Gap { .. }), "{effect:?}");
        self.history.finish_batch(&mut self.state)
    }

    fn run(&mut self, op: Op<'_>) -> bool {
        let command =
            SessionCommand::new(kind::COMMAND, 1, self.state.applied.index.get(), op.encode().unwrap().into());
        self.entry(kind::COMMAND, &command.payload().concat())
    }

    /// Sets a key so many times, to a value of this length.
    fn set(&mut self, count: usize, key: &str, bytes: usize) -> bool {
        let (key, value, condition) = (key.as_bytes(), &vec![7; bytes], Condition::Always);
        (0..count).all(|_| self.run(Op::Put { key, value, condition, deadline: Expiry::None, want_previous: false }))
    }

    fn subscribe(&self, prefix: &'static str, wants_values: bool) -> Subscription {
        let is_wrong = self.history.kept.lock().is_wrong;
        self.history.begin(self.state.applied.index.next(), || is_wrong);
        self.history.subscribe(Selection { space: Space::ZERO, key: prefix.into(), is_prefix: true }, wants_values)
    }

    fn resume(&self, prefix: &'static str, from: u64) -> Result<Vec<u64>, ChangesError> {
        let watch = self.subscribe(prefix, true);
        watch.seek(Index::new(from));
        read_all(&watch)
    }
}

fn read_all(watch: &Subscription) -> Result<Vec<u64>, ChangesError> {
    let mut indexes = Vec::new();
    while let Part::Updates(updates) = watch.read()? {
        indexes.extend(updates.iter().map(|update| update.index.get()));
    }
    Ok(indexes)
}

#[test]
fn only_a_watch_with_unread_changes_falls_behind() {
    let mut observed = Observed::new(10_000);
    let [idle, slow] = ["idle", "k"].map(|prefix| observed.subscribe(prefix, true));
    assert!(observed.set(20, "k", 1000), "there is a watch");
    let oldest = observed.history.kept.lock().from;
    assert_eq!(read_all(&slow), Err(ChangesError::Gone { from: Index::new(2), oldest }));
    assert_eq!(observed.resume("k", oldest.get()), Ok((oldest.get()..=21).collect()));

    assert_eq!(idle.next(), (Index::new(22), false), "it has made progress");
    assert!(futures::FutureExt::now_or_never(idle.news.notified()).is_none(), "nothing has woken it");
    observed.set(1, "idle", 1);
    assert_eq!(read_all(&idle), Ok(vec![22]));
}

#[test]
fn large_writes_to_other_keys_end_no_watch() {
    let mut observed = Observed::new(100_000);
    let [small, large] = ["small", "large"].map(|prefix| observed.subscribe(prefix, true));
    observed.set(1, "small", 1);
    observed.set(20, "large", 10 * LARGE);
    assert_eq!(read_all(&small), Ok(vec![2]));
    assert_eq!(read_all(&large), Err(ChangesError::Gone { from: Index::new(3), oldest: Index::new(4) }));
}

#[test]
fn a_small_change_of_a_large_value_is_kept_only_for_a_recent_watch() {
    let mut observed = Observed::new(10 * LARGE);
    observed.history.make_permanent();
    observed.set(1, "k", LARGE);
    observed.run(Op::Append { key: b"k", value: b"x" });
    assert!(observed.resume("k", 3).is_err());
    observed.run(Op::Append { key: b"k", value: b"y" });
    assert_eq!(observed.resume("k", 4), Ok(vec![4]));
    observed.set(10, "other", LARGE);
    observed.run(Op::Append { key: b"k", value: b"z" });
    assert!(observed.resume("k", 15).is_err());
}

#[test]
fn a_key_that_comes_and_goes_has_changed() {
    let mut observed = Observed::new(10_000);
    let [lock, other] = ["lock", "other"].map(|key| observed.subscribe(key, false));
    let then = vec![Op::Append { key: b"lock", value: b"" }, Op::Take { key: b"lock" }];
    observed.run(Op::Transaction { conditions: vec![], then, otherwise: vec![], failure: Default::default() });
    assert_eq!([lock.next().1, other.next().1], [true, false]);
    assert_eq!(observed.resume("lock", 2), Ok(vec![]), "a watch sees only the result of an entry");
    let may_have_written = |observed: &Observed, space, key: &str, from| {
        observed.history.may_have_written(&[(Space::new(space), key.as_bytes())].into(), Index::new(from))
    };
    let asked = [(0, "lock", 2), (0, "lock", 3), (1, "lock", 2), (0, "other", 2)];
    assert_eq!(
        asked.map(|(space, key, from)| may_have_written(&observed, space, key, from)),
        [true, false, false, false]
    );
    observed.set(20, "k", 1000);
    assert!(may_have_written(&observed, 0, "other", 2) && !other.next().1, "only a subscriber still knows");

    observed.set(1, "large", LARGE);
    observed.run(Op::Clear);
    assert!(!may_have_written(&observed, 0, "other", 24) && !other.next().1, "removals are no writes");
}

#[test]
fn without_a_watch_the_history_ends_when_it_is_full() {
    let mut observed = Observed::new(10_000);
    assert!(observed.set(3, "k", 1), "a watch may come back");
    assert_eq!(observed.resume("", 3), Ok(vec![3, 4]));
    assert!(!observed.set(20, "k", 1000) && observed.state.machine.events_mut().is_none());
    let gone = ChangesError::Gone { from: Index::new(4), oldest: observed.state.applied.index.next() };
    assert_eq!(observed.resume("", 4), Err(gone), "the next watch begins a new history");
}

/// What the watches were told may be wrong, whether they have read it yet or not.
#[test]
fn watches_end_when_the_state_differs_and_do_not_go_on_after_it_was_replaced() {
    let mut observed = Observed::new(usize::MAX);
    let idle = observed.subscribe("idle", true);
    observed.set(5, "k", 1);
    assert_eq!((read_all(&idle), observed.resume("", 7)), (Ok(vec![]), Ok(vec![])));
    observed.history.state_compared(true);
    assert!(read_all(&idle).is_err() && [3, 7, 9].iter().all(|from| observed.resume("", *from).is_err()));
    observed.set(2, "k", 1);
    // The received state ends with entry 4.
    observed.history.state_replaced(Index::new(4));
    observed.history.state_compared(false);
    for at in [4, 7, 9] {
        assert!(observed.resume("", at).is_err(), "a watch was told everything before {at}");
    }
    let mut right = Observed::with(observed.history);
    right.set(11, "k", 1);
    assert!(right.resume("", 9).is_err());
    assert_eq!(right.resume("", 10), Ok(vec![10, 11, 12]));
}

#[test]
fn a_long_history_is_read_in_parts() {
    let mut observed = Observed::new(usize::MAX);
    let watch = observed.subscribe("", true);
    observed.set(PART_EVENTS + 2, "k", 1);
    assert!(matches!(watch.read(), Ok(Part::Updates(updates)) if updates.len() == PART_EVENTS));
    assert_eq!(read_all(&watch), Ok(vec![PART_EVENTS as u64 + 2, PART_EVENTS as u64 + 3]));
}

fn names() -> impl Iterator<Item = Bytes> {
    (0..100).map(|number| format!("{number:03}").into())
}

#[test]
fn a_write_after_a_new_watch_visits_only_the_watches_of_its_key() {
    let mut observed = Observed::new(usize::MAX);
    let history = observed.history.clone();
    let watch = |key| history.subscribe(Selection { space: Space::ZERO, key, is_prefix: false }, true);
    let _others: Vec<_> = names().map(watch).collect();
    observed.set(1, "k", LARGE);

    let new = watch("k".into());
    let visits_count = visits::during(|| observed.run(Op::Append { key: b"k", value: b"x" }));
    assert!(visits_count <= 3, "{visits_count}");
    assert_eq!(read_all(&new), Ok(vec![3]));
}

#[test]
fn an_entry_visits_only_the_subscriptions_of_its_channel() {
    let mut observed = Observed::new(usize::MAX);
    let feeds: Vec<_> = names().map(|name| Feed::begin(&observed.history, Some(name))).collect();
    let publish = |is_sharded| Op::Publish { channel: b"007", text: b"", is_sharded };
    assert_eq!(visits::during(|| observed.set(1, "007", 1) && observed.run(publish(true))), 0);
    assert_eq!(visits::during(|| observed.run(publish(false))), 1);
    assert!(matches!(feeds[7].take()[..], [FeedItem::Message(_)]));

    observed.history.state_replaced(Index::new(9));
    assert!(feeds.iter().all(|feed| feed.take() == [FeedItem::Gap]));
    drop(feeds);
    assert!(observed.history.kept.lock().feeds.by_channel.is_empty());
}

#[test]
fn an_entry_visits_only_the_element_watches_of_its_keys() {
    let mut observed = Observed::new(usize::MAX);
    let tails: Vec<_> = names().map(|name| Entries::of_key(&observed.history, usize::MAX, name)).collect();
    let told = || (0..100).filter(|at| !tails[*at].take().unwrap().is_empty()).collect::<Vec<_>>();
    assert_eq!(visits::during(|| observed.set(1, "other", 1) && observed.set(1, "007", 1)), 1);
    assert_eq!(told(), [7]);
    observed.run(Op::Copy { from: b"007", to: b"008", if_absent: false, remove_source: true });
    assert_eq!(told(), [7, 8]);
    observed.run(Op::Clear);
    assert!(told().contains(&8));

    drop(tails);
    observed.set(1, "other", 1);
    assert!(!observed.history.wants_mutations.load(Ordering::Relaxed));
}

#[test]
fn a_watch_resumes_across_a_swap_that_nobody_has_watched() {
    // The keys of the first are kept as a tree, and those of the second are listed.
    for value_bytes in [1, 1000] {
        let mut observed = Observed::new(1 << 20);
        observed.history.make_permanent();
        for name in names() {
            observed.set(1, str::from_utf8(&name).unwrap(), value_bytes);
        }
        let before = observed.state.machine.get(b"007").unwrap().to_stored();
        let swap = Op::SwapSpaces { a: Space::ZERO, b: Space::new(1) };
        observed.run(swap.clone());
        observed.run(swap);
        observed.set(1, "007", 2);

        let watch = observed.subscribe("007", true);
        watch.seek(Index::new(102));
        let Ok(Part::Updates(updates)) = watch.read() else { panic!("the history has these entries") };
        let change = |old, new| vec![KeyChange::new("007".into(), old, new)];
        assert_eq!(updates[0].changes, change(Some(before.clone()), None));
        assert_eq!(updates[1].changes, change(None, Some(before)));
        assert_eq!(updates.len(), 3);
    }
}

#[test]
fn a_swap_of_a_large_collection_pushes_out_no_events() {
    let mut observed = Observed::new(100_000);
    let watch = observed.subscribe("", true);
    let values = vec![&[7; 1000][..]; 60];
    observed.run(ListOp::Push { end: End::Back, values, if_present: false }.on(b"list"));
    for _ in 0..4 {
        observed.run(Op::SwapSpaces { a: Space::ZERO, b: Space::new(1) });
    }
    assert_eq!(read_all(&watch), Ok(vec![2, 3, 4, 5, 6]));
}

/// They share their memory with the store, as large values do, but count as events.
#[test]
fn values_of_a_few_kilobytes_outlast_large_ones_and_keep_to_the_limit() {
    let mut observed = Observed::new(200_000);
    let watch = observed.subscribe("k", true);
    observed.set(2, "k", 5000);
    observed.set(20, "large", 10 * LARGE);
    assert_eq!(read_all(&watch), Ok(vec![2, 3]));

    observed.set(21, "k", 5000);
    assert!(read_all(&watch).is_err());
}
