//! Random histories of level 4: spaces, large values and events, against one store of level 3 for
//! each space.

use std::collections::BTreeMap;

use bytes::Bytes;
use kv_store::backup::Backup;
use kv_store::checkpoint::CheckpointMeta;
use kv_store::journal::Event;
use kv_store::transactions::Failure;
use kv_store::unstable::ReadViewExt;
use kv_store::{
    Condition, EntryId, Expiry, ExpiryCondition, Index, Op, Outcome, ReadView, Space, Store, StoredValue, Term, backup,
    checkpoint,
};

use crate::hex;
use crate::random::Random;

const SPACES: [Space; 4] = [Space::ZERO, Space::new(1), Space::new(1 << 20), Space::SYSTEM];
const KEYS: [&[u8]; 3] = [b"a", b"b", b"c"];
/// All of it is a chunked value.
static VALUE: [u8; 20_000] = [7; 20_000];

fn space(random: &mut Random) -> Space {
    SPACES[random.below(4) as usize]
}

fn op(random: &mut Random) -> (Space, Op<'static>) {
    let [key, to] = [(); 2].map(|()| KEYS[random.below(3) as usize]);
    let value = &VALUE[..[1, 9000, 20_000][random.below(3) as usize]];
    let (after_ms, flag) = (random.below(60), random.below(2) == 0);
    let op = match random.below(30) {
        0..=7 => {
            let deadline = if flag { Expiry::In(after_ms) } else { Expiry::None };
            Op::Put { key, value, condition: Condition::Always, deadline, want_previous: false }
        }
        8..=10 => Op::Append { key, value },
        11..=15 => Op::SetRange { key, offset: random.below(30_000), value: &b"part"[after_ms as usize % 4..] },
        16..=18 => {
            Op::ExpireIn { key, after_ms: after_ms as i64, condition: ExpiryCondition::Always, want_value: flag }
        }
        19..=22 => {
            Op::CopyToSpace { from: key, space: space(random), to, if_absent: after_ms < 20, remove_source: flag }
        }
        23 | 24 => Op::Take { key },
        25 => Op::Increment { key, by: 1 },
        26 | 27 => Op::SwapSpaces { a: space(random), b: space(random) },
        28 => Op::Clear,
        _ => Op::ClearAll,
    };
    (space(random), op)
}

/// One store of level 3 for each space, which hashes and copies whole values.
struct Twin(BTreeMap<Space, Store>);

impl Twin {
    fn run(&mut self, here: Space, index: Index, clock_ms: u64, op: &Op<'_>) -> Outcome {
        let mut apply =
            |space, op: Op<'_>| self.0.get_mut(&space).unwrap().apply(index, clock_ms, &op.encode().unwrap());
        match *op {
            Op::ClearAll => SPACES[..3].iter().for_each(|space| drop(apply(*space, Op::Clear))),
            Op::SwapSpaces { a, b } => {
                let forks = [(a, self.0[&b].fork()), (b, self.0[&a].fork())];
                self.0.extend(forks);
            }
            Op::CopyToSpace { from, space, to, if_absent, remove_source } => {
                let Outcome::Value(Some(stored)) = apply(here, Op::Get { key: from }) else { return Outcome::NoSource };
                let condition = if if_absent { Condition::IfAbsent } else { Condition::Always };
                let deadline = stored.deadline_ms.map_or(Expiry::None, Expiry::At);
                let outcome =
                    apply(space, Op::Put { key: to, value: &stored.value, condition, deadline, want_previous: false });
                if outcome == Outcome::Done && remove_source && (here, from) != (space, to) {
                    apply(here, Op::Take { key: from });
                }
                return outcome;
            }
            _ => return apply(here, op.clone()),
        }
        Outcome::Done
    }
}

type Pairs = BTreeMap<(Space, Vec<u8>), StoredValue>;

fn live(view: &ReadView) -> Pairs {
    let all = SPACES.into_iter().flat_map(|space| KEYS.map(|key| (space, key)));
    all.filter_map(|(space, key)| Some(((space, key.to_vec()), view.get_in(space, key)?.to_stored()))).collect()
}

/// Brings a copy up to date by the events of one entry.
fn follow(store: &mut Store, copy: &mut Pairs) {
    let (events, mut last) = (store.events_mut().expect("it records"), BTreeMap::new());
    for event in events.iter() {
        let Event::Changed { space, key, old, new } = event else { panic!("all keys fit") };
        if last.insert((space, key.to_vec()), new).is_none() {
            assert_eq!(old.to_stored(), copy.remove(&(space, key.to_vec())));
        }
    }
    copy.extend(last.into_iter().filter_map(|(key, new)| Some((key, new.to_stored()?))));
    events.clear();
}

/// Returns the store at the end.
fn run_history(seed: u64, entries_count: u64) -> Store {
    let at_level = |level| {
        let mut store = Store::new([7; 32]);
        store.set_level(level);
        store
    };
    let (mut store, mut random, mut clock_ms) = (at_level(4), Random(seed), 0);
    let (mut twin, mut copy) = (Twin(SPACES.map(|space| (space, at_level(3))).into()), Pairs::new());
    store.record_events(usize::MAX, SPACES.map(|space| (space, Bytes::new())).into());
    for index in (1..=entries_count).map(Index::new) {
        clock_ms += random.below(4);
        let ops: Vec<_> = (0..[1, 1, 4][random.below(3) as usize]).map(|_| op(&mut random)).collect();
        twin.0.values_mut().for_each(|store| _ = store.advance_clock(clock_ms));
        let before = Twin(twin.0.iter().map(|(space, store)| (*space, store.fork())).collect());
        let expected: Vec<_> = ops.iter().map(|(space, op)| twin.run(*space, index, clock_ms, op)).collect();
        let mut then: Vec<_> = ops.into_iter().map(|(space, op)| op.in_space(space)).collect();
        let (conditions, otherwise, failure) = (Vec::new(), Vec::new(), Failure::UndoWithoutMemoryLimit);
        let op =
            if then.len() == 1 { then.remove(0) } else { Op::Transaction { conditions, then, otherwise, failure } };
        match store.apply(index, clock_ms, &op.encode().unwrap()) {
            Outcome::Transaction { outcomes, .. } => assert_eq!(outcomes, expected, "seed {seed}, entry {index}"),
            Outcome::Failed { op, outcome } => {
                assert_eq!(*outcome, expected[op as usize]);
                twin = before;
            }
            outcome => assert_eq!([outcome], expected[..], "seed {seed}, entry {index}"),
        }
        for (space, plain) in &twin.0 {
            let contents = |view: &ReadView| {
                KEYS.map(|key| view.get(key).map(|stored| (stored.value.to_vec(), stored.deadline_ms)))
            };
            assert!(contents(&store.space(*space)) == contents(plain), "seed {seed}, entry {index}, space {space}");
            assert_eq!(store.expiring_count_in(*space), plain.expiring_count());
        }
        assert_eq!(store.memory_bytes(), twin.0.values().map(|store| store.memory_bytes()).sum::<u64>());
        follow(&mut store, &mut copy);
        assert!(copy == live(&store), "seed {seed}, entry {index}: the events are incomplete");
        if index.get() % 25 == 0 {
            check_copies(&store, index);
        }
    }
    store
}

fn check_copies(store: &Store, last: Index) {
    assert_eq!(store.audited_digest(), store.digest());
    let mut file = Vec::new();
    checkpoint::write(&store.space(Space::new(1)), &CheckpointMeta::default(), &mut file).unwrap();
    let (loaded, _) = checkpoint::read(&mut &file[..]).unwrap();
    assert_eq!((loaded.digest(), loaded.next_expiry_ms()), (store.digest(), store.next_expiry_ms()));

    let file = Backup::new(store.view(), EntryId::new(Term::new(1), last), [0; 32]).collect::<Vec<_>>().concat();
    let (restored, summary) = backup::read(&mut &file[..], [8; 32]).unwrap();
    assert_eq!((summary.pairs_count, summary.bytes), store.total_len_and_bytes());
    assert_eq!(restored.portable_digest(), store.portable_digest());
    SPACES.into_iter().for_each(|space| assert!(restored.audit_slice_in(space, b"", u64::MAX).is_ok()));
}

/// If the hash changes, replicas of different releases diverge.
#[test]
fn a_fixed_history_has_a_fixed_hash() {
    assert_eq!(hex(&run_history(1, 300).digest()), "6fee3faa7e952b076f8edcb53d2a7bbab889f7daed9f20be72cd8ad4c871b9c6");
}

#[test]
#[ignore = "runs many seeds"]
fn random_histories_agree_with_the_twin_and_with_every_copy() {
    (2..30).for_each(|seed| drop(run_history(seed, 500)));
}

#[test]
fn the_state_hash_binds_pairs_to_their_space() {
    let hashes = SPACES.map(|space| {
        let mut store = Store::new([7; 32]);
        store.set_level(4);
        store.apply(Index::new(1), 0, &Op::Append { key: b"k", value: b"v" }.in_space(space).encode().unwrap());
        store.digest()
    });
    assert_eq!(std::collections::BTreeSet::from(hashes).len(), SPACES.len());
}

#[test]
fn too_many_changes_of_a_space_are_one_event() {
    let mut store = Store::new([7; 32]);
    store.apply(Index::new(1), 0, &Op::Append { key: b"k", value: &VALUE }.encode().unwrap());
    store.record_events(1000, Default::default());
    store.apply(Index::new(2), 0, &Op::Clear.encode().unwrap());
    let events: Vec<_> = store.events_mut().unwrap().iter().collect();
    assert!(matches!(events[..], [Event::Unlisted { space: Space::ZERO, are_added: false }]), "{events:?}");
}

#[test]
fn clearing_space_0_removes_its_schemas_from_level_6_on() {
    let put = |key| Op::Append { key, value: b"v" }.in_space(Space::SYSTEM);
    let cases =
        [(6, Op::Clear, 1), (6, Op::ClearAll, 1), (6, Op::Clear.in_space(Space::new(1)), 2), (5, Op::ClearAll, 2)];
    for (level, clear, left_count) in cases {
        let mut store = Store::new([7; 32]);
        store.set_level(level);
        for (index, op) in (1..).zip([&put(b"schema:a"), &put(b"schemas"), &clear]) {
            store.apply(Index::new(index), 0, &op.encode().unwrap());
        }
        assert_eq!(store.space(Space::SYSTEM).len(), left_count, "{clear:?} at level {level}");
    }
}
