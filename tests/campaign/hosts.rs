//! What a server runs on: a network interface, a disk and a clock, each of which can fail.
//!
//! ```text
//!   clients, 10.0.0.100 --- bridge --+-- host 0, 10.0.0.1     a network namespace each,
//!                                    +-- host 1, 10.0.0.2     with its own packet filter
//! ```
//!
//! All of this is inside the namespaces of the run. Without them, the hosts share the loopback
//! interface and the disk, and only their clocks can fail.

use std::fs::{self, File};
use std::io::Write;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use rustix::fs::{FallocateFlags, fallocate, statvfs};

use crate::cluster::find_clock_library;

const DISK_BYTES: u64 = 64 << 20;
/// Each write adds a key, so a crowd of writers would fill a disk for good.
const DISK_BYTES_PER_WRITER: u64 = 128 << 10;
/// The hosts file of a run, on its private `/run`.
const NAMES: &str = "/run/hosts";
const NO_NAMESPACES: &str = "`unshare` cannot create namespaces; it may need root";

/// Each `Err` tells why that part cannot fail on this machine.
pub(crate) struct Hosts {
    pub(crate) count: usize,
    dir: PathBuf,
    network: Result<(), String>,
    pub(crate) filters: Result<(), String>,
    pub(crate) disks: Result<(), String>,
    pub(crate) clocks: Result<PathBuf, String>,
}

impl Hosts {
    pub(crate) fn new(dir: &Path, count: usize, writers_count: usize, is_isolated: bool, wants_clocks: bool) -> Hosts {
        let isolation = if is_isolated { Ok(()) } else { Err(NO_NAMESPACES.to_owned()) };
        if is_isolated {
            // libfaketime names its shared memory after process ids, which repeat in other runs.
            script("mount -t tmpfs run /run; mount -t tmpfs shm /dev/shm; ip link set lo up").expect("basic tools");
        }
        let library = find_clock_library().filter(|_| wants_clocks);
        let mut hosts = Hosts {
            count,
            dir: dir.to_owned(),
            network: isolation.clone().and_then(|()| connect(count)),
            filters: Ok(()),
            disks: Ok(()),
            clocks: library.ok_or("libfaketime is not installed".to_owned()),
        };
        for host in 0..count {
            fs::create_dir(hosts.disk(host)).expect("a directory");
            hosts.set_clock(host, 0);
        }
        hosts.filters = hosts.network.clone().and_then(|()| hosts.nft(0, "list ruleset")).map(drop);
        let disk_bytes = DISK_BYTES + writers_count as u64 * DISK_BYTES_PER_WRITER;
        hosts.disks = isolation.and_then(|()| (0..count).try_for_each(|host| hosts.format(host, disk_bytes)));
        hosts
    }

    pub(crate) fn ip(&self, host: usize) -> Ipv4Addr {
        if self.network.is_ok() { Ipv4Addr::new(10, 0, 0, host as u8 + 1) } else { Ipv4Addr::LOCALHOST }
    }

    /// The host name of a server. It is that of loopback if the hosts have no network.
    pub(crate) fn name_of(&self, server_id: usize) -> String {
        if self.network.is_ok() { format!("node{server_id}.kv.test") } else { "localhost".to_owned() }
    }

    /// Lets the name of a server lead to this host, for all processes of the run.
    pub(crate) fn publish_name(&self, server_id: usize, host: usize) {
        if self.network.is_ok() {
            let mut names = File::options().append(true).open(NAMES).expect("the hosts file of the run");
            names.write_all(format!("{} {}\n", self.ip(host), self.name_of(server_id)).as_bytes()).expect("written");
        }
    }

    /// Replaces `/etc/hosts` in the mount namespace of the run, for [`Hosts::publish_name`].
    pub(crate) fn use_own_names(&self) {
        if self.network.is_ok() {
            script(&format!("echo 127.0.0.1 localhost > {NAMES}; mount --bind {NAMES} /etc/hosts")).expect("mounted");
        }
    }

    /// The address at which the hosts reach the machine of the clients.
    pub(crate) fn clients_ip(&self) -> Ipv4Addr {
        if self.network.is_ok() { Ipv4Addr::new(10, 0, 0, 100) } else { Ipv4Addr::LOCALHOST }
    }

    /// A command that runs a program in the network of a host.
    pub(crate) fn command(&self, host: usize, program: &Path) -> Command {
        if self.network.is_err() {
            return Command::new(program);
        }
        let mut command = Command::new("nsenter");
        command.arg(format!("--net=/run/netns/host{host}")).arg(program);
        command
    }

    /// The same, with the clock of the host.
    pub(crate) fn command_with_clock(&self, host: usize, program: &Path) -> Command {
        let Ok(library) = &self.clocks else { return self.command(host, program) };
        let mut command = self.command(host, Path::new("env"));
        command.arg(format!("LD_PRELOAD={}", library.display())).arg(program);
        command.env("FAKETIME_TIMESTAMP_FILE", self.dir.join(format!("clock{host}")));
        command.env("FAKETIME_CACHE_DURATION", "1").env("FAKETIME_DONT_FAKE_MONOTONIC", "1");
        command
    }

    /// Running servers notice the change within two seconds.
    pub(crate) fn set_clock(&self, host: usize, offset_seconds: i64) {
        let new = self.dir.join("clock.tmp");
        fs::write(&new, format!("{offset_seconds:+}\n")).expect("written");
        fs::rename(new, self.dir.join(format!("clock{host}"))).expect("renamed");
    }

    /// Makes a host drop this share of the packets from these hosts, until [`Hosts::pass_packets`].
    pub(crate) fn drop_packets(&self, filter: &str, host: usize, senders: &[usize], percent: u32) {
        let senders: Vec<String> = senders.iter().map(|sender| self.ip(*sender).to_string()).collect();
        let rule = format!("ip saddr {{ {} }} numgen random mod 100 <= {}", senders.join(", "), percent - 1);
        let chain = format!("add chain ip {filter} input {{ type filter hook input priority 0; }}");
        let rules = format!("add table ip {filter}; {chain}; add rule ip {filter} input {rule} counter drop");
        self.nft(host, &rules).expect("a packet filter");
    }

    pub(crate) fn has_dropped_packets(&self, filter: &str, host: usize) -> bool {
        !self.nft(host, &format!("list table ip {filter}")).expect("a packet filter").contains("packets 0 ")
    }

    pub(crate) fn pass_packets(&self, filter: &str, host: usize) {
        self.nft(host, &format!("delete table ip {filter}")).expect("a packet filter");
    }

    fn nft(&self, host: usize, commands: &str) -> Result<String, String> {
        assert!(self.network.is_ok(), "this would be the packet filter of the machine");
        execute(self.command(host, Path::new("nft")).arg(commands))
    }

    pub(crate) fn disk(&self, host: usize) -> PathBuf {
        self.dir.join(format!("disk{host}"))
    }

    fn format(&self, host: usize, bytes: u64) -> Result<(), String> {
        File::create(image(host)).and_then(|file| file.set_len(bytes)).expect("an image");
        script(&format!("xfs_io -V; mkfs.ext4 -q -m 0 -b 4096 {}", image(host)))?;
        self.mount(host).map_err(|error| format!("a loop device needs root: {error}"))
    }

    fn mount(&self, host: usize) -> Result<(), String> {
        execute(Command::new("mount").args(["-o", "loop", &image(host)]).arg(self.disk(host))).map(drop)
    }

    /// Discards all that was not synced. Its server must have been killed. Returns whether a write
    /// without a sync was really lost.
    pub(crate) fn lose_power(&self, host: usize) -> bool {
        let (disk, unsynced) = (self.disk(host), self.disk(host).join("unsynced"));
        fs::write(&unsynced, "data").expect("written");
        execute(Command::new("xfs_io").args(["-x", "-c", "shutdown"]).arg(&disk)).expect("shut down");
        execute(Command::new("umount").arg(&disk)).expect("unmounted");
        self.mount(host).expect("mounted again");
        let is_lost = fs::read(&unsynced).unwrap_or_default() != b"data";
        let _ = fs::remove_file(unsynced);
        is_lost
    }

    /// Takes all free space of a disk.
    pub(crate) fn fill(&self, host: usize) {
        assert!(self.disks.is_ok(), "this would be the disk of the machine");
        let Ok(mut file) = File::options().create(true).append(true).open(self.disk(host).join("ballast")) else {
            return;
        };
        let space = statvfs(self.disk(host)).expect("a file system");
        let bytes = file.metadata().expect("a file").len() + space.f_bavail * space.f_frsize;
        // The server may take some of that space meanwhile.
        let _ = fallocate(&file, FallocateFlags::empty(), 0, bytes);
        while file.write_all(&[0; 4096]).is_ok() {}
    }

    pub(crate) fn make_room(&self, host: usize) {
        let _ = fs::remove_file(self.disk(host).join("ballast"));
    }
}

fn image(host: usize) -> String {
    format!("/run/disk{host}.img")
}

fn connect(count: usize) -> Result<(), String> {
    script("ip link add name hub type bridge; ip address add 10.0.0.100/24 dev hub; ip link set hub up")?;
    (0..count).try_for_each(|host| {
        script(&format!(
            "ip netns add host{host}
             ip link add name port{host} type veth peer name eth0 netns host{host}
             ip link set port{host} master hub up
             nsenter --net=/run/netns/host{host} sh -ec '
                 ip address add 10.0.0.{}/24 dev eth0; ip link set eth0 up; ip link set lo up'",
            host + 1
        ))
    })
}

fn script(lines: &str) -> Result<(), String> {
    execute(Command::new("sh").args(["-ec", lines])).map(drop)
}

/// Runs a program to its end. Returns its output, or its complaint.
pub(crate) fn execute(command: &mut Command) -> Result<String, String> {
    // Debian has some tools only in the path of root.
    command.env("PATH", format!("{}:/usr/sbin:/sbin", std::env::var("PATH").unwrap_or_default()));
    let output = command.stdin(Stdio::null()).output().map_err(|error| format!("{command:?}: {error}"))?;
    if output.status.success() {
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    } else {
        let complaint = if output.stderr.is_empty() { &output.stdout } else { &output.stderr };
        Err(format!("{} ({})", String::from_utf8_lossy(complaint).trim().replace('\n', " "), output.status))
    }
}
