//! Scenarios in a small language, each with a transcript of what every node did at each step.
//!
//! Nothing happens by itself: messages wait until a command delivers them, and clocks move only by
//! command. The files are in `testdata/scenarios`. A line that begins with `>` is a command, and
//! the lines below it are its transcript. `KV_UPDATE=1` rewrites the transcripts; assertions must
//! hold all the same.
//!
//! | command | what happens |
//! |---|---|
//! | `nodes 3 [spares 1] [lease 400]` | starts a cluster, perhaps with spare nodes or a lease |
//! | `nodes 3 commits 2` | commit indexes wait for entries for up to 2 ms |
//! | `elect 1` | `timeout 1`, `run`, and node 1 leads |
//! | `timeout 1` | time passes until the next timeout of node 1 |
//! | `beat 1 5` | does `timeout 1` and `run` 5 times |
//! | `wait 600` | 600 ms pass, without a call to any node |
//! | `tick 1` | node 1 does the work that is due now |
//! | `propose 1 text` | proposes a command |
//! | `forward 2 1 text` | node 1 proposes a command that a client of node 2 waits for |
//! | `short 1` | node 1 hears that a disk is short of space |
//! | `read 1`, `lease 1` | reads by ReadIndex, or from the lease |
//! | `change 1 voters 1,2,3 [learners 4]` | changes the membership |
//! | `transfer 1 2` | transfers leadership |
//! | `deliver 1 2`, `drop 1 2`, `double 1 2` | does so with the waiting messages |
//! | `first 1 2` | delivers the first of them |
//! | `log 1 1,1,2 term 3` | starts node 1 in term 3 with entries of these terms |
//! | `sync 1` | makes the writes of node 1 durable |
//! | `settle`, `run` | syncs and delivers all; `run` leaves messages out of the transcript |
//! | `cut 1 2`, `heal` | cuts the network between two nodes, repairs all cuts |
//! | `hang 1`, `unhang 1` | the disk of node 1 takes writes, but no sync returns |
//! | `crash 1`, `restart 1` | stops node 1 without a last sync, and starts it again |
//! | `wipe 1`, `lose 1 4..6` | restarts node 1 with an empty disk, or with unreadable entries |
//! | `checkpoint 1` | node 1 writes a checkpoint, and truncates its log |
//! | `leader 1`, `leader none` | asserts which node leads in the latest term |
//! | `reads answered 2`, `reads waiting 0` | asserts a number of reads, on all nodes together |
//! | `expect 1 FIELD VALUE` | asserts a value of node 1, for example `committed` or `match:2` |

use std::fmt::Write;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::sim::{Sim, member};
use crate::planted::{Mistake, assert_found};
use crate::raft::Options;
use crate::types::{Configuration, Member};

struct Scenario {
    sim: Sim,
    name: String,
}

/// Without fast failover, only the commands of a scenario start elections.
fn options() -> Options {
    Options { fast_failover: false, ..Options::default() }
}

/// Runs a scenario. Returns the file with the transcript that results.
fn run(name: &str, text: &str) -> String {
    let mut scenario = Scenario { sim: Sim::manual(3, 0, options()), name: name.to_owned() };
    let mut written = String::new();
    for line in text.lines() {
        match line.strip_prefix("> ") {
            None if line.starts_with("  ") => {}
            None => writeln!(written, "{line}").expect("a string takes it"),
            Some(command) => {
                writeln!(written, "{line}").expect("a string takes it");
                scenario.execute(command);
                for said in std::mem::take(&mut scenario.sim.trace) {
                    writeln!(written, "  {said}").expect("a string takes it");
                }
            }
        }
    }
    written
}

/// Runs commands that semicolons separate, for their assertions alone.
pub(super) fn play(commands: &str) -> Sim {
    let mut scenario = Scenario { sim: Sim::manual(3, 0, options()), name: "commands".to_owned() };
    for command in commands.split(';') {
        scenario.execute(command.trim());
    }
    scenario.sim
}

fn number(word: &str) -> u64 {
    word.parse().unwrap_or_else(|_| panic!("{word} is a number"))
}

fn node(word: &str) -> usize {
    number(word) as usize - 1
}

impl Scenario {
    fn execute(&mut self, command: &str) {
        let words: Vec<&str> = command.split_whitespace().collect();
        let sim = &mut self.sim;
        match words[..] {
            ["nodes", count, ref rest @ ..] => self.begin(number(count) as usize, rest),
            ["elect", one] => self.elect(node(one)),
            ["timeout", one] => sim.time_out(node(one)),
            ["beat", one, count] => (0..number(count)).for_each(|_| {
                self.sim.time_out(node(one));
                self.run_quietly();
            }),
            ["wait", ms] => sim.now += Duration::from_millis(number(ms)),
            ["propose", one, text] => {
                if !sim.propose(node(one), text) {
                    sim.trace.push("refused".to_owned());
                }
            }
            ["tick", one] => {
                let now = sim.now;
                sim.raft(node(one)).handle_timeout(now);
                sim.drain(node(one));
            }
            ["forward", origin, one, text] => assert!(sim.propose_for(node(one), Some(node(origin)), text)),
            ["short", one] => sim.raft(node(one)).set_any_disk_short(true),
            ["read", one] => sim.read(node(one)),
            ["lease", one] => {
                let before = sim.lease_reads;
                sim.read_by_lease(node(one));
                sim.trace.push(if sim.lease_reads > before { "may read" } else { "has no lease" }.to_owned());
            }
            ["change", one, "voters", voters, ref rest @ ..] => self.change(node(one), voters, rest),
            ["transfer", one, other] => {
                let (now, to) = (sim.now, member(node(other)).id);
                if let Err(error) = sim.raft(node(one)).transfer_leadership(now, to) {
                    sim.trace.push(format!("refused: {error}"));
                }
                sim.drain(node(one));
            }
            ["deliver", one, other] => sim.deliver(node(one), node(other), usize::MAX),
            ["first", one, other] => sim.deliver(node(one), node(other), 1),
            ["log", one, terms, "term", term] => sim.set_log(node(one), terms.split(',').map(number), number(term)),
            ["drop", one, other] => sim.discard(node(one), node(other)),
            ["double", one, other] => sim.double(node(one), node(other)),
            ["sync", one] => sim.sync(node(one)),
            ["settle"] => sim.settle(),
            ["run"] => self.run_quietly(),
            ["cut", one, other] => {
                sim.cut(node(one), node(other));
                sim.cut(node(other), node(one));
            }
            ["heal"] => sim.heal_all(),
            ["hang", one] => sim.nodes[node(one)].hangs = true,
            ["unhang", one] => sim.nodes[node(one)].hangs = false,
            ["crash", one] => sim.crash_losing_all(node(one)),
            ["restart", one] => sim.start(node(one)),
            ["wipe", one] => {
                sim.wipe(node(one));
                sim.start(node(one));
            }
            ["lose", one, range] => {
                let (first, last) = range.split_once("..").expect("a range");
                sim.lose(node(one), number(first)..=number(last));
                sim.start(node(one));
            }
            ["checkpoint", one] => sim.checkpoint(node(one)),
            ["leader", "none"] => assert_eq!(sim.leader(), None, "{}: {command}", self.name),
            ["leader", one] => assert_eq!(sim.leader(), Some(node(one)), "{}: {command}", self.name),
            ["reads", "answered", count] => assert_eq!(sim.reads_answered, number(count), "{}: {command}", self.name),
            ["reads", "waiting", count] => {
                assert_eq!(sim.reads_waiting() as u64, number(count), "{}: {command}", self.name);
            }
            ["expect", one, field, value] => {
                let found = self.field(node(one), field);
                assert_eq!(found, value, "{}: {command}\n{}", self.name, self.sim.describe());
            }
            _ => panic!("{}: no such command: {command}", self.name),
        }
    }

    fn begin(&mut self, count: usize, rest: &[&str]) {
        let mut spares = 0;
        let mut options = Options { commit_delay_max: Duration::ZERO, ..options() };
        for pair in rest.chunks(2) {
            match pair {
                ["spares", spare] => spares = number(spare) as usize,
                ["commits", ms] => options.commit_delay_max = Duration::from_millis(number(ms)),
                ["lease", ms] => options.lease = Some(Duration::from_millis(number(ms))),
                _ => panic!("{}: {pair:?}", self.name),
            }
        }
        self.sim = Sim::manual(count, spares, options);
    }

    fn elect(&mut self, one: usize) {
        self.sim.time_out(one);
        self.run_quietly();
        assert_eq!(self.sim.leader(), Some(one), "{}: elected", self.name);
    }

    /// Like `settle`, but leaves the messages out of the transcript.
    fn run_quietly(&mut self) {
        let before = self.sim.trace.len();
        self.sim.settle();
        let said = self.sim.trace.split_off(before);
        self.sim.trace.extend(said.into_iter().filter(|line| !line.contains(" -> ")));
    }

    fn change(&mut self, one: usize, voters: &str, rest: &[&str]) {
        let members = |list: &str| list.split(',').map(|id| self.sim.nodes[node(id)].me).collect::<Vec<Member>>();
        let mut target = Configuration::new(members(voters));
        if let ["learners", learners] = rest {
            target = members(learners).into_iter().fold(target, |of, learner| of.with_learner(learner));
        }
        let now = self.sim.now;
        if let Err(error) = self.sim.raft(one).change_membership(now, &target) {
            self.sim.trace.push(format!("refused: {error}"));
        }
        self.sim.drain(one);
    }

    fn field(&mut self, one: usize, field: &str) -> String {
        let (applied, now) = (self.sim.nodes[one].applied.len(), self.sim.now);
        let raft = self.sim.raft(one);
        let ids = |list: &[Member]| {
            let ids: Vec<String> = list.iter().map(|member| member.id.to_string()).collect();
            if ids.is_empty() { "none".to_owned() } else { ids.join(",") }
        };
        match field {
            "term" => raft.term().to_string(),
            "committed" => raft.committed().to_string(),
            "applied" => applied.to_string(),
            "last" => raft.last().to_string(),
            "role" => format!("{:?}", raft.role()),
            "voters" => ids(raft.configuration().voters()),
            "outgoing" => ids(raft.configuration().outgoing()),
            "learners" => ids(raft.configuration().learners()),
            "lease" => raft.lease_read(now).is_some().to_string(),
            "damaged" => raft.is_damaged().to_string(),
            field => {
                let other = field.strip_prefix("match:").map(node).expect("a field");
                let peers = raft.status().peers;
                let peer = peers.iter().find(|peer| peer.member.id == member(other).id).expect("a peer");
                peer.match_index.to_string()
            }
        }
    }
}

fn directory() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata/scenarios")
}

#[test]
#[expect(clippy::print_stdout, reason = "a transcript is read to the end")]
fn every_scenario_goes_as_its_transcript_says() {
    let dir = directory();
    let is_update = std::env::var_os("KV_UPDATE").is_some();
    let mut paths: Vec<_> = fs::read_dir(&dir).expect("the scenarios").map(|file| file.expect("one").path()).collect();
    paths.sort();
    let mut failed = Vec::new();
    for path in &paths {
        let name = path.file_name().expect("a name").to_string_lossy().into_owned();
        let text = fs::read_to_string(path).expect("readable");
        let Ok(written) = std::panic::catch_unwind(|| run(&name, &text)) else {
            failed.push(name);
            continue;
        };
        if is_update {
            fs::write(path, &written).expect("writable");
        } else if text != written {
            println!("{name} goes otherwise:\n{written}");
            failed.push(name);
        }
    }
    let hint = "KV_UPDATE=1 writes the transcripts anew, if they are right";
    assert!(failed.is_empty(), "{failed:?}; {hint}");
    assert!(paths.len() >= 40, "{} scenarios", paths.len());
}

/// An assertion must fail. A transcript that differs does not count, since `KV_UPDATE=1` would
/// accept it.
#[test]
fn scenarios_find_planted_mistakes() {
    let mut missed = Vec::new();
    for (mistake, name, expected) in [
        (Mistake::AcknowledgedToAnother, "acknowledgement_is_for_one_leader", "state machine safety"),
        (Mistake::ConfigurationNotReverted, "configuration_reverted", "thesis 4.1"),
        (Mistake::ConflictingSuffixKept, "figure_13_rule_7", "expect 1 last 4@2"),
        (Mistake::DamagedAcknowledges, "damaged_follower", "lost entries are not applied"),
        (Mistake::LeaseKeptOnTransfer, "lease_ends_with_a_transfer", "expect 1 lease false"),
        (Mistake::OldTermCommittedByCounting, "figure_8", "expect 1 committed 0"),
        (Mistake::PreVoteTeachesNothing, "pre_vote_teaches_terms", "expect 1 term 9"),
        (Mistake::StaleAcknowledgement, "stale_acknowledgement", "expect 1 committed 1"),
        (Mistake::VoteBeforeSync, "vote_waits_for_the_disk", "leader none"),
        (Mistake::VoteClearedOnStepDown, "vote_is_kept_within_a_term", "one vote a term"),
    ] {
        let text = fs::read_to_string(directory().join(format!("{name}.txt"))).expect("a scenario");
        let check = || assert_found(mistake, expected, || drop(run(name, &text)));
        missed.extend(std::panic::catch_unwind(check).is_err().then_some(mistake));
    }
    assert_eq!(missed, []);
}
