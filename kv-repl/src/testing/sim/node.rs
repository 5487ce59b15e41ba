//! A simulated machine: its disk and clock, and the node process on it, if one runs.

use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use kv_wal::fs::Fs;

use super::disk::{Disk, remove_dir};
use super::host::SimHost;
use super::log::SimLog;
use super::neighbors::History;
use super::wrong_state::WrongState;
use super::{Random, Settings};
use crate::driver::host::Host;
use crate::driver::machines::{MachineFactory, Machines};
use crate::driver::peers::handshake::Identity;
use crate::driver::start::simulated::{EmptyNode, SimNode, Started, sim_config};
use crate::driver::state::bootstrap::BootstrapRecord;
use crate::driver::state::epochs::Epoch;
use crate::driver::traits::LogError;
use crate::raft::Options;
use crate::types::{EntryId, Index, Member, NodeId};
use crate::{StartError, StateMachine};

/// The smallest segments, so that the log often starts and removes them.
fn log_options() -> kv_wal::Options {
    let mut options = kv_wal::Options::default().with_segment_bytes(64 << 10);
    options.prepare_ahead = false;
    options
}

pub(super) struct Machine<S: StateMachine> {
    pub(super) id: NodeId,
    pub(super) peer_address: String,
    /// Empty unless a program serves clients there.
    pub(super) client_address: String,
    home: PathBuf,
    log_disk: Disk,
    checkpoint_disk: Disk,
    pub(super) host: Arc<SimHost>,
    pub(super) node: Option<Box<SimNode<S>>>,
    /// The process, while it has no bootstrap record.
    pub(super) empty: Option<Box<EmptyNode<S>>>,
    /// The id and incarnation of the last process.
    pub(super) me: Option<Member>,
    /// Grows with each start and end of a process. Events for an earlier life are void.
    pub(super) life: u64,
    /// When the next turn of the event loop is planned.
    pub(super) turn_at: Option<Duration>,
    /// When the next disk access is planned.
    pub(super) disk_at: Option<Duration>,
    /// The machine does nothing before this time.
    pub(super) paused_until: Duration,
    pub(super) disk_hangs_until: Duration,
    /// Is added to the duration of each sync.
    pub(super) sync_delay: Duration,
    pub(super) full_until: Duration,
    pub(super) clock: Clock,
    /// How far the wall clock is ahead, in milliseconds.
    pub(super) clock_ahead_ms: i64,
    /// Whether this machine runs the previous release.
    pub(super) is_former: bool,
    /// An earlier copy of the disk.
    copy: Option<Copy>,
    /// The disk has lost data, and the node must catch up to this index as a voter before another
    /// disk may lose any.
    pub(super) must_reach: Option<Index>,
    /// A bit of the log has flipped since the process started. The process may not have noticed,
    /// and still count the corrupt entry as durable.
    has_flipped_bit: bool,
    /// The last durable entry, as the node knew it after its last turn.
    pub(super) last_durable: Option<EntryId>,
    /// The highest last index of all running nodes when this process started.
    pub(super) cluster_last_at_start: Index,
    /// The last applied index whose state hash has been compared with the other nodes'.
    pub(super) compared: Index,
    pub(super) state: WrongState,
    /// See `Settings::versions`.
    pub(super) has_versions: bool,
    /// See `Settings::scrubs`.
    pub(super) scrubs: bool,
    /// See `Options::serves_lease_reads`.
    pub(super) serves_lease_reads: bool,
    /// The other groups in its log. See `Settings::groups`.
    neighbors: Option<History>,
    /// The last state line in the trace.
    pub(super) traced: String,
}

/// An earlier copy of a node's files, with the member and the epoch of its disk at that time.
struct Copy {
    dir: PathBuf,
    me: Member,
    epoch: Epoch,
}

/// The rate of a machine's monotonic clock. Its timers expire early or late.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Clock {
    per_mille: u32,
}

impl Clock {
    pub(super) const EXACT: Clock = Clock { per_mille: 1000 };

    /// Converts simulated time to the machine's.
    pub(super) fn local(self, now: Duration) -> Duration {
        now * self.per_mille / 1000
    }

    /// Converts the machine's time to simulated time, rounded up so that a timer has expired by
    /// then.
    pub(super) fn global(self, local: Duration) -> Duration {
        local * 1000 / self.per_mille + Duration::from_nanos(2)
    }
}

impl<S: StateMachine> Machine<S> {
    pub(super) fn new(id: NodeId, home: PathBuf, random: &mut Random) -> Machine<S> {
        let seed = random.draw();
        Machine {
            id,
            peer_address: format!("host-{id}"),
            client_address: String::new(),
            log_disk: Disk::new(&home, "log", seed),
            checkpoint_disk: Disk::new(&home, "checkpoints", !seed),
            host: Arc::new(SimHost::new(random.draw())),
            home,
            node: None,
            empty: None,
            me: None,
            life: 0,
            turn_at: None,
            disk_at: None,
            paused_until: Duration::ZERO,
            disk_hangs_until: Duration::ZERO,
            sync_delay: Duration::ZERO,
            full_until: Duration::ZERO,
            clock: Clock { per_mille: 950 + random.below(101) as u32 },
            clock_ahead_ms: 0,
            is_former: false,
            copy: None,
            must_reach: None,
            has_flipped_bit: false,
            last_durable: None,
            cluster_last_at_start: Index::ZERO,
            compared: Index::ZERO,
            state: WrongState::default(),
            has_versions: false,
            scrubs: false,
            serves_lease_reads: true,
            neighbors: None,
            traced: String::new(),
        }
    }

    /// Takes the settings of the run, before the first start.
    pub(super) fn configure(&mut self, settings: &Settings, seed: u64) {
        (self.has_versions, self.scrubs) = (settings.versions, settings.scrubs);
        // Leaders with and without a lease follow each other.
        self.serves_lease_reads = self.id.get() % 3 != seed % 3;
        self.neighbors = settings.groups.then(|| History::new(seed.rotate_left(8) ^ self.id.get()));
    }

    fn open_log(&self) -> Result<SimLog, LogError> {
        let (fs, dir) = (Arc::new(self.log_disk.fs.clone()), self.log_disk.dir());
        match &self.neighbors {
            Some(neighbors) => neighbors.open(fs, &dir, log_options()),
            None => Ok(SimLog::Own(kv_wal::Log::open_with(fs, &dir, log_options()).map_err(LogError::new)?.0)),
        }
    }

    /// Starts the node from its disk. Returns false if the disk is beyond repair.
    pub(super) fn start(
        &mut self,
        peers: Vec<(NodeId, String)>,
        options: &Options,
        now: Duration,
        factory: Option<Arc<dyn MachineFactory<S>>>,
    ) -> Result<bool, StartError> {
        assert!(!self.is_up(), "a process runs already");
        let mut config = sim_config(self.id, peers, &self.checkpoint_disk.dir(), options.clone());
        config.client_address.clone_from(&self.client_address);
        config.machine_level_max = Some(self.machine_level_max());
        config.raft.serves_lease_reads = self.serves_lease_reads;
        config.scrub_bytes_per_second = u64::from(self.scrubs);
        let machines = match factory {
            Some(factory) => Machines::of(factory, self.home.join("machines")),
            None => Machines::plain(),
        };
        let log = self.open_log()?;
        match SimNode::start(&config, log, self.clock.local(now), &self.host(), &machines)? {
            Started::BeyondRepair => return Ok(false),
            Started::Running(node) => self.run(node),
            Started::Empty(empty) => {
                self.life += 1;
                self.me = Some(empty.identity.me);
                self.empty = Some(empty);
            }
        }
        Ok(true)
    }

    /// The highest level that its version of the state machine knows.
    pub(super) fn machine_level_max(&self) -> u16 {
        (S::LEVEL_MAX - u16::from(self.has_versions && self.is_former)).max(1)
    }

    /// The empty node stores the bootstrap record, and runs as a member of the cluster.
    pub(super) fn join_cluster(&mut self, record: &BootstrapRecord, now: Duration) -> Result<(), StartError> {
        let empty = self.empty.take().expect("an empty node waits here");
        let node = empty.found(record, self.clock.local(now), &self.host())?;
        self.run(node);
        Ok(())
    }

    fn run(&mut self, node: Box<SimNode<S>>) {
        // Only a program that serves clients looks at the addresses in the status.
        if !self.client_address.is_empty() {
            node.note_peer_addresses();
        }
        self.life += 1;
        self.me = Some(node.me());
        self.compared = node.state().0;
        self.node = Some(node);
    }

    /// Describes the node's state in a line.
    pub(super) fn describe(&self) -> String {
        let Some(node) = &self.node else {
            return format!("{} is {}", self.id, if self.empty.is_some() { "empty" } else { "down" });
        };
        let core = node.core();
        format!(
            "{} {:?} in {} last {} durable {} committed {} applied {}{}{}{}{}",
            node.me(),
            core.role(),
            core.term(),
            core.last(),
            core.durable(),
            core.committed(),
            node.state().0,
            if node.takes_part() { "" } else { " does not take part" },
            if core.is_damaged() { " damaged" } else { "" },
            if core.is_disk_full() { " full" } else { "" },
            if node.is_diverged() { " differs" } else { "" },
        )
    }

    fn host(&self) -> Arc<dyn Host> {
        self.host.set_disk(self.checkpoint_disk.fs.clone());
        self.host.clone()
    }

    /// Whether a process runs here.
    pub(super) fn is_up(&self) -> bool {
        self.node.is_some() || self.empty.is_some()
    }

    /// The identity of the process for greetings.
    pub(super) fn identity(&mut self) -> Option<&mut Identity> {
        let empty = self.empty.as_mut().map(|empty| &mut empty.identity);
        self.node.as_mut().map(|node| &mut node.identity).or(empty)
    }

    /// Ends the process. Its writes stay in the page cache. If the cache is evicted, pages that a
    /// failed sync has not written are lost.
    pub(super) fn kill(&mut self, is_evicted: bool) -> io::Result<()> {
        (self.node, self.empty) = (None, None);
        self.life += 1;
        (self.turn_at, self.disk_at) = (None, None);
        let had_flipped_bit = std::mem::take(&mut self.has_flipped_bit);
        if is_evicted {
            self.checkpoint_disk.fs.evict()?;
        }
        if is_evicted || had_flipped_bit { self.log_disk.fs.evict() } else { Ok(()) }
    }

    /// Simulates a power loss, perhaps in the middle of a write.
    pub(super) fn lose_power(&mut self, random: &mut Random) -> io::Result<()> {
        if let Some(node) = self.node.as_mut().filter(|node| node.wants_disk() && random.once_in(2)) {
            self.log_disk.fs.power_off_after(random.below(6));
            // The process ends now, so the result does not matter.
            let _ = node.use_disk();
        }
        self.kill(false)?;
        let seed = random.draw();
        self.checkpoint_disk.lose_power(!seed)?;
        self.log_disk.lose_power(seed)
    }

    /// Ends the process, and replaces the disk with an empty one.
    pub(super) fn wipe(&mut self, random: &mut Random) -> io::Result<()> {
        self.kill(false)?;
        self.last_durable = None;
        let seed = random.draw();
        self.neighbors = self.neighbors.as_ref().map(|_| History::new(seed));
        self.checkpoint_disk.replace(!seed)?;
        self.log_disk.replace(seed)
    }

    /// Copies the disk, whose present epoch is `epoch`.
    pub(super) fn copy(&mut self, me: Member, epoch: Epoch) -> io::Result<()> {
        let dir = self.home.join("copy");
        remove_dir(&dir)?;
        self.log_disk.copy_to(&dir)?;
        self.checkpoint_disk.copy_to(&dir)?;
        self.copy = Some(Copy { dir, me, epoch });
        Ok(())
    }

    /// Whether there is a copy of the present disk.
    pub(super) fn has_copy(&self) -> bool {
        self.copy.as_ref().is_some_and(|copy| Some(copy.me) == self.me)
    }

    /// Whether there is a copy of the present disk, and `is_later` knows a later epoch than that of
    /// the copy.
    pub(super) fn has_older_copy(&self, is_later: impl Fn(Member, Epoch) -> bool) -> bool {
        self.has_copy() && self.copy.as_ref().is_some_and(|copy| is_later(copy.me, copy.epoch))
    }

    /// Replaces the disk with its copy.
    pub(super) fn restore_copy(&mut self, random: &mut Random) -> io::Result<()> {
        let copy = self.copy.take().expect("there is a copy");
        self.wipe(random)?;
        self.neighbors.iter().for_each(History::forget);
        self.log_disk.restore(&copy.dir)?;
        self.checkpoint_disk.restore(&copy.dir)
    }

    /// Damages or removes a checkpoint. No process may run. Returns false if nothing has happened.
    pub(super) fn lose_a_checkpoint(&self, path: &Path, random: &mut Random) -> io::Result<bool> {
        let disk = &self.checkpoint_disk.fs;
        if random.once_in(3) {
            // The disk may refuse that.
            return Ok(disk.remove(path).and_then(|()| disk.sync_dir(&self.checkpoint_disk.dir())).is_ok());
        }
        disk.decay(path, random.below(fs::metadata(path)?.len()) as usize)
    }

    /// Makes one of the next syncs fail, of the log or of a checkpoint, or the next change of a
    /// checkpoint's name.
    pub(super) fn fail_a_sync(&self, random: &mut Random) {
        if random.once_in(4) {
            let disk = &self.checkpoint_disk.fs;
            if self.life.is_multiple_of(2) { disk.fail_sync_after(0) } else { disk.fail_name_after(0) }
        } else {
            self.log_disk.fs.fail_sync_after(random.below(3));
        }
    }

    pub(super) fn set_full(&self, is_full: bool) {
        self.log_disk.fs.set_full(is_full);
    }

    /// Flips a bit in a used sector of the log. A running node notices when it reads the sector, or
    /// at its next start. If the page cache hides it, only the latter. Returns false if no bit has
    /// flipped.
    pub(super) fn flip_a_bit(&mut self, random: &mut Random, is_hidden: bool) -> io::Result<bool> {
        let mut files: Vec<PathBuf> = Vec::new();
        for entry in fs::read_dir(self.log_disk.dir())? {
            files.push(entry?.path());
        }
        files.sort();
        let mut used: Vec<(PathBuf, usize)> = Vec::new();
        for path in files {
            used.extend(used_sectors(&path)?.into_iter().map(|sector| (path.clone(), sector)));
        }
        if used.is_empty() {
            return Ok(false);
        }
        // The last batch and the hard state are at the end.
        let from = if random.once_in(3) { used.len().saturating_sub(3) } else { 0 };
        let (path, sector) = &used[from + random.below((used.len() - from) as u64) as usize];
        let at = sector * SECTOR_BYTES + random.below(SECTOR_BYTES as u64) as usize;
        self.has_flipped_bit = self.is_up();
        self.neighbors.iter().for_each(History::note_flipped_bit);
        let cached = if is_hidden { Some(fs::read(path)?[at]) } else { None };
        let has_flipped = self.log_disk.fs.decay(path, at)?;
        if let Some(byte) = cached.filter(|_| has_flipped) {
            fs::File::options().write(true).open(path)?.write_all_at(&[byte], at as u64)?;
        }
        Ok(has_flipped)
    }

    /// Whether no bit of the log has flipped since the process started.
    pub(super) fn is_sound(&self) -> bool {
        !self.has_flipped_bit
    }
}

const SECTOR_BYTES: usize = 512;

/// The sectors of a file that are not all zeros.
fn used_sectors(path: &Path) -> io::Result<Vec<usize>> {
    let bytes = fs::read(path)?;
    let used = bytes.chunks_exact(SECTOR_BYTES).enumerate().filter(|(_, sector)| sector.iter().any(|byte| *byte != 0));
    Ok(used.map(|(number, _)| number).collect())
}
