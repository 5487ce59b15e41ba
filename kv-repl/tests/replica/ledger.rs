//! Tests a state machine of one's own with the conformance suite and the simulator. The ledger of
//! the example passes both, and both find a mistake in it.

use std::panic::{UnwindSafe, catch_unwind};

use bytes::Bytes;
use kv_repl::testing::conformance;
use kv_repl::testing::linearizability::Model;
use kv_repl::testing::sim::{Random, Request, Settings, Workload, run};

use self::machine::{Account, Command, Ledger, Outcome};

#[path = "../../examples/ledger/machine.rs"]
mod machine;

/// Each customer has two accounts, and moves money between them only. So customers are independent
/// of each other.
const CUSTOMERS: u64 = 8;

fn any_command(random: &mut Random, customer: u64) -> Command {
    let accounts = [customer * 2, customer * 2 + 1].map(|account| account as u16);
    let nth = random.below(2) as usize;
    match random.below(6) {
        0 => Command::Limit { account: accounts[nth], limit: random.below(50) as i64 },
        1 | 2 => Command::Deposit { account: accounts[nth], amount: random.below(60) as i64 - 20 },
        _ => Command::Transfer { from: accounts[nth], to: accounts[1 - nth], amount: random.below(40) as i64 },
    }
}

struct Customers<const FORGETS: bool>;

/// The two accounts of one customer.
struct Customer;

#[derive(Debug, PartialEq)]
enum Input {
    Do(Command),
    Look(u64),
}

#[derive(Debug, PartialEq)]
enum Output {
    Outcome(Outcome),
    Accounts([Account; 2]),
}

fn accounts<const FORGETS: bool>(ledger: &Ledger<FORGETS>, customer: u64) -> Output {
    Output::Accounts([customer * 2, customer * 2 + 1].map(|account| ledger.account(account as u16)))
}

impl Model for Customer {
    type Input = Input;
    type Output = Output;
    type State = Ledger;

    fn apply(state: &Ledger, input: &Input) -> (Ledger, Output) {
        let mut ledger = state.clone();
        let output = match input {
            Input::Do(command) => Output::Outcome(ledger.execute(*command).unwrap_or(Outcome::Invalid)),
            Input::Look(customer) => accounts(state, *customer),
        };
        (ledger, output)
    }

    fn is_read(input: &Input) -> bool {
        matches!(input, Input::Look(_))
    }
}

impl<const FORGETS: bool> Workload for Customers<FORGETS> {
    type Machine = Ledger<FORGETS>;
    type Model = Customer;

    fn next(&mut self, random: &mut Random) -> Request<Input> {
        let object = random.below(CUSTOMERS);
        if random.once_in(4) {
            return Request { object, input: Input::Look(object), command: None };
        }
        let command = any_command(random, object);
        Request { object, input: Input::Do(command), command: Some(command.into()) }
    }

    fn outcome(outcome: Outcome) -> Output {
        Output::Outcome(outcome)
    }

    fn look(machine: &Ledger<FORGETS>, _object: u64, input: &Input) -> Output {
        let Input::Look(customer) = input else { unreachable!("only reads look") };
        accounts(machine, *customer)
    }

    fn last_read(object: u64) -> Input {
        Input::Look(object)
    }
}

/// The message of a panic.
fn complaint(test: impl FnOnce() + UnwindSafe) -> Option<String> {
    let panic = catch_unwind(test).err()?;
    Some(panic.downcast_ref::<String>().cloned().unwrap_or_else(|| "no message".to_owned()))
}

fn conforms<const FORGETS: bool>() {
    let mut random = Random::new(5);
    let commands = (0..3000).map(|at| (at, Bytes::from(any_command(&mut random, at % CUSTOMERS))));
    conformance::state_machine::<Ledger<FORGETS>>(commands);
}

#[test]
fn a_transfer_keeps_the_total() {
    let (mut random, mut ledger, mut paid_in) = (Random::new(5), Ledger::<false>::default(), 0);
    for at in 0..3000 {
        let command = any_command(&mut random, at % CUSTOMERS);
        let outcome = ledger.execute(command);
        if let (Command::Deposit { amount, .. }, Some(Outcome::Balance(_))) = (command, outcome) {
            paid_in += amount;
        }
        assert_eq!(ledger.total(), paid_in, "after {command:?}");
    }
}

#[test]
fn the_conformance_suite_finds_a_field_that_is_not_saved() {
    conforms::<false>();
    let said = complaint(conforms::<true>).expect("it is found");
    assert!(said.contains("restored replica"), "{said}");
}

#[test]
#[ignore = "searches for a planted mistake"]
fn the_simulator_finds_a_field_that_is_not_saved() {
    for seed in 1..=6 {
        run(Customers::<false>, seed, &Settings::for_seed(seed));
    }
    let find = |seed| complaint(move || drop(run(Customers::<true>, seed, &Settings::for_seed(seed))));
    let said = (1..=20).find_map(find).expect("it is found");
    let is_expected = ["not linearizable", "another state", "a different state", "its state is wrong"]
        .iter()
        .any(|part| said.contains(part));
    assert!(is_expected, "{said}");
}
