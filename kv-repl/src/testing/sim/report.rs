//! The kinds of faults, and the counts of a run.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

/// A kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum Fault {
    /// A message does not arrive.
    Loss,
    /// A message arrives twice.
    Duplication,
    /// A message arrives late, and later ones overtake it.
    Delay,
    /// Messages from one node do not reach another. The opposite way works.
    OneWayCut,
    /// Two nodes cannot reach each other, but both reach the other nodes.
    PartialPartition,
    /// A node cannot reach any other, and no other reaches it.
    Isolation,
    /// The cluster is split into two parts. Nodes reach only those of their own part.
    Split,
    /// A node is suspended for a while, as by `SIGSTOP`.
    Pause,
    /// A process is killed, and started again.
    Kill,
    /// A node loses power. Each sector that was not synced survives or not.
    PowerLoss,
    /// All nodes lose power at once.
    TotalPowerLoss,
    /// A sync fails. Any part of the data that it covers may be on the disk.
    FailedSync,
    /// A disk is full for a while.
    FullDisk,
    /// A disk hangs for a while.
    HungDisk,
    /// A bit flips on a disk.
    BitFlip,
    /// A node restarts with an empty disk.
    Wipe,
    /// A wall clock jumps.
    ClockJump,
    /// The leader is asked to transfer leadership.
    Transfer,
    /// A node is added or removed, or becomes a voter or a learner.
    Membership,
    /// The newest checkpoint of a node is corrupt or lost.
    CheckpointLoss,
    /// A node restarts as another release, older or newer.
    OtherRelease,
    /// A node's disk is replaced with an older copy.
    OlderCopy,
    /// The state of a node changes by itself, as corrupt memory would change it. Happens only with
    /// [`Settings::wrong_states`](super::Settings::wrong_states).
    WrongState,
    /// The network resets the connections between two nodes, or all connections of one. The nodes
    /// connect again soon.
    Reset,
}

impl Fault {
    /// All kinds that happen in every run.
    pub const ALL: [Fault; 23] = [
        Fault::Loss,
        Fault::Duplication,
        Fault::Delay,
        Fault::OneWayCut,
        Fault::PartialPartition,
        Fault::Isolation,
        Fault::Split,
        Fault::Pause,
        Fault::Kill,
        Fault::PowerLoss,
        Fault::TotalPowerLoss,
        Fault::FailedSync,
        Fault::FullDisk,
        Fault::HungDisk,
        Fault::BitFlip,
        Fault::Wipe,
        Fault::ClockJump,
        Fault::Transfer,
        Fault::Membership,
        Fault::CheckpointLoss,
        Fault::OtherRelease,
        Fault::OlderCopy,
        Fault::Reset,
    ];
}

/// The counts of a run, or the sum of many.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Report {
    /// The seed, if this is one run.
    pub seed: Option<u64>,
    /// Simulated time.
    pub simulated: Duration,
    /// How often each kind of fault happened.
    pub faults: BTreeMap<Fault, u64>,
    /// Operations that were answered.
    pub operations: u64,
    /// Operations of unknown outcome.
    pub unknown: u64,
    /// Operations that overlapped with another one on the same object.
    pub concurrent: u64,
    /// Operations that ran as scripts, and were answered; see
    /// [`Workload::script`](super::Workload::script).
    pub scripts: u64,
    /// Reads that the leader answered by its lease, without asking other nodes.
    pub leased: u64,
    /// Leases that were granted, and have not expired before their TTL had passed; see
    /// [`Workload::lease`](super::Workload::lease).
    pub leases: u64,
    /// Published messages that a feed has delivered; see
    /// [`Workload::publish`](super::Workload::publish).
    pub delivered: u64,
    /// Messages sent.
    pub messages: u64,
    /// Messages lost to cuts.
    pub cut_off: u64,
    /// Nodes that stopped because of an error, such as a failed disk.
    pub ended: u64,
    /// Starts that failed because the disk was full or a sync failed.
    pub not_started: u64,
    /// Disks that their node found to be beyond repair. They were replaced.
    pub given_up: u64,
    /// Clusters bootstrapped. A seed has more than one if the founder lost its disk before another
    /// node had the bootstrap record.
    pub foundings: u64,
    /// Checkpoints written.
    pub checkpoints: u64,
    /// Bytes of checkpoints that a follower had already, and did not receive.
    pub reused_bytes: u64,
    /// Terms that had a leader.
    pub terms: u64,
    /// Corrupt entries that scrubbing has found, and that were stored again.
    pub scrub_repairs: u64,
    /// The longest time from the end of the faults until the cluster had converged.
    pub calm_after: Duration,
}

impl Report {
    pub(super) fn new(seed: u64) -> Report {
        Report { seed: Some(seed), ..Report::default() }
    }

    pub(super) fn count(&mut self, fault: Fault) {
        *self.faults.entry(fault).or_default() += 1;
    }

    /// Adds the counts of another run.
    pub fn add(&mut self, other: &Report) {
        self.seed = None;
        for (fault, count) in &other.faults {
            *self.faults.entry(*fault).or_default() += count;
        }
        self.simulated += other.simulated;
        self.calm_after = self.calm_after.max(other.calm_after);
        for (sum, more) in [
            (&mut self.operations, other.operations),
            (&mut self.unknown, other.unknown),
            (&mut self.concurrent, other.concurrent),
            (&mut self.scripts, other.scripts),
            (&mut self.leased, other.leased),
            (&mut self.leases, other.leases),
            (&mut self.delivered, other.delivered),
            (&mut self.messages, other.messages),
            (&mut self.cut_off, other.cut_off),
            (&mut self.ended, other.ended),
            (&mut self.not_started, other.not_started),
            (&mut self.given_up, other.given_up),
            (&mut self.foundings, other.foundings),
            (&mut self.checkpoints, other.checkpoints),
            (&mut self.reused_bytes, other.reused_bytes),
            (&mut self.terms, other.terms),
            (&mut self.scrub_repairs, other.scrub_repairs),
        ] {
            *sum += more;
        }
    }

    /// The kinds of faults that never happened.
    pub fn missing(&self) -> Vec<Fault> {
        Fault::ALL.into_iter().filter(|fault| !self.faults.contains_key(fault)).collect()
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seconds = self.simulated.as_secs_f64();
        writeln!(
            f,
            "{seconds:.0} s simulated, {} clusters founded, {} terms with a leader, {} messages",
            self.foundings, self.terms, self.messages
        )?;
        writeln!(
            f,
            "{} operations ({:.0} a second), {} concurrent on one object, {} of unknown outcome, {} reads by lease, \
             {} TTLs checked, {} published messages delivered",
            self.operations,
            self.operations as f64 / seconds.max(1.0),
            self.concurrent,
            self.unknown,
            self.leased,
            self.leases,
            self.delivered
        )?;
        writeln!(
            f,
            "{} nodes stopped by errors, {} starts failed, {} disks replaced as beyond repair, {} checkpoints, \
             converged within {:.1} s",
            self.ended,
            self.not_started,
            self.given_up,
            self.checkpoints,
            self.calm_after.as_secs_f64()
        )?;
        for (fault, count) in &self.faults {
            write!(f, "{fault:?} {count}  ")?;
        }
        Ok(())
    }
}
