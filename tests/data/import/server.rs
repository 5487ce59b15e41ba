//! A real Redis to import from.

use std::path::PathBuf;
use std::process::{Command, Stdio};

use tempfile::TempDir;

use crate::cluster::resp::{Connection, several};
use crate::cluster::{Process, eventually, free_port};
use crate::redis::differential::redis_server;

pub(crate) struct Redis {
    pub(super) port: u16,
    _process: Process,
    dir: TempDir,
}

pub(super) fn other_program() -> Option<String> {
    std::env::var("KV_IMPORT_REDIS").ok()
}

impl Redis {
    /// `options` are separated by blanks.
    pub(super) fn start(options: &str) -> Redis {
        Redis::start_program(&other_program().unwrap_or_else(|| redis_server().to_owned()), options)
    }

    pub(crate) fn start_program(program: &str, options: &str) -> Redis {
        let (port, dir) = (free_port(), tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory"));
        let options = format!(
            "--port {port} --bind 127.0.0.1 --hz 500 --repl-diskless-sync-delay 0 --repl-backlog-size 64mb \
             --proto-max-bulk-len 1mb --appendfsync no --auto-aof-rewrite-percentage 0 {options}"
        );
        let mut command = Command::new(program);
        command.args(options.split_whitespace()).args(["--save", ""]).arg("--dir").arg(dir.path());
        let process = Process::start(command.stdin(Stdio::null()).stdout(Stdio::null()));
        let redis = Redis { port, _process: process, dir };
        redis.connect();
        redis
    }

    /// A Sentinel that watches this server under the name `shop`, and soon gives up on it.
    pub(super) fn sentinel(&self) -> Redis {
        let (port, dir) = (free_port(), tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory"));
        let (file, watched) = (dir.path().join("sentinel.conf"), self.port);
        let settings = format!(
            "port {port}\nbind 127.0.0.1\nsentinel monitor shop 127.0.0.1 {watched} 1\n\
             sentinel down-after-milliseconds shop 1000\nsentinel failover-timeout shop 1000\n"
        );
        std::fs::write(&file, settings).expect("written");
        let mut command = Command::new(other_program().unwrap_or_else(|| redis_server().to_owned()));
        command.arg(file).arg("--sentinel").stdin(Stdio::null()).stdout(Stdio::null());
        Redis { port, _process: Process::start(&mut command), dir }
    }

    /// The three primaries of a Redis Cluster.
    pub(super) fn cluster() -> [Redis; 3] {
        let buses = [(); 3].map(|()| free_port());
        let all = buses.map(|bus| {
            Redis::start(&format!("--cluster-enabled yes --cluster-port {bus} --notify-keyspace-events EA"))
        });
        // Equal epochs would change later, and could then beat that of a failover.
        for (epoch, redis) in (1..).zip(&all) {
            assert!(!redis.connect().ask(&format!("CLUSTER SET-CONFIG-EPOCH {epoch}")).is_error());
        }
        for (redis, slots) in all.iter().zip(["0 4999", "5000 9999", "10000 16383"]) {
            let requests =
                format!("CLUSTER ADDSLOTSRANGE {slots}; CLUSTER MEET 127.0.0.1 {} {}", all[0].port, buses[0]);
            redis.connect().ask_all(&several(&requests));
        }
        all.iter().for_each(|redis| redis.await_info_of("CLUSTER INFO", &["cluster_state:ok", "cluster_size:3"]));
        all
    }

    /// A replica for this primary of a Redis Cluster with these nodes.
    pub(super) fn cluster_replica(&self, all: &[Redis]) -> Redis {
        let bus = free_port();
        let replica = Redis::start(&format!("--cluster-enabled yes --cluster-port {bus} --notify-keyspace-events EA"));
        for redis in all {
            redis.connect().ask(&format!("CLUSTER MEET 127.0.0.1 {} {bus}", replica.port));
        }
        let id = self.connect().ask("CLUSTER MYID").text().expect("an id");
        replica.await_info_of("CLUSTER INFO", &["cluster_state:ok", "cluster_size:3"]);
        assert!(!replica.connect().ask(&format!("CLUSTER REPLICATE {id}")).is_error());
        replica.await_info("replication", &["master_link_status:up"]);
        replica
    }

    pub(crate) fn connect(&self) -> Connection {
        eventually("a connection to Redis", || Connection::open(&format!("127.0.0.1:{}", self.port)))
    }

    pub(super) fn url(&self) -> String {
        format!("redis://127.0.0.1:{}", self.port)
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Writes an RDB file, and returns its path.
    pub(crate) fn save(&self) -> String {
        // Redis refuses while the child that it has forked for an earlier import is still there.
        self.await_info("persistence", &["rdb_bgsave_in_progress:0"]);
        let reply = self.connect().ask("SAVE");
        assert!(!reply.is_error(), "{reply:?}");
        self.path("dump.rdb").display().to_string()
    }

    /// Waits until a section of `INFO` has all these texts.
    pub(super) fn await_info(&self, section: &str, texts: &[&str]) {
        self.await_info_of(&format!("INFO {section}"), texts);
    }

    pub(super) fn await_info_of(&self, request: &str, texts: &[&str]) {
        eventually(&format!("{texts:?}"), || {
            let info = self.connect().ask(request).text().unwrap_or_default();
            if texts.iter().all(|text| info.contains(text)) { Ok(()) } else { Err(info) }
        });
    }
}
