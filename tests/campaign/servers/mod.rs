//! The processes of the system under test. Each shard has three servers, and an unsharded cluster
//! is shard 1. What differs between the systems is in `kv` and `redis`. `outsiders` has
//! the nodes and directories that only the mistakes of an operator need, and `init` the setup of
//! a run with `--proxy`.

mod init;
mod kv;
pub(crate) mod outsiders;
pub(crate) mod redis;

use std::collections::BTreeMap;
use std::fs::{self};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;
use std::thread::sleep;
use std::time::{Duration, Instant};

use rustix::process::Signal;

use crate::cluster::{
    PATIENCE, PEER_PORT_OFFSET, Process, Proxy, SetupFiles, free_init_port, free_port, free_shard_ports, loopback,
};
use crate::entrance::{Entrance, Layout};
use crate::hosts::{Hosts, execute};
use crate::options::{Options, System};
use crate::wire::{PROBE_TIMEOUT, Reply, Wire};

pub(crate) const SHARD_SIZE: usize = 3;
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(200);

struct Server {
    /// No other server of the run has it, in any shard.
    id: usize,
    shard: u64,
    address: SocketAddr,
    /// The address for peers, or that of the host's Sentinel.
    second_address: SocketAddr,
    /// Whether kv-node runs with `--shard`.
    has_shard_option: bool,
    process: Option<Process>,
}

/// Servers are named by the number of their host.
pub(crate) struct Servers<'a> {
    pub(crate) hosts: &'a Hosts,
    pub(crate) program: PathBuf,
    pub(crate) dir: PathBuf,
    /// The hosts of the members of each shard.
    pub(crate) shards: BTreeMap<u64, Vec<usize>>,
    pub(crate) is_redis: bool,
    pub(crate) is_sharded: bool,
    /// With `--proxy`. It runs on the machine of the clients, and no fault hits it.
    pub(crate) proxy: Option<Proxy>,
    /// Whether the nodes run on the files of `kv-node init`, as they do with `--proxy`.
    uses_init: bool,
    /// Those files, once the first members are planned.
    files: Option<Arc<SetupFiles>>,
    /// The port of shard 1 at the proxy, if that has one for each shard.
    first_shard_port: Option<u16>,
    /// Whether new nodes get `--shard`. With `--grow`, they follow the last restarted node.
    gives_shard_option: bool,
    is_drop_in: bool,
    last_id: usize,
    last_shard: u64,
    /// The newest server of each host that has had one.
    servers: BTreeMap<usize, Server>,
    sentinels: Vec<Process>,
}

impl<'a> Servers<'a> {
    pub(crate) fn start(options: &Options, hosts: &'a Hosts) -> Servers<'a> {
        let mut servers = Servers {
            hosts,
            program: options.program.clone().expect("the campaign names it"),
            dir: std::path::absolute(&options.dir).expect("a path"),
            shards: BTreeMap::new(),
            is_redis: options.system == System::Redis,
            is_sharded: options.is_sharded(),
            proxy: None,
            uses_init: options.proxy,
            files: None,
            first_shard_port: (options.proxy && options.is_sharded()).then(free_shard_ports),
            gives_shard_option: options.is_sharded() && !options.grow,
            is_drop_in: options.is_drop_in(),
            last_id: 0,
            last_shard: 0,
            servers: BTreeMap::new(),
            sentinels: Vec::new(),
        };
        for _ in 0..options.shards.filter(|_| !options.grow).unwrap_or(1) {
            servers.plan_shard();
        }
        if servers.uses_init {
            servers.files = Some(Arc::new(servers.run_init()));
        }
        for host in servers.members() {
            if servers.is_redis {
                servers.prepare_redis(host);
            }
            servers.run(host);
        }
        if options.proxy {
            servers.proxy = Some(servers.start_proxy());
        }
        servers
    }

    /// Gives spare hosts to a shard with a new number, and returns that. It starts nothing.
    pub(crate) fn plan_shard(&mut self) -> u64 {
        let shard = self.new_shard_number();
        for _ in 0..SHARD_SIZE {
            let host = self.choose_host(shard);
            self.shards.entry(shard).or_default().push(host);
        }
        if let Some(files) = &self.files {
            files.add_shard(&self.shards[&shard].iter().map(|host| self.publish(*host)).collect::<Vec<_>>());
        }
        shard
    }

    pub(crate) fn new_shard_number(&mut self) -> u64 {
        self.last_shard += 1;
        self.last_shard
    }

    /// Gives a spare host and an empty disk to a server with a new id, and returns the host. The
    /// server is no member yet, and does not run.
    pub(crate) fn plan_server(&mut self, shard: u64) -> usize {
        let host = self.choose_host(shard);
        if let Some(files) = &self.files {
            files.add(&self.publish(host), shard);
        }
        host
    }

    fn choose_host(&mut self, shard: u64) -> usize {
        let members = self.members();
        let host = (0..self.hosts.count).find(|host| !members.contains(host)).expect("a spare host");
        if self.servers.contains_key(&host) {
            let _ = fs::remove_dir_all(self.data(host));
        }
        self.last_id += 1;
        let ports = if self.uses_init {
            let port = free_init_port();
            [port, port + PEER_PORT_OFFSET]
        } else {
            [free_port(), free_port()]
        };
        let [address, second_address] = ports.map(|port| SocketAddr::from((self.hosts.ip(host), port)));
        let has_shard_option = self.gives_shard_option;
        let server = Server { id: self.last_id, shard, address, second_address, has_shard_option, process: None };
        self.servers.insert(host, server);
        host
    }

    /// The hosts of the members of all shards.
    pub(crate) fn members(&self) -> Vec<usize> {
        self.shards.values().flatten().copied().collect()
    }

    pub(crate) fn shard_of(&self, host: usize) -> u64 {
        self.servers[&host].shard
    }

    pub(crate) fn address(&self, host: usize) -> SocketAddr {
        self.servers[&host].address
    }

    /// A direct connection to a server, logged in if it has a password.
    pub(crate) fn connect(&self, host: usize, patience: Duration) -> Option<Wire> {
        Wire::open_direct(self.address(host), patience)
    }

    /// Asks a server on a new connection. `None` if there is no prompt reply, or an error.
    pub(crate) fn probe(&self, host: usize, request: &str) -> Option<Reply> {
        self.connect(host, PROBE_TIMEOUT)?.ask(request)
    }

    pub(crate) fn layout(&self) -> Layout {
        let addresses = |members: &Vec<usize>| members.iter().map(|host| self.address(*host)).collect();
        self.shards.iter().map(|(shard, members)| (*shard, addresses(members))).collect()
    }

    pub(crate) fn entrance(&self) -> Entrance {
        if let (Some(proxy), Some(files)) = (&self.proxy, &self.files) {
            let port_of = |shard: &u64| Some(loopback(self.first_shard_port? + *shard as u16 - 1));
            let shard_ports = self.shards.keys().filter_map(port_of).collect();
            let password = files.password.clone();
            return Entrance::Proxy { address: proxy.address, password, layout: self.layout(), shard_ports };
        }
        match (self.is_redis, self.is_sharded) {
            (false, _) => Entrance::Nodes(self.layout()),
            (true, true) => Entrance::RedisCluster(self.layout()),
            (true, false) => Entrance::Sentinels(self.servers.values().map(|server| server.second_address).collect()),
        }
    }

    /// Starts a server that is not running.
    pub(crate) fn run(&mut self, host: usize) {
        self.note_access(host);
        let mut command = if self.is_redis { self.redis_command(host) } else { self.node_command(host) };
        let server = self.servers.get_mut(&host).expect("a planned server");
        server.process = Some(Process::start_logged(&mut command, &self.dir.join(format!("node{}.log", server.id))));
    }

    /// Stops a node, and starts it with or without `--shard`. It keeps that through later faults.
    pub(crate) fn restart(&mut self, host: usize, has_shard_option: bool) -> Result<(), String> {
        self.stop(&[host])?;
        self.servers.get_mut(&host).expect("a planned server").has_shard_option = has_shard_option;
        self.gives_shard_option = has_shard_option;
        self.run(host);
        Ok(())
    }

    fn data(&self, host: usize) -> PathBuf {
        self.hosts.disk(host).join(format!("node{}", self.servers[&host].id))
    }

    pub(crate) fn signal(&self, host: usize, signal: Signal) {
        if let Some(process) = &self.servers[&host].process {
            process.signal(signal);
        }
    }

    fn take_process(&mut self, host: usize) -> Option<Process> {
        self.servers.get_mut(&host)?.process.take()
    }

    /// Kills these servers at the same moment.
    pub(crate) fn kill(&mut self, hosts: &[usize]) {
        hosts.iter().for_each(|host| self.signal(*host, Signal::KILL));
        hosts.iter().for_each(|host| drop(self.take_process(*host)));
    }

    /// Sends SIGTERM to these servers at the same moment. Fails unless each then exits with 0.
    pub(crate) fn stop(&mut self, hosts: &[usize]) -> Result<(), String> {
        hosts.iter().for_each(|host| self.signal(*host, Signal::TERM));
        let stopping: Vec<_> = hosts.iter().filter_map(|host| Some((*host, self.take_process(*host)?))).collect();
        for (host, mut process) in stopping {
            let id = self.servers[&host].id;
            let status = self.await_that(&format!("node {id} stops"), |_| process.exit_status())?;
            if !status.success() {
                return Err(format!("node {id} ended with {status} after SIGTERM"));
            }
        }
        Ok(())
    }

    /// Copies the disks to `data`, because they vanish with the namespaces of the run.
    pub(crate) fn stop_and_keep_data(mut self) {
        self.kill(&self.members());
        let copies = self.dir.join("data");
        fs::create_dir(&copies).expect("a directory");
        for host in self.members() {
            self.hosts.make_room(host);
            execute(Command::new("cp").arg("-R").arg(self.hosts.disk(host)).arg(&copies)).expect("copied");
        }
    }

    /// Restarts Redis if it has exited on a full disk. No server may exit otherwise.
    pub(crate) fn supervise(&mut self) -> Result<(), String> {
        for host in self.members() {
            let Some(Server { id, process: Some(process), .. }) = self.servers.get_mut(&host) else { continue };
            match process.exit_status() {
                Some(status) if self.is_redis && status.code() == Some(1) => self.run(host),
                Some(status) => {
                    let violation = format!("node {id} ended by itself with {status}");
                    self.take_process(host);
                    return Err(violation);
                }
                None => {}
            }
        }
        Ok(())
    }

    /// Repeats an attempt until it succeeds. Fails after [`PATIENCE`], or if a node has exited.
    pub(crate) fn await_that<T>(
        &mut self,
        what: &str,
        mut attempt: impl FnMut(&Servers) -> Option<T>,
    ) -> Result<T, String> {
        self.await_ok(PATIENCE, |servers| attempt(servers).ok_or_else(|| what.to_owned()))
    }

    /// Like [`Servers::await_that`], with its own timeout, for an attempt that says why it fails.
    pub(crate) fn await_ok<T>(
        &mut self,
        timeout: Duration,
        mut attempt: impl FnMut(&Servers) -> Result<T, String>,
    ) -> Result<T, String> {
        let started = Instant::now();
        loop {
            self.supervise()?;
            match attempt(self) {
                Ok(value) => return Ok(value),
                Err(problem) if started.elapsed() > timeout => {
                    return Err(format!("not within {timeout:?}: {problem}"));
                }
                Err(_) => sleep(POLL_INTERVAL),
            }
        }
    }

    /// The host of a shard's leader or master.
    pub(crate) fn leader(&self, shard: u64) -> Option<usize> {
        if self.is_redis { self.master(shard) } else { self.node_with_highest_term(shard) }
    }

    /// The leader of each shard, if all have one.
    pub(crate) fn leaders(&self) -> Option<BTreeMap<u64, usize>> {
        self.shards.keys().map(|shard| Some((*shard, self.leader(*shard)?))).collect()
    }

    /// Whether every member has caught up with the leader of its shard.
    pub(crate) fn is_whole(&self) -> bool {
        let Some(leaders) = self.leaders() else { return false };
        self.members().into_iter().all(|host| match self.is_redis {
            true => self.agrees_on_master(host, leaders[&self.shard_of(host)]),
            false => self.is_serving(host),
        })
    }

    /// Whether a server shows that its clock is more than a second off.
    pub(crate) fn has_wrong_clock(&self, host: usize) -> bool {
        match self.is_redis {
            true => redis::has_wrong_clock(self.address(host)),
            false => self.status(host)["clock_ahead_ms"].as_i64().is_some_and(|ahead_ms| ahead_ms.abs() > 1000),
        }
    }

    /// Fails unless the servers of each shard have equal states.
    pub(crate) fn compare_replicas(&self) -> Result<(), String> {
        if self.is_redis { self.compare_digests() } else { self.verify() }
    }
}
