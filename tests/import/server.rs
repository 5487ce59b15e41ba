//! A real Redis to import from.

use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use tempfile::TempDir;

use crate::cluster::resp::Connection;
use crate::cluster::{eventually, free_port};
use crate::differential::redis_server;

pub(super) struct Redis {
    pub(super) port: u16,
    child: Child,
    dir: TempDir,
}

pub(super) fn other_program() -> Option<String> {
    std::env::var("KV_IMPORT_REDIS").ok()
}

impl Redis {
    /// `options` are separated by blanks.
    pub(super) fn start(options: &str) -> Redis {
        let (port, dir) = (free_port(), tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory"));
        let options = format!(
            "--port {port} --bind 127.0.0.1 --hz 500 --repl-diskless-sync-delay 0 --repl-backlog-size 64mb \
             --proto-max-bulk-len 1mb --appendfsync no --auto-aof-rewrite-percentage 0 {options}"
        );
        let mut command = Command::new(other_program().unwrap_or_else(|| redis_server().to_owned()));
        command.args(options.split_whitespace()).args(["--save", ""]).arg("--dir").arg(dir.path());
        let child = command.stdin(Stdio::null()).stdout(Stdio::null()).spawn().expect("redis-server starts");
        let redis = Redis { port, child, dir };
        redis.connect();
        redis
    }

    pub(super) fn connect(&self) -> Connection {
        eventually("a connection to Redis", || Connection::open(&format!("127.0.0.1:{}", self.port)))
    }

    pub(super) fn url(&self) -> String {
        format!("redis://127.0.0.1:{}", self.port)
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Writes an RDB file, and returns its path.
    pub(super) fn save(&self) -> String {
        assert!(!self.connect().ask("SAVE").is_error());
        self.path("dump.rdb").display().to_string()
    }

    /// Waits until a section of `INFO` has all these texts.
    pub(super) fn await_info(&self, section: &str, texts: &[&str]) {
        eventually(&format!("{texts:?}"), || {
            let info = self.connect().ask(&format!("INFO {section}")).text().unwrap_or_default();
            if texts.iter().all(|text| info.contains(text)) { Ok(()) } else { Err(info) }
        });
    }
}

impl Drop for Redis {
    fn drop(&mut self) {
        // It may have ended by itself.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
