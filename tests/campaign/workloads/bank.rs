//! Scripts move money between accounts. Every read must show the same total, and the final balances
//! must follow from the transfers that have left a receipt.

use std::collections::BTreeMap;

use parking_lot::Mutex;

use super::writes::read_counters;
use super::{Cases, Sent, Workload, check_losses, check_origin, ensure, example_writes};
use crate::client::{Client, Failure};
use crate::slots::Tag;

const TAG: Tag = Tag::of(0);
const OPENING: [i64; 4] = [100; 4];
/// It computes the balances in Lua, so a script that is not isolated loses an update.
const TRANSFER: &str = "local from = tonumber(redis.call('get', KEYS[1])) - ARGV[1]
    if from < 0 then return 0 end
    redis.call('set', KEYS[1], from)
    redis.call('set', KEYS[2], redis.call('get', KEYS[2]) + ARGV[1])
    redis.call('incr', KEYS[3])
    return 1";
const AUDIT: &str = "local all = {} for i, key in ipairs(KEYS) do all[i] = redis.call('get', key) end return all";

#[derive(Default)]
pub(super) struct Bank(Mutex<History>);

#[derive(Clone, Default)]
struct History {
    sent: Sent,
    /// Source, target and amount.
    transfers: BTreeMap<u64, (usize, usize, i64)>,
    /// The balances that were read. The last are the final ones.
    reads: Vec<Vec<i64>>,
    receipts: Vec<u64>,
}

fn account(number: usize) -> String {
    format!("{TAG}account:{number}")
}

impl Bank {
    fn read(&self, client: &mut Client) -> Result<(), Failure> {
        let accounts = (0..OPENING.len()).map(account).collect::<Vec<_>>().join(" ");
        let call = match client.random.bool() {
            true => client.call(&format!("MGET {accounts}")),
            false => client.eval(AUDIT, &format!("{} {accounts}", OPENING.len())),
        };
        let balances = call.result?.items().iter().map(|balance| balance.text().parse().unwrap_or(-1)).collect();
        self.0.lock().reads.push(balances);
        Ok(())
    }
}

impl Workload for Bank {
    fn prepare(&self, client: &mut Client) -> Result<(), Failure> {
        // `NX`, because an attempt with an unknown outcome may take effect later.
        let pairs: Vec<String> = (0..).map(account).zip(OPENING).map(|(key, sum)| format!("{key} {sum}")).collect();
        client.call(&format!("MSETNX {}", pairs.join(" "))).result.map(drop)
    }

    fn step(&self, _: usize, client: &mut Client) {
        if client.random.bool() {
            let _ = self.read(client);
            return;
        }
        let [from, to] = [(); 2].map(|()| client.random.usize(..OPENING.len()));
        let (id, amount) = (client.new_id(), client.random.i64(1..50));
        let arguments = format!("3 {} {} {TAG}receipt:{id} {amount}", account(from), account(to));
        let mut call = client.eval(TRANSFER, &arguments);
        match &call.result {
            Ok(reply) if reply.number() == 0 => call.result = Err(Failure::Refused),
            Ok(_) => client.count_progress(),
            Err(_) => {}
        }
        let mut history = self.0.lock();
        history.sent.insert(id, call.map(drop));
        history.transfers.insert(id, (from, to, amount));
    }

    fn finish(&self, client: &mut Client) -> Result<(), Failure> {
        let ids: Vec<u64> = self.0.lock().sent.keys().copied().collect();
        let prefix = format!("{TAG}receipt");
        let receipts = read_counters(client, &prefix, &ids)?;
        self.read(client)?;
        // A transfer with an unknown outcome may have happened between these reads.
        if read_counters(client, &prefix, &ids)? != receipts {
            return Err(Failure::Unknown);
        }
        self.0.lock().receipts = receipts;
        Ok(())
    }

    fn check(&self) -> Result<(), String> {
        check(&self.0.lock())
    }
}

fn check(history: &History) -> Result<(), String> {
    for balances in &history.reads {
        let is_right =
            balances.iter().sum::<i64>() == OPENING.iter().sum::<i64>() && balances.iter().all(|sum| *sum >= 0);
        ensure(is_right, || format!("a read shows impossible balances: {balances:?}"))?;
    }
    let applied = check_origin(&history.sent, history.receipts.iter().copied())?;
    check_losses(&history.sent, &applied, 0)?;
    let mut expected = OPENING.to_vec();
    for (from, to, amount) in applied.iter().map(|id| history.transfers[id]) {
        expected[from] -= amount;
        expected[to] += amount;
    }
    let last = history.reads.last();
    ensure(last == Some(&expected), || format!("the receipts lead to {expected:?}, but the balances are {last:?}"))
}

pub(super) fn test_checker(cases: &mut Cases) {
    let bank = |reads: &[[i64; 4]], receipts: &[u64]| {
        let (transfers, reads) = ((1..=5).map(|id| (id, (0, 1, 10))).collect(), reads.iter().map(Vec::from).collect());
        check(&History { sent: example_writes(), transfers, reads, receipts: receipts.to_vec() })
    };
    let after_three = [70, 130, 100, 100];
    cases.accepts(bank(&[OPENING, after_three], &[1, 2, 3]));
    cases.rejects("impossible", bank(&[[90, 100, 100, 100], after_three], &[1, 2, 3]));
    cases.rejects("impossible", bank(&[[-10, 210, 100, 100], after_three], &[1, 2, 3]));
    cases.rejects("are lost", bank(&[after_three], &[1, 2, 5]));
    cases.rejects("twice", bank(&[[60, 140, 100, 100]], &[1, 2, 3, 3]));
    cases.rejects("the receipts lead to", bank(&[after_three], &[1, 2, 3, 5]));
}
