//! Registers and transactions, judged by the simulator's checker of linearizability.
//!
//! An object is a group of keys. No value is written twice, so a read shows which write it saw.
//! Clients move on to a new object now and then, which keeps the search short.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::thread::sleep;
use std::time::Duration;

use kv_repl::testing::linearizability::{self, Model, Operation};
use parking_lot::Mutex;

use super::{Cases, Workload};
use crate::client::{Call, Client, Failure};
use crate::slots::Tag;
use crate::wire::Reply;

const KEYS: usize = 4;
/// Every transaction that writes sets this key to its id.
const STAMP: usize = 0;
/// Every transaction that writes also sets this key, and most delete it again. It is the only key
/// that is watched, so `WATCH` must notice a key that comes and goes.
const FLAG: usize = 1;
const OPERATIONS_PER_OBJECT: u64 = 200;
const COMPARE_AND_SET: &str = "if (redis.call('get', KEYS[1]) or '0') ~= ARGV[1] then return false end
    return redis.call('set', KEYS[1], ARGV[2])";

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Style {
    Registers,
    Transactions,
}

/// The value 0 stands for an absent key.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Step {
    Get(usize),
    Set(usize, u64),
}

/// Steps that happen at once, if the key of the condition has that value.
#[derive(Clone, Debug, PartialEq)]
struct Input {
    condition: Option<(usize, u64)>,
    steps: Vec<Step>,
}

/// The values that were read, or `None` if the condition did not hold.
type Output = Option<Vec<u64>>;
type History = Vec<Operation<Input, Output>>;

struct Group;

impl Model for Group {
    type Input = Input;
    type Output = Output;
    type State = [u64; KEYS];

    fn apply(before: &[u64; KEYS], input: &Input) -> ([u64; KEYS], Output) {
        if input.condition.is_some_and(|(key, value)| before[key] != value) {
            return (*before, None);
        }
        let (mut state, mut read) = (*before, Vec::new());
        for step in &input.steps {
            match *step {
                Step::Get(key) => read.push(state[key]),
                Step::Set(key, value) => state[key] = value,
            }
        }
        (state, Some(read))
    }

    fn is_read(input: &Input) -> bool {
        input.steps.iter().all(|step| matches!(step, Step::Get(_)))
    }
}

pub(super) struct Objects {
    style: Style,
    operations: AtomicU64,
    histories: Mutex<BTreeMap<u64, History>>,
}

impl Objects {
    pub(super) fn new(style: Style) -> Objects {
        Objects { style, operations: AtomicU64::new(0), histories: Mutex::default() }
    }

    fn key(&self, object: u64, key: usize) -> String {
        format!("{}{:?}:{object}:{key}", Tag::of(object), self.style).to_lowercase()
    }

    fn record(&self, object: u64, condition: Option<(usize, u64)>, steps: Vec<Step>, call: Call<Output>) {
        let input = Input { condition, steps };
        if call.is_refused() || (call.result.is_err() && Group::is_read(&input)) {
            return;
        }
        let returned = call.result.ok().map(|output| (call.returned, output));
        self.histories.lock().entry(object).or_default().push(Operation { called: call.called, returned, input });
    }

    fn get(&self, client: &mut Client, object: u64, key: usize) -> Result<u64, Failure> {
        let call = client.call(&format!("GET {}", self.key(object, key))).map(|reply| reply.number());
        self.record(object, None, vec![Step::Get(key)], call.clone().map(|value| Some(vec![value])));
        call.result
    }

    fn get_all(&self, client: &mut Client, object: u64) -> Result<(), Failure> {
        let keys: Vec<String> = (0..KEYS).map(|key| self.key(object, key)).collect();
        let call = client.call(&format!("MGET {}", keys.join(" "))).map(|reply| Some(reply.numbers()));
        self.record(object, None, (0..KEYS).map(Step::Get).collect(), call.clone());
        call.result.map(drop)
    }

    fn use_register(&self, client: &mut Client, object: u64) -> Result<(), Failure> {
        let (key, id) = (self.key(object, 0), client.new_id());
        let (get, set) = (Step::Get(0), Step::Set(0, id));
        let old = |reply: Reply| Some(vec![reply.number()]);
        let done = |reply: Reply| (reply != Reply::Nil).then(Vec::new);
        let (condition, steps, call) = match client.random.u8(..10) {
            0 | 1 => (None, vec![set], client.call(&format!("SET {key} {id}")).map(done)),
            2 => (None, vec![get, set], client.call(&format!("SET {key} {id} GET")).map(old)),
            3 => (None, vec![get, Step::Set(0, 0)], client.call(&format!("GETDEL {key}")).map(old)),
            4 => (Some((0, 0)), vec![set], client.call(&format!("SET {key} {id} NX")).map(done)),
            5 => {
                let seen = self.get(client, object, 0)?;
                (Some((0, seen)), vec![set], client.eval(COMPARE_AND_SET, &format!("1 {key} {seen} {id}")).map(done))
            }
            _ => return self.get(client, object, 0).map(drop),
        };
        self.record(object, condition, steps, call.clone());
        call.result.map(drop)
    }

    fn use_transaction(&self, client: &mut Client, object: u64) -> Result<(), Failure> {
        let (id, dice) = (client.new_id(), client.random.u8(..6));
        let mut steps: Vec<Step> = (0..KEYS).filter(|_| client.random.bool()).map(Step::Get).collect();
        let mut condition = None;
        match dice {
            0 => return self.get_all(client, object),
            1 => steps.push(Step::Get(STAMP)),
            _ => {
                steps.extend([STAMP, FLAG, client.random.usize(2..KEYS)].map(|key| Step::Set(key, id)));
                steps.extend((client.random.u8(..4) > 0).then_some(Step::Set(FLAG, 0)));
            }
        }
        if dice >= 4 {
            client.call(&format!("WATCH {}", self.key(object, FLAG))).result?;
            condition = Some((STAMP, self.get(client, object, STAMP)?));
            sleep(Duration::from_millis(client.random.u64(..30)));
        }
        let request = |step: &Step| match *step {
            Step::Get(key) => format!("GET {}", self.key(object, key)),
            Step::Set(key, 0) => format!("DEL {}", self.key(object, key)),
            Step::Set(key, value) => format!("SET {} {value}", self.key(object, key)),
        };
        let call = client.transaction(&steps.iter().map(request).collect::<Vec<_>>());
        if call.result == Ok(Reply::Nil) {
            // `EXEC` may abort without a change, so this says only that nothing was written.
            return Err(Failure::Refused);
        }
        let call = call.map(|replies| {
            let reads = steps.iter().zip(replies.items()).filter(|(step, _)| matches!(step, Step::Get(_)));
            Some(reads.map(|(_, reply)| reply.number()).collect())
        });
        self.record(object, condition, steps, call.clone());
        call.result.map(drop)
    }
}

impl Workload for Objects {
    fn step(&self, _: usize, client: &mut Client) {
        let object = self.operations.fetch_add(1, Relaxed) / OPERATIONS_PER_OBJECT;
        let result = match self.style {
            Style::Registers => self.use_register(client, object),
            Style::Transactions => self.use_transaction(client, object),
        };
        if result.is_ok() {
            client.count_progress();
        }
    }

    fn finish(&self, client: &mut Client) -> Result<(), Failure> {
        (0..=self.operations.load(Relaxed) / OPERATIONS_PER_OBJECT).try_for_each(|object| self.get_all(client, object))
    }

    fn check(&self) -> Result<(), String> {
        let check = |(object, history)| check(history).map_err(|error| format!("object {object} is {error}"));
        self.histories.lock().iter().try_for_each(check)
    }
}

fn check(history: &History) -> Result<(), String> {
    linearizability::check::<Group>(history).map_err(|contradiction| {
        let last = contradiction.explained.last().map(|at| &history[*at]);
        let next = contradiction.unexplained.iter().map(|at| &history[*at]);
        let next: Vec<_> = next.filter(|operation| operation.returned.is_some()).collect();
        format!("not linearizable: none of {next:?} can follow {last:?}")
    })
}

pub(super) fn test_checker(cases: &mut Cases) {
    use Step::{Get, Set};
    let done = |called: u64, condition, steps: &[Step], read: &[u64]| {
        let input = Input { condition, steps: steps.to_vec() };
        Operation { called, returned: Some((called + 5, Some(read.to_vec()))), input }
    };
    let write = done(10, None, &[Set(0, 1), Set(2, 1)], &[]);
    let unknown = Operation { returned: None, ..write.clone() };
    let read = |called, values: [u64; 2]| done(called, None, &[Get(0), Get(2)], &values);
    let watching = |stamp| done(20, Some((STAMP, stamp)), &[Set(0, 2)], &[]);
    cases.accepts(check(&vec![write.clone(), read(12, [0, 0]), read(13, [1, 1]), watching(1)]));
    cases.accepts(check(&vec![unknown.clone(), read(20, [0, 0]), read(30, [1, 1])]));
    for wrong in [
        vec![write.clone(), read(20, [0, 0])],
        vec![write.clone(), read(12, [1, 0])],
        vec![unknown, read(20, [1, 1]), read(30, [0, 0])],
        vec![write, watching(0)],
    ] {
        cases.rejects("not linearizable", check(&wrong));
    }
}
