//! The operator of a sharded cluster. It runs one command after the other: the orders of a fault
//! first, and otherwise moves of the busy slots, with a rebalance now and then.

mod kv;
mod redis;

use std::collections::{BTreeMap, VecDeque};
use std::ffi::OsString;
use std::io::{Read, Seek, Write};
use std::net::{SocketAddr, ToSocketAddrs};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::thread::sleep;
use std::time::{Duration, Instant};

use fastrand::Rng;
use parking_lot::Mutex;

use crate::entrance::{Layout, shard_at};
use crate::servers::{POLL_INTERVAL, Servers};
use crate::slots::BUSY_SLOTS;
use crate::stage::Stage;
use crate::wire::{Reply, probe};

pub(crate) const MOVES: &str = "commands that moved slots";
const REBALANCE_EVERY: u64 = 6;
/// A command that checks, repairs or cancels is killed after this time.
const TOOL_TIME_MAX: Duration = Duration::from_secs(30);

/// A move that is under way.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Move {
    pub(crate) source: u64,
    pub(crate) target: u64,
    /// Whether the slots are about to change their owner.
    pub(crate) is_in_handover: bool,
}

/// What the operator does while it has no orders.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Freedom {
    Full,
    /// It moves slots only between the shards of the layout.
    NoRebalance,
    OrdersOnly,
}

/// A move that the operator wants.
struct Plan {
    /// The lowest slots of the source.
    slots: Vec<u16>,
    source: u64,
    target: u64,
    is_slow: bool,
}

/// How a system is resharded. A command is `None` while the servers that it must name are down.
trait Tools: Sync {
    fn move_command(&self, operator: &Operator, plan: &Plan) -> Option<Command>;

    fn rebalance_command(&self, operator: &Operator) -> Option<Command>;

    /// Whether the output of a successful command says that it has moved slots.
    fn has_moved(&self, output: &str) -> bool;

    /// The move away from the shard of this leader.
    fn move_from(&self, layout: &Layout, leader: SocketAddr) -> Option<Move>;

    /// Does what an operator must do after a command has failed.
    fn repair(&self, operator: &Operator);

    /// Fails unless all slots are served, and no move is unfinished.
    fn check_settled(&self, operator: &Operator) -> Result<(), String>;

    /// Counts the events that only the logs of the servers show.
    fn read_logs(&self, operator: &Operator);
}

pub(crate) struct Operator<'a> {
    stage: &'a Stage,
    tools: &'static dyn Tools,
    program: PathBuf,
    /// The options with which `kv-node` gets access to the nodes.
    access: Vec<OsString>,
    dir: PathBuf,
    /// The arguments of `kv-node`. The first order is repeated until it succeeds.
    orders: Mutex<VecDeque<String>>,
    /// How often it has started the command of an order.
    pub(crate) attempts_count: AtomicU64,
    pub(crate) freedom: Mutex<Freedom>,
    /// Set it to have the running command killed. The operator clears it when it has done that.
    pub(crate) must_interrupt: AtomicBool,
}

impl<'a> Operator<'a> {
    pub(crate) fn new(servers: &Servers, stage: &'a Stage) -> Operator<'a> {
        Operator {
            stage,
            tools: if servers.is_redis { &redis::RedisCli } else { &kv::KvNode },
            program: servers.program.clone(),
            access: servers.access(),
            dir: servers.dir.clone(),
            orders: Mutex::default(),
            attempts_count: AtomicU64::new(0),
            freedom: Mutex::new(if stage.growth.is_some() { Freedom::OrdersOnly } else { Freedom::Full }),
            must_interrupt: AtomicBool::new(false),
        }
    }

    /// Works until the run is over. It then kills its command, and leaves the rest to the shards.
    pub(crate) fn work(&self, mut random: Rng) {
        let must_end = || self.must_interrupt.swap(false, Relaxed) || self.stage.is_over.load(Relaxed);
        for number in (1..).take_while(|_| !self.stage.is_over.load(Relaxed)) {
            let order = self.orders.lock().front().cloned();
            let freedom = *self.freedom.lock();
            let command = match &order {
                Some(words) => Some(self.kv_node(words)),
                None if freedom == Freedom::OrdersOnly => None,
                None if freedom == Freedom::Full && number % REBALANCE_EVERY == 0 => self.tools.rebalance_command(self),
                None => self.plan(&mut random).and_then(|plan| self.tools.move_command(self, &plan)),
            };
            self.attempts_count.fetch_add(u64::from(order.is_some()), Relaxed);
            let Some(Ok(output)) = command.map(|command| self.execute(command, must_end)) else {
                sleep(POLL_INTERVAL);
                self.tools.repair(self);
                continue;
            };
            self.stage.count(MOVES, u64::from(self.tools.has_moved(&output)));
            if order.is_some() {
                self.orders.lock().pop_front();
            }
        }
    }

    /// Has `kv-node` run with these words, after the earlier orders.
    pub(crate) fn order(&self, words: String) {
        self.orders.lock().push_back(words);
    }

    /// The first order that has not succeeded yet.
    pub(crate) fn open_order(&self) -> Option<String> {
        self.orders.lock().front().cloned()
    }

    /// Whether it runs no command, and will start none without an order.
    pub(crate) fn is_idle(&self) -> bool {
        self.open_order().is_none() && *self.freedom.lock() == Freedom::OrdersOnly
    }

    pub(crate) fn move_from(&self, layout: &Layout, leader: SocketAddr) -> Option<Move> {
        self.tools.move_from(layout, leader)
    }

    pub(crate) fn check_settled(&self) -> Result<(), String> {
        self.tools.check_settled(self)
    }

    pub(crate) fn read_logs(&self) {
        self.tools.read_logs(self);
    }

    fn layout(&self) -> Layout {
        self.stage.entrance.lock().layout()
    }

    fn plan(&self, random: &mut Rng) -> Option<Plan> {
        let layout = self.layout();
        let target = *random.choice(layout.keys())?;
        let owners = owners(&layout, *random.choice(&layout[&target])?)?;
        let foreign: Vec<u16> = BUSY_SLOTS.filter(|slot| owners.get(slot).is_some_and(|one| *one != target)).collect();
        let source = owners[&random.choice(foreign)?];
        let slots = BUSY_SLOTS.filter(|slot| owners.get(slot) == Some(&source)).take(random.usize(4..=24)).collect();
        Some(Plan { slots, source, target, is_slow: random.u8(..10) < 3 })
    }

    /// Runs a short command beside the operator's own.
    pub(crate) fn run_tool(&self, command: Command) -> Result<String, String> {
        let started = Instant::now();
        self.execute(command, || started.elapsed() > TOOL_TIME_MAX)
    }

    /// Returns all that the command has printed, as an error unless it has succeeded.
    fn execute(&self, mut command: Command, must_end: impl Fn() -> bool) -> Result<String, String> {
        let words: Vec<_> = command.get_args().map(|word| word.to_string_lossy()).collect();
        let words = words.join(" ");
        self.stage.note(&format!("OPERATOR runs {words}"));
        let mut file = tempfile::tempfile_in(&self.dir).expect("a file for the output");
        let [stdout, stderr] = [(); 2].map(|()| file.try_clone().expect("a handle"));
        let spawned = command.stdin(Stdio::piped()).stdout(stdout).stderr(stderr).spawn();
        let mut child = spawned.unwrap_or_else(|error| panic!("{command:?}: {error}"));
        // `redis-cli --cluster fix` asks even with `--cluster-yes`. Other commands may have ended.
        let _ = child.stdin.take().expect("a pipe").write_all(b"yes\nyes\nyes\n");
        while child.try_wait().expect("a child").is_none() && !must_end() {
            sleep(Duration::from_millis(10));
        }
        child.kill().expect("a child");
        let status = child.wait().expect("a child");
        let mut output = String::new();
        file.rewind().and_then(|()| file.read_to_string(&mut output)).expect("its output is text");
        self.stage.note(&format!("OPERATOR sees {status} of {words}: {}", output.trim().replace('\n', " | ")));
        if status.success() { Ok(output) } else { Err(output) }
    }
}

/// The shard of each slot, as this server sees it.
pub(crate) fn owners(layout: &Layout, server: SocketAddr) -> Option<BTreeMap<u16, u64>> {
    let mut owners = BTreeMap::new();
    for range in probe(server, "CLUSTER SLOTS")?.items() {
        let Some(shard) = master_in(range).and_then(|leader| shard_at(layout, leader)) else { continue };
        owners.extend((range.at(0).number()..=range.at(1).number()).map(|slot| (slot as u16, shard)));
    }
    Some(owners)
}

/// The master of a slot, as this server sees it.
pub(crate) fn master_of(slot: u16, server: SocketAddr) -> Option<SocketAddr> {
    let has_slot = |range: &&Reply| (range.at(0).number()..=range.at(1).number()).contains(&u64::from(slot));
    master_in(probe(server, "CLUSTER SLOTS")?.items().iter().find(has_slot)?)
}

/// The master in an item of the reply to `CLUSTER SLOTS`.
fn master_in(range: &Reply) -> Option<SocketAddr> {
    let address = format!("{}:{}", range.at(2).at(0).text(), range.at(2).at(1).text());
    address.to_socket_addrs().ok()?.find(SocketAddr::is_ipv4)
}
