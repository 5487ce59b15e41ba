//! Crash tests: the power fails after each operation of a history in turn, and each sync, write and
//! rename fails in turn.
//!
//! After each crash, all answered calls must be there. The state must be that of a plain store
//! after some prefix of the calls, each as a whole. All of this must hold even if the newest
//! checkpoint is corrupt.

use kv_wal::testing::SimFs;

use super::*;

const CALLS: u64 = 90;
/// An operation count that is never reached.
const NEVER: u64 = u64::MAX / 2;

/// The result of a history that ran until the disk failed.
struct Run {
    fixture: Fixture,
    fs: SimFs,
    /// `None` if the store could not be opened.
    secret: Option<[u8; 32]>,
    answered: usize,
    finished: bool,
}

/// Runs the history until the first call that fails.
fn run_history(calls: &[Call], fs: SimFs) -> Run {
    let fixture = Fixture::new();
    let mut run = Run { fixture, fs, secret: None, answered: 0, finished: false };
    let Ok((store, _)) = run.fixture.open_on(&run.fs, SMALL) else { return run };
    run.secret = Some(secret_of(&store));
    let twin = Twin::of(secret_of(&store), calls);
    for made in calls {
        match call(&run.fixture, &store, made) {
            Ok(outcomes) => {
                assert_eq!(outcomes, twin.outcomes[run.answered]);
                run.answered += 1;
            }
            Err(error) => {
                assert_eq!(state_of(&store), twin.states[run.answered], "readers see what is durable");
                // It is `Poisoned` if the checkpoint after the previous call failed to truncate the
                // log.
                use DurableError::{Failed, Log, Poisoned};
                assert!(matches!(error, Failed(_) | Log(_) | Poisoned), "{error}");
                return run;
            }
        }
    }
    run.finished = store.close().is_ok();
    run
}

/// Opens the directory after a failure, compares the state with the history, runs the rest of the
/// history, and opens the directory once more.
fn check(calls: &[Call], run: &Run, fixture: &Fixture, fs: &SimFs, context: &str) {
    let (store, recovered) = fixture.open_on(fs, SMALL).unwrap_or_else(|error| panic!("{context}: {error}"));
    assert!(!recovered.log.is_damaged(), "{context}: {recovered:?}");
    if let Some(secret) = run.secret {
        assert_eq!(secret_of(&store), secret, "{context}");
    }
    let twin = Twin::of(secret_of(&store), calls);
    let found = twin.states.iter().position(|state| *state == state_of(&store));
    let found = found.unwrap_or_else(|| panic!("{context}: no state of the history, {recovered:?}"));
    assert!((run.answered..=run.answered + 1).contains(&found), "{context}: {} of {found}", run.answered);
    let needed = if found as u64 > FIRST_OF_LEVEL_2 { 2 } else { 1 };
    assert_eq!(level_of(&store), needed, "{context}: an older release opens it exactly if it knows all {found} calls");
    for made in &calls[found..] {
        call(fixture, &store, made).unwrap_or_else(|error| panic!("{context}: {error}"));
    }
    assert_eq!(state_of(&store), twin.last(), "{context}");
    assert_eq!(store.status().checkpoint_failure.map(|failure| failure.to_string()), None, "{context}");
    drop(store);
    let (store, _) = fixture.open_on(fs, SMALL).unwrap();
    assert_eq!(state_of(&store), twin.last(), "{context}");
}

fn level_of(store: &DurableStore) -> u16 {
    store.inner.shared.journal().unwrap().as_ref().unwrap().identity().level
}

/// The files that survive a power loss, in a new directory.
fn after_power_loss(run: &Run, seed: u64) -> (Fixture, SimFs) {
    let fixture = Fixture::new();
    let fs = run.fs.after_power_loss(seed, fixture.path());
    (fixture, fs)
}

/// Damages the newest checkpoint. Returns whether there was one.
fn damage_newest(fixture: &Fixture, fs: &SimFs, seed: u64) -> bool {
    let Some(newest) = fixture.checkpoints().pop() else { return false };
    let bytes = std::fs::metadata(&newest).unwrap().len();
    fs.decay(&newest, (seed % bytes) as usize).unwrap()
}

/// The tests below are only as good as their history, so this checks the history.
#[test]
fn the_history_has_checkpoints_truncations_and_changes_of_segments() {
    let (fixture, fs) = (Fixture::new(), SimFs::new(1));
    let (store, _) = fixture.open_on(&fs, SMALL).unwrap();
    let mut checkpoints = Vec::new();
    for made in history(CALLS) {
        call(&fixture, &store, &made).unwrap();
        checkpoints.push(store.status().checkpoint);
    }
    checkpoints.dedup();
    assert!(checkpoints.len() > 5, "{checkpoints:?}");
    assert_eq!(fixture.checkpoints().len(), 2);
    drop(store);
    let (_, recovered) = fixture.open_on(&fs, SMALL).unwrap();
    assert!(recovered.entries_replayed > 0);
    let [.., before, _] = checkpoints[..] else { unreachable!("there are more") };
    assert_eq!(Some(recovered.log.base.index), before, "the log reaches back to the previous checkpoint");
    assert_eq!(fixture.files("0000000000000001.wal").len(), 0, "the first segments are deleted");
}

#[test]
#[ignore = "crashes at every operation"]
fn power_loss_after_every_operation() {
    let calls = history(CALLS);
    for cut in 0.. {
        let fs = SimFs::new(cut);
        fs.power_off_after(cut);
        let run = run_history(&calls, fs);
        for seed in [cut, cut + 1_000_000] {
            let (fixture, fs) = after_power_loss(&run, seed);
            check(&calls, &run, &fixture, &fs, &format!("cut {cut}, seed {seed}"));
            let (fixture, fs) = after_power_loss(&run, seed);
            if damage_newest(&fixture, &fs, seed * 7919) {
                check(&calls, &run, &fixture, &fs, &format!("cut {cut}, seed {seed}, newest checkpoint damaged"));
            }
        }
        if run.finished {
            return;
        }
    }
}

/// The power fails a second time while the store is opened.
#[test]
#[ignore = "crashes at every operation"]
fn power_loss_during_the_opening_after_a_power_loss() {
    let calls = history(CALLS);
    for cut in (0..).step_by(11) {
        let fs = SimFs::new(cut);
        fs.power_off_after(cut);
        let run = run_history(&calls, fs);
        for second in 0..14 {
            let (fixture, fs) = after_power_loss(&run, cut + second);
            fs.power_off_after(second);
            let _ = fixture.open_on(&fs, SMALL);
            let again = Fixture::new();
            let fs = fs.after_power_loss(second, again.path());
            check(&calls, &run, &again, &fs, &format!("cut {cut}, then {second}"));
        }
        if run.finished {
            return;
        }
    }
}

/// Opens the store again in the same process, and also after a power loss. An operation that fails
/// only for a checkpoint must not fail a write.
fn fail_each(arm: impl Fn(&SimFs, u64)) {
    let calls = history(CALLS);
    for at in 0.. {
        let fs = SimFs::new(at);
        arm(&fs, at);
        let run = run_history(&calls, fs);
        let operations = run.fs.operations();
        arm(&run.fs, NEVER);
        let (fixture, fs) = after_power_loss(&run, at);
        check(&calls, &run, &fixture, &fs, &format!("failure at {at}, then power loss"));
        if at % 2 == 0 {
            // Test both cases: the page cache still shows data that the disk does not have, or no
            // longer does.
            run.fs.evict().unwrap();
        }
        check(&calls, &run, &run.fixture, &run.fs, &format!("failure at {at}"));
        if run.finished && at > operations {
            return;
        }
    }
}

#[test]
#[ignore = "fails every operation in turn"]
fn each_sync_fails() {
    fail_each(SimFs::fail_sync_after);
}

#[test]
#[ignore = "fails every operation in turn"]
fn each_write_fails() {
    fail_each(SimFs::fail_write_after);
}

#[test]
#[ignore = "fails every operation in turn"]
fn each_rename_fails() {
    fail_each(SimFs::fail_name_after);
}
