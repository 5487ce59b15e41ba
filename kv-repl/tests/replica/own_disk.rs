//! State machines with a disk of their own, in the simulator: their disk forgets its last writes,
//! survives the loss of the log, and is ahead of a log that was set back. The states of all nodes
//! must stay equal all the same.

use std::collections::{BTreeMap, HashMap};
use std::io::{self, Read, Write};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use bytes::{Buf, Bytes};
use kv_repl::machine::MachineFactory;
use kv_repl::testing::linearizability::Model;
use kv_repl::testing::sim::{Random, Request, Settings, Workload, run};
use kv_repl::types::Index;
use kv_repl::{BoxError, StateMachine};

/// Registers with numbers. A command is the number of a register and its new value, and returns the
/// old one.
#[derive(Clone, Default)]
struct Registers {
    values: BTreeMap<u8, u64>,
    /// What readers see, as in a database. In memory it is not used.
    committed: BTreeMap<u8, u64>,
    home: PathBuf,
    /// Whether the data are from an earlier process.
    is_reopened: bool,
}

impl Registers {
    fn seen(&self) -> &BTreeMap<u8, u64> {
        if self.home.as_os_str().is_empty() { &self.values } else { &self.committed }
    }
}

impl StateMachine for Registers {
    type Command = Bytes;
    type Outcome = u64;
    type View = BTreeMap<u8, u64>;

    fn create(_secret: [u8; 32]) -> Registers {
        Registers::default()
    }

    fn apply(&mut self, _index: Index, _stamp_ms: u64, command: &Bytes) -> u64 {
        let mut command = command.clone();
        if command.len() != 9 {
            return 0;
        }
        let register = command.get_u8();
        self.values.insert(register, command.get_u64()).unwrap_or_default()
    }

    fn view(&self) -> BTreeMap<u8, u64> {
        self.seen().clone()
    }

    fn save(view: &BTreeMap<u8, u64>, out: &mut dyn Write) -> io::Result<()> {
        view.iter().try_for_each(|(register, value)| writeln!(out, "{register} {value}"))
    }

    fn load(input: &mut dyn Read) -> Result<Registers, BoxError> {
        let mut values = BTreeMap::new();
        for line in io::read_to_string(input)?.lines() {
            let (register, value) = line.split_once(' ').ok_or("not a register")?;
            values.insert(register.parse()?, value.parse()?);
        }
        Ok(Registers { values, ..Registers::default() })
    }
}

type Commit = (BTreeMap<u8, u64>, Bytes);

/// The disks of the state machines: their last commits, by directory.
#[derive(Clone, Default)]
struct Disks {
    commits: Arc<Mutex<HashMap<PathBuf, Vec<Commit>>>>,
    resumed: Arc<AtomicU64>,
    random: Arc<AtomicU64>,
    /// A mistake for the simulator to find: a crash may keep commands, but not their position.
    tears_commits: bool,
}

/// Commits that a crash may forget.
const UNSYNCED_MAX: usize = 6;

impl Disks {
    fn fresh(&self, home: &Path, machine: Registers) -> Registers {
        self.commits.lock().expect("no panic").remove(home);
        Registers { home: home.to_owned(), ..machine }
    }

    fn draw(&self, below: usize) -> usize {
        let mut random = Random::new(self.random.fetch_add(1, Ordering::Relaxed));
        random.below(below as u64) as usize
    }
}

impl MachineFactory<Registers> for Disks {
    fn create(&self, home: &Path, secret: [u8; 32]) -> Result<Registers, BoxError> {
        Ok(self.fresh(home, Registers::create(secret)))
    }

    fn load(&self, home: &Path, input: &mut dyn Read) -> Result<Registers, BoxError> {
        Ok(self.fresh(home, Registers::load(input)?))
    }

    fn commit(&self, machine: &mut Registers, position: &Bytes) -> Result<(), BoxError> {
        self.resumed.fetch_add(u64::from(std::mem::take(&mut machine.is_reopened)), Ordering::Relaxed);
        machine.committed.clone_from(&machine.values);
        let mut disks = self.commits.lock().expect("no panic");
        let commits = disks.entry(machine.home.clone()).or_default();
        commits.push((machine.values.clone(), position.clone()));
        if commits.len() > UNSYNCED_MAX {
            commits.remove(0);
        }
        Ok(())
    }

    fn reopen(&self, home: &Path) -> Result<Option<(Registers, Bytes)>, BoxError> {
        let mut disks = self.commits.lock().expect("no panic");
        let Some(commits) = disks.get_mut(home) else { return Ok(None) };
        commits.truncate(self.draw(commits.len() + 1));
        // Perhaps the crash has forgotten everything.
        let Some((mut values, position)) = commits.last().cloned() else { return Ok(None) };
        if self.tears_commits {
            values.insert(0, u64::MAX);
        }
        let committed = values.clone();
        Ok(Some((Registers { values, committed, home: home.to_owned(), is_reopened: true }, position)))
    }
}

/// Clients that set and read registers.
struct Clients {
    disks: Disks,
    next: u64,
}

struct Register;

#[derive(Debug, PartialEq)]
enum Input {
    Set(u64),
    Get,
}

impl Model for Register {
    type Input = Input;
    type Output = u64;
    type State = u64;

    fn apply(state: &u64, input: &Input) -> (u64, u64) {
        match input {
            Input::Set(value) => (*value, *state),
            Input::Get => (*state, *state),
        }
    }

    fn is_read(input: &Input) -> bool {
        *input == Input::Get
    }
}

impl Workload for Clients {
    type Machine = Registers;
    type Model = Register;

    fn next(&mut self, random: &mut Random) -> Request<Input> {
        let object = random.below(20);
        if random.once_in(3) {
            return Request { object, input: Input::Get, command: None };
        }
        self.next += 1;
        let command = [&[object as u8][..], &self.next.to_be_bytes()].concat();
        Request { object, input: Input::Set(self.next), command: Some(command.into()) }
    }

    fn outcome(outcome: u64) -> u64 {
        outcome
    }

    fn look(machine: &Registers, object: u64, _input: &Input) -> u64 {
        machine.seen().get(&(object as u8)).copied().unwrap_or_default()
    }

    fn last_read(_object: u64) -> Input {
        Input::Get
    }

    fn factory(&self, _level_max: u16) -> Option<Arc<dyn MachineFactory<Registers>>> {
        Some(Arc::new(self.disks.clone()))
    }
}

fn simulate(seed: u64, disks: &Disks, wrong_states: bool) {
    let mut settings = Settings::for_seed(seed);
    settings.wrong_states = wrong_states;
    run(Clients { disks: disks.clone(), next: 0 }, seed, &settings);
}

#[test]
#[ignore = "runs many seeds"]
fn a_replica_always_equals_its_log_whatever_its_own_disk_has() {
    let disks = Disks::default();
    for seed in 1..=8 {
        simulate(seed, &disks, false);
    }
    assert!(disks.resumed.load(Ordering::Relaxed) > 20, "nodes have gone on with their own data");
}

/// A wrong state is on the disk too, and must not come back when the node has got the right one.
#[test]
#[ignore = "runs many seeds"]
fn a_wrong_state_is_replaced_on_its_own_disk() {
    let disks = Disks::default();
    (1..=4).for_each(|seed| simulate(seed, &disks, true));
}

#[test]
#[ignore = "searches for a planted mistake"]
fn the_simulator_finds_data_without_their_position() {
    let disks = Disks { tears_commits: true, ..Disks::default() };
    let fails = |seed| catch_unwind(AssertUnwindSafe(|| simulate(seed, &disks, false))).is_err();
    assert!((1..=8).any(fails), "the states differ");
}
