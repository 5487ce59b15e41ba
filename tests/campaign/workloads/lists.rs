//! Lists as queues. No job is delivered twice. `BLMOVE` loses none and keeps their order. For
//! each `BLPOP` whose outcome its client did not learn, one job may be lost, or return late.
//!
//! With `--drop-in`, such a pop has another promise, which [`jobs`](super::jobs) checks.

use std::collections::BTreeSet;

use parking_lot::Mutex;

use super::{Cases, Sent, Workload, check_losses, check_order, check_origin, ensure, example_writes};
use crate::client::{Call, Client, Failure};
use crate::slots::Tag;

const TAG: Tag = Tag::of(3);
/// The queue that is served by `BLMOVE`. The other one is served by `BLPOP`.
const MOVING: usize = 1;

pub(super) struct Lists {
    queues: [Mutex<Queue>; 2],
    /// Whether the queue with `BLPOP` is used.
    pops_at_most_once: bool,
}

#[derive(Clone, Default)]
struct Queue {
    pushes: Sent,
    /// The pops that returned a job, or may have taken one.
    pops: Vec<Call<u64>>,
    /// The final contents of the queue.
    waiting: Vec<u64>,
    /// The final contents of the target of `BLMOVE`.
    moved: Option<Vec<u64>>,
}

impl Lists {
    pub(super) fn new(pops_at_most_once: bool) -> Lists {
        Lists { queues: Default::default(), pops_at_most_once }
    }
}

impl Workload for Lists {
    /// Each queue has two producers and two workers.
    fn clients(&self) -> usize {
        if self.pops_at_most_once { 8 } else { 4 }
    }

    fn step(&self, number: usize, client: &mut Client) {
        let queue = if number < 4 { MOVING } else { 0 };
        if number % 4 < 2 {
            // The workers are a little faster, so that they often block.
            if client.random.u8(..4) > 0 {
                let id = client.new_id();
                let call = client.call(&format!("RPUSH {TAG}queue:{queue} {id}")).map(drop);
                self.queues[queue].lock().pushes.insert(id, call);
            }
            return;
        }
        let pop = match queue {
            MOVING => {
                client.call(&format!("BLMOVE {TAG}queue:1 {TAG}queue:moved LEFT RIGHT 0.5")).map(|reply| reply.number())
            }
            _ => client.call(&format!("BLPOP {TAG}queue:0 0.5")).map(|reply| reply.at(1).number()),
        };
        match pop.result {
            Ok(0) | Err(Failure::Refused) => return,
            Ok(_) => client.count_progress(),
            Err(Failure::Unknown) => {}
        }
        self.queues[queue].lock().pops.push(pop);
    }

    fn finish(&self, client: &mut Client) -> Result<(), Failure> {
        let lists =
            client.transaction(&["0", "1", "moved"].map(|name| format!("LRANGE {TAG}queue:{name} 0 -1"))).result?;
        (0..2).for_each(|queue| self.queues[queue].lock().waiting = lists.at(queue).numbers());
        self.queues[MOVING].lock().moved = Some(lists.at(2).numbers());
        Ok(())
    }

    fn check(&self) -> Result<(), String> {
        self.queues.iter().try_for_each(|queue| check(&queue.lock()))
    }
}

fn check(queue: &Queue) -> Result<(), String> {
    let Queue { pushes, pops, waiting, moved } = queue;
    let delivered: Vec<(u64, &Call<u64>)> = pops.iter().filter_map(|pop| Some((pop.result.ok()?, pop))).collect();
    let found = check_origin(pushes, delivered.iter().map(|(id, _)| *id).chain(waiting.iter().copied()))?;
    if let Some(moved) = moved {
        let all = [&moved[..], waiting].concat();
        let stored = check_origin(pushes, all.iter().copied())?;
        check_losses(pushes, &stored, 0)?;
        check_order(pushes, &all)?;
        ensure(found.is_subset(&stored), || "a delivered job is not in the target of BLMOVE".into())?;
    }
    let unknown_count = pops.len() - delivered.len();
    check_losses(pushes, &found, unknown_count)?;
    let is_older = |one: &u64, other: &u64| pushes[one].precedes(pushes[other].called);
    let mut overtaken = BTreeSet::<u64>::new();
    for (id, pop) in &delivered {
        let later = delivered.iter().filter(|(_, other)| pop.precedes(other.called)).map(|(id, _)| id);
        overtaken.extend(later.chain(waiting).filter(|other| is_older(other, id)));
    }
    for (at, id) in waiting.iter().enumerate() {
        overtaken.extend(waiting[at..].iter().filter(|other| is_older(other, id)));
    }
    let returned_max = if moved.is_some() { 0 } else { unknown_count };
    ensure(overtaken.len() <= returned_max, || format!("newer jobs came before the older jobs {overtaken:?}"))
}

pub(super) fn test_checker(cases: &mut Cases) {
    // The pops happen one after the other. 0 stands for an unknown outcome.
    let queue = |popped: &[u64], waiting: &[u64], moved: Option<&[u64]>| {
        let pop =
            |(at, id): (u64, &u64)| Call::new(2 * at, 2 * at + 1, (*id > 0).then_some(*id).ok_or(Failure::Unknown));
        let pops = (100..).zip(popped).map(pop).collect();
        check(&Queue { pushes: example_writes(), pops, waiting: waiting.to_vec(), moved: moved.map(Vec::from) })
    };
    cases.accepts(queue(&[1, 2], &[3, 5], None));
    cases.accepts(queue(&[1, 0], &[3], None));
    cases.accepts(queue(&[1, 0], &[3], Some(&[1, 2])));
    cases.accepts(queue(&[0, 2, 1], &[3], None));
    cases.rejects("older job", queue(&[0, 3, 2, 1], &[], None));
    cases.rejects("older job", queue(&[], &[2, 1, 3], None));
    cases.rejects("are lost", queue(&[1], &[3], None));
    cases.rejects("are lost", queue(&[0], &[3], None));
    cases.rejects("are lost", queue(&[1, 0], &[3], Some(&[1])));
    cases.rejects("twice", queue(&[1, 1, 2], &[3], None));
    cases.rejects("twice", queue(&[1, 2], &[2, 3], None));
    cases.rejects("older job", queue(&[2, 1], &[3], None));
    cases.rejects("older job", queue(&[1, 3], &[2], None));
    cases.rejects("comes after", queue(&[0, 0], &[3], Some(&[2, 1])));
    cases.rejects("not in the target", queue(&[1, 2, 3, 5], &[], Some(&[1, 2, 3])));
}
