//! One run: start the servers, let the clients work under faults, read the final state, and check.

use std::sync::atomic::Ordering::Relaxed;
use std::thread;
use std::time::Duration;

use fastrand::Rng;
use kv_store::unstable::SLOTS_COUNT;

use crate::client::{Client, Tally};
use crate::cluster::PATIENCE;
use crate::faults::{DURING_MOVES, Fault, Faults};
use crate::hosts::Hosts;
use crate::options::{Options, name};
use crate::phases::Phase;
use crate::report::{Check, Report, Verdict};
use crate::resharding::{MOVES, Operator};
use crate::servers::{SHARD_SIZE, Servers};
use crate::slots::Tag;
use crate::stage::Stage;
use crate::workloads::{Kind, Workload};
use crate::{inspection, restore};

/// One more client overwrites values of this size, so that the logs grow whichever workloads run.
const PADDING_BYTES: usize = 4096;
const PADDING_PAUSE: Duration = Duration::from_millis(60);
/// If writes take longer than this, the machine is overloaded.
const QUICK_WRITE_MS: u64 = 15;
/// A client's pause then grows by up to so many times the excess.
const BACKOFF_FACTOR: u64 = 30;
const BACKOFF_MS_MAX: u64 = 3000;
const RESUMES: &str = "connections that the proxy has resumed";

struct Running {
    kind: Kind,
    workload: Box<dyn Workload>,
    tally: Tally,
}

pub(crate) fn run(options: &Options, is_isolated: bool) -> Report {
    let dir = std::path::absolute(&options.dir).expect("a path");
    let spare_count = options.faults.iter().map(|fault| fault.spare_hosts()).max().unwrap_or(0);
    let hosts_count = SHARD_SIZE * options.shards.unwrap_or(1) as usize + spare_count;
    let hosts = Hosts::new(&dir, hosts_count, options.writers, is_isolated, options.faults.contains(&Fault::Clock));
    let mut servers = Servers::start(options, &hosts);
    let stage = Stage::new(&dir.join("history.txt"), servers.entrance(), options.grow);
    let operator = options.is_sharded().then(|| Operator::new(&servers, &stage));

    let (kinds, unsupported): (Vec<Kind>, _) = options.workloads.iter().partition(|kind| kind.applies_to(options));
    let mut report = Report { unsupported: unsupported.iter().map(name).collect(), ..Report::default() };
    let start = |kind: &Kind| Some(Running { kind: *kind, workload: kind.workload(options)?, tally: Tally::default() });
    let all: Vec<Running> = kinds.iter().filter_map(start).collect();
    if let Err(reason) = prepare(&mut servers, &stage, &all) {
        return Report::aborted(reason);
    }

    let recovery = work_under_faults(options, &mut servers, &stage, operator.as_ref(), &all, &mut report);
    // Without a final state, most checkers would take every write for lost.
    if recovery.is_ok() {
        if let Some(operator) = &operator {
            report.required_events = vec![MOVES.into(), DURING_MOVES.into()];
            if options.grow {
                report.required_events.extend(Phase::required_events());
            } else {
                let settled = servers.await_ok(PATIENCE, |_| operator.check_settled());
                let keys_count = settled.and_then(|()| servers.await_ok(PATIENCE, inspection::count_keys));
                report.add_inspection("slots", keys_count);
            }
            operator.read_logs();
        }
        if let Some(proxy) = &servers.proxy {
            report.required_events.push(RESUMES.into());
            stage.count(RESUMES, proxy.metric("resumes_total"));
        }
        report.checks.extend(all.iter().map(|one| judge(one, &mut servers, &stage)));
        report.add_inspection("replicas", servers.await_ok(PATIENCE, |servers| servers.compare_replicas()).map(|()| 0));
        if kinds.contains(&Kind::Archive) {
            report.add_inspection(&name(&Kind::Archive), restore::compare(&mut servers));
        }
    }
    report.add_inspection("recovery", recovery.map(|()| 0));
    report.events = stage.events.lock().clone();
    if report.verdict() == Verdict::Violated {
        servers.stop_and_keep_data();
    }
    report
}

fn prepare(servers: &mut Servers, stage: &Stage, all: &[Running]) -> Result<(), String> {
    if servers.is_redis && servers.is_sharded {
        servers.found_redis_cluster()?;
    }
    servers.await_that("the cluster starts", |servers| servers.is_whole().then_some(()))?;
    let tally = Tally::default();
    let mut client = Client::new(stage, &tally, "setup".into(), 0);
    servers.await_that("the first write", |_| client.call("LPOP absent").result.ok())?;
    all.iter().try_for_each(|one| servers.await_that("the setup", |_| one.workload.prepare(&mut client).ok()))
}

/// Fails if the cluster does not recover from a fault.
fn work_under_faults(
    options: &Options,
    servers: &mut Servers,
    stage: &Stage,
    operator: Option<&Operator>,
    all: &[Running],
    report: &mut Report,
) -> Result<(), String> {
    let obstacle = |fault: &Fault| Some((name(fault), fault.obstacle(servers)?));
    report.unavailable = options.faults.iter().filter_map(obstacle).collect();
    let kinds = options.faults.iter().copied().filter(|fault| fault.obstacle(servers).is_none()).collect();
    let mut random = Rng::with_seed(options.seed);
    let tallies = all.iter().map(|one| (one.kind, &one.tally)).collect();
    let bites = Default::default();
    let mut faults =
        Faults { servers, stage, operator, tallies, kinds, random: random.fork(), bites, held_order: None };
    thread::scope(|scope| {
        for Running { kind, workload, tally } in all {
            for number in 0..workload.clients() {
                let mut client = Client::new(stage, tally, format!("{}-{number}", name(kind)), random.u64(..));
                client.follow_phases(number);
                scope.spawn(move || {
                    while client.rest() {
                        workload.step(number, &mut client);
                    }
                });
            }
        }
        scope.spawn(|| pad(stage, options.seed));
        if let Some(operator) = operator {
            let random = random.fork();
            scope.spawn(move || operator.work(random));
        }
        let recovery = faults.make_for(Duration::from_secs(options.seconds), options.shards.filter(|_| options.grow));
        stage.is_over.store(true, Relaxed);
        report.faults = faults.bites;
        recovery
    })
}

/// Writes to slots from all over the range, so that it reaches every shard. It also slows all
/// clients down while its writes are slow, because scripts and moves stall on a busy machine.
fn pad(stage: &Stage, seed: u64) {
    let tally = Tally::default();
    let mut client = Client::new(stage, &tally, "padding".into(), seed);
    let mut last_ms = 0;
    while !stage.is_over.load(Relaxed) {
        client.follow_phases(0);
        let tag = Tag(client.random.u16(..16) * (SLOTS_COUNT / 16) + 512);
        let call = client.call(&format!("SET {tag}padding {}", "x".repeat(PADDING_BYTES)));
        if call.result.is_ok() {
            // A single slow write may have waited for a failover.
            let excess_ms = ((call.returned - call.called) / 1000).saturating_sub(QUICK_WRITE_MS);
            stage.backoff_ms.store((BACKOFF_FACTOR * excess_ms.min(last_ms)).min(BACKOFF_MS_MAX), Relaxed);
            last_ms = excess_ms;
        }
        thread::sleep(PADDING_PAUSE);
    }
}

/// Reads the final state of a workload, and checks its history.
fn judge(running: &Running, servers: &mut Servers, stage: &Stage) -> Check {
    let Running { kind, workload, tally } = running;
    let mut client = Client::new(stage, tally, format!("{}-final", name(kind)), 0);
    let verdict =
        servers.await_that("the final read", |_| workload.finish(&mut client).ok()).and_then(|()| workload.check());
    let [confirmed, refused, unknown] = [&tally.confirmed, &tally.refused, &tally.unknown].map(|n| n.load(Relaxed));
    let violation = verdict.err().or(tally.surprise.lock().take());
    Check { name: name(kind), confirmed, refused, unknown, violation }
}
