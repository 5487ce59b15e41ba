//! Two versions of a state machine in one simulated cluster, which is upgraded and set back while
//! faults happen.

use std::io::{self, Read, Write};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use kv_repl::machine::MachineFactory;
use kv_repl::testing::conformance;
use kv_repl::testing::linearizability::Model;
use kv_repl::testing::sim::{Random, Request, Settings, Workload, run};
use kv_repl::types::Index;
use kv_repl::{BoxError, StateMachine};

use self::machine::{Outcome, Scores};

#[path = "../../examples/upgrade/machine.rs"]
pub(crate) mod machine;

/// The state machine of a node that runs one version or the other.
#[derive(Clone)]
enum Either {
    First(Scores<1>),
    Second(Scores<2>),
}

/// Makes the version that knows this level.
#[derive(Clone, Copy)]
struct Version {
    level_max: u16,
    /// A mistake for the simulator to find: version 2 follows its own level, not the cluster's.
    is_hasty: bool,
}

impl Version {
    fn finished(self, mut machine: Either) -> Either {
        if let Either::Second(scores) = &mut machine
            && self.is_hasty
        {
            scores.set_level(2);
        }
        machine
    }
}

impl MachineFactory<Either> for Version {
    fn create(&self, _home: &Path, secret: [u8; 32]) -> Result<Either, BoxError> {
        Ok(self.finished(match self.level_max {
            1 => Either::First(Scores::create(secret)),
            _ => Either::Second(Scores::create(secret)),
        }))
    }

    fn load(&self, _home: &Path, input: &mut dyn Read) -> Result<Either, BoxError> {
        Ok(self.finished(match self.level_max {
            1 => Either::First(Scores::load(input)?),
            _ => Either::Second(Scores::load(input)?),
        }))
    }
}

impl StateMachine for Either {
    type Command = String;
    type Outcome = Outcome;
    type View = Either;

    const LEVEL_MAX: u16 = 2;

    fn set_level(&mut self, level: u16) {
        match self {
            Either::First(_) => unreachable!("version 1 is never told level {level}"),
            Either::Second(scores) => scores.set_level(level),
        }
    }

    fn create(secret: [u8; 32]) -> Either {
        Either::Second(Scores::create(secret))
    }

    fn apply(&mut self, index: Index, stamp_ms: u64, command: &Bytes) -> Outcome {
        match self {
            Either::First(scores) => scores.apply(index, stamp_ms, command),
            Either::Second(scores) => scores.apply(index, stamp_ms, command),
        }
    }

    fn view(&self) -> Either {
        self.clone()
    }

    fn save(view: &Either, out: &mut dyn Write) -> io::Result<()> {
        match view {
            Either::First(scores) => Scores::save(scores, out),
            Either::Second(scores) => Scores::save(scores, out),
        }
    }

    fn load(input: &mut dyn Read) -> Result<Either, BoxError> {
        Scores::load(input).map(Either::Second)
    }
}

/// Clients that add points. Some try to rename a player that no other client uses, whatever the
/// level.
struct Game {
    is_hasty: bool,
}

struct Player;

#[derive(Debug, PartialEq)]
enum Input {
    Add(i64),
    Look,
}

impl Model for Player {
    type Input = Input;
    type Output = i64;
    type State = i64;

    fn apply(state: &i64, input: &Input) -> (i64, i64) {
        let points = if let Input::Add(points) = input { state + points } else { *state };
        (points, points)
    }

    fn is_read(input: &Input) -> bool {
        *input == Input::Look
    }
}

impl Workload for Game {
    type Machine = Either;
    type Model = Player;

    fn next(&mut self, random: &mut Random) -> Request<Input> {
        let object = random.below(10);
        if random.once_in(3) {
            return Request { object, input: Input::Look, command: None };
        }
        let points = random.below(100) as i64;
        Request { object, input: Input::Add(points), command: Some(format!("add player{object} {points}").into()) }
    }

    fn noise(&mut self, random: &mut Random) -> Option<Bytes> {
        let [one, other] = [0; 2].map(|_| random.below(5));
        Some(Bytes::from(match random.below(2) {
            0 => format!("add guest{one} 1"),
            _ => format!("rename guest{one} guest{other}"),
        }))
    }

    fn outcome(outcome: Outcome) -> i64 {
        if let Outcome::Points(points) = outcome { points } else { panic!("{outcome:?}") }
    }

    fn look(machine: &Either, object: u64, _input: &Input) -> i64 {
        let player = format!("player{object}");
        let score = match machine {
            Either::First(scores) => scores.score(&player),
            Either::Second(scores) => scores.score(&player),
        };
        score.map_or(0, |score| score.points)
    }

    fn last_read(_object: u64) -> Input {
        Input::Look
    }

    fn factory(&self, level_max: u16) -> Option<Arc<dyn MachineFactory<Either>>> {
        Some(Arc::new(Version { level_max, is_hasty: self.is_hasty }))
    }
}

fn simulate(seed: u64, is_hasty: bool) {
    let mut settings = Settings::for_seed(seed);
    settings.versions = true;
    run(Game { is_hasty }, seed, &settings);
}

#[test]
fn both_versions_conform() {
    let commands = || (0..2000).map(|at| (at, Bytes::from(format!("add player{} {}", at % 9, at % 7))));
    conformance::state_machine::<Scores<1>>(commands());
    conformance::state_machine::<Scores<2>>(commands());
}

#[test]
#[ignore = "runs many seeds"]
fn two_versions_agree_while_faults_happen() {
    (1..=8).for_each(|seed| simulate(seed, false));
}

#[test]
fn the_simulator_finds_a_version_that_does_not_wait_for_the_others() {
    let fails = |seed| catch_unwind(AssertUnwindSafe(|| simulate(seed, true))).is_err();
    assert!((1..=8).any(fails), "the states differ");
}
