//! Machines on which commands are run as they stand in the pages. All of them are this machine:
//! each has a loopback address and a home of its own, in place of `/var/lib/kv` and `/etc/kv`.

use std::io::{BufRead, BufReader, Write};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process_group};

use crate::cluster::{PATIENCE, Timeouts, free_port, free_port_block, kv_node, say};

/// What a shell does before the commands of a page. `kv-node serve` and `cluster` go on until they
/// are stopped, so a reader has them in another terminal, and goes on when they say that they run.
const PRELUDE: &str = r#"
exec 2>&1
set -E -o pipefail
trap ': "${failed:=$BASH_COMMAND}"' ERR
in_background() {
    log=$(mktemp "$PWD/node.log.XXXX")
    "$PROGRAM" "${@:2}" >"$log" 2>&1 </dev/null &
    until grep -q "$1" "$log"; do
        if ! kill -0 $! 2>/dev/null; then cat "$log"; return 1; fi
        sleep 0.02
    done
}
kv-node() {
    case $1 in
    serve) in_background ' ready ' "$@" ;;
    cluster) in_background '^Ctrl-C' "$@" ;;
    *) "$PROGRAM" "$@" ;;
    esac
}
"#;

/// The line that follows the output of a block.
const END: &str = "--- end of these commands";
/// How long a block of commands may take. On a busy machine, each of the eight moves of a rebalance
/// waits for a quiet moment.
pub(super) const BLOCK_TIME_MAX: Duration = PATIENCE.saturating_mul(5);
/// How long a shell may take to stop its nodes.
const STOP_TIME_MAX: Duration = Duration::from_secs(25);

/// Several machines with the same ports, as in the pages.
pub(crate) struct Site {
    dir: PathBuf,
    /// What all sites see: backups and archives.
    shared: PathBuf,
    client_port: u16,
    peer_port: u16,
}

impl Site {
    /// A site with a directory of its own in this one, where sites also share backups and archives.
    pub(crate) fn new(home: &Path, name: &str) -> Site {
        let (dir, shared) = (home.join(name), home.join("shared"));
        for dir in [&dir, &shared.join("backup"), &shared.join("archive")] {
            std::fs::create_dir_all(dir).expect("made");
        }
        Site { dir, shared, client_port: free_port(), peer_port: free_port() }
    }

    /// The same with ports for `kv-node cluster`.
    pub(crate) fn for_clusters(home: &Path, name: &str) -> Site {
        Site { client_port: free_port_block(), ..Site::new(home, name) }
    }

    pub(crate) fn home(&self, number: usize) -> PathBuf {
        self.dir.join(number.to_string())
    }

    /// A text with this site's client ports in place of the three of `kv-node cluster`.
    pub(crate) fn with_cluster_ports(&self, text: &str) -> String {
        let port = |node: u16| (self.client_port + node).to_string();
        // In two steps, because a new port can contain the digits of an old one.
        let marked = (0..3).fold(text.to_owned(), |text, node| text.replace(&(7001 + node).to_string(), &mark(node)));
        (0..3).fold(marked, |text, node| text.replace(&mark(node), &port(node)))
    }

    /// Commands or settings of a page with the addresses and directories of a machine.
    pub(crate) fn here(&self, number: usize, text: &str) -> String {
        let (home, shared) = (self.home(number), self.shared.display().to_string());
        [
            ("10.0.0.", "127.0.0."),
            (":7001", &format!(":{}", self.client_port)),
            ("-p 7001", &format!("-p {}", self.client_port)),
            (":7101", &format!(":{}", self.peer_port)),
            ("kv-node cluster ", &format!("kv-node cluster --port {} ", self.client_port)),
            ("/var/lib/kv", &format!("{}/data", home.display())),
            ("/etc/kv", &format!("{}/settings", home.display())),
            (" /backup/", &format!(" {shared}/backup/")),
            ("s3://my-bucket/kv", &format!("{shared}/archive")),
        ]
        .iter()
        .fold(text.to_owned(), |text, (there, here)| text.replace(there, here))
    }
}

fn mark(node: u16) -> String {
    format!("<port of node {node}>")
}

/// Commands for machine 1 as its reader changes them for another one.
pub(crate) fn for_machine(number: usize, text: &str) -> String {
    [
        ("--id 1", "--id "),
        ("id = 1", "id = "),
        ("listen 10.0.0.1", "listen 10.0.0."),
        ("listen = \"10.0.0.1", "listen = \"10.0.0."),
    ]
    .iter()
    .fold(text.to_owned(), |text, (first, other)| text.replace(first, &format!("{other}{number}")))
}

/// A shell on a machine. Dropping it stops the nodes that it has started.
pub(crate) struct Terminal<'a> {
    site: &'a Site,
    number: usize,
    shell: Child,
    input: ChildStdin,
    output: Receiver<String>,
}

impl<'a> Terminal<'a> {
    pub(crate) fn open(site: &'a Site, number: usize) -> Terminal<'a> {
        Terminal::with_timeouts(site, number, Timeouts::Long)
    }

    pub(crate) fn with_timeouts(site: &'a Site, number: usize, timeouts: Timeouts) -> Terminal<'a> {
        let home = site.home(number);
        std::fs::create_dir_all(home.join("settings")).expect("made");
        let mut shell = Command::new("bash");
        shell.args(["--noprofile", "--norc"]).current_dir(home).env("PROGRAM", kv_node());
        timeouts.apply(&mut shell, 3);
        // Small files and short times, so that nobody waits.
        shell.envs([("KV_LOG_SEGMENT_BYTES", "4mb"), ("KV_ARCHIVE_INTERVAL", "200ms")]);
        shell.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null()).process_group(0);
        let mut shell = shell.spawn().expect("bash is installed");
        let (lines, output) = channel();
        let printed = BufReader::new(shell.stdout.take().expect("piped"));
        std::thread::spawn(move || printed.lines().map_while(Result::ok).try_for_each(|line| lines.send(line)));
        let input = shell.stdin.take().expect("piped");
        let mut terminal = Terminal { site, number, shell, input, output };
        terminal.type_in(PRELUDE);
        terminal
    }

    fn type_in(&mut self, commands: &str) {
        self.input.write_all(commands.as_bytes()).expect("the shell runs");
    }

    /// Runs commands of a page. Each must succeed. Returns what they print.
    pub(crate) fn run(&mut self, commands: &str) -> String {
        self.run_exactly(&self.site.here(self.number, commands))
    }

    /// Runs commands without changes.
    pub(crate) fn run_exactly(&mut self, commands: &str) -> String {
        // In a file, so that no command reads the next ones.
        let file = self.site.home(self.number).join(format!("commands-{}.sh", self.shell.id()));
        std::fs::write(&file, commands).expect("written");
        self.type_in(&format!("failed=; . {}; printf '\\n%s\\n' \"{END}$failed\"\n", file.display()));

        let began = Instant::now();
        let mut printed = String::new();
        loop {
            match self.output.recv_timeout(BLOCK_TIME_MAX.saturating_sub(began.elapsed())) {
                Ok(line) => match line.strip_prefix(END) {
                    Some("") => return printed,
                    Some(failed) => panic!("{failed:?} fails in\n{commands}\nwhich prints\n{printed}"),
                    None => printed = printed + &line + "\n",
                },
                Err(RecvTimeoutError::Timeout) => panic!("no end of\n{commands}\nwhich prints\n{printed}"),
                Err(RecvTimeoutError::Disconnected) => panic!("the shell has ended after\n{commands}\n{printed}"),
            }
        }
    }

    /// Stops the nodes that this shell has started, as a reader would.
    pub(crate) fn stop_nodes(&mut self) {
        self.run_exactly("kill $(jobs -p); wait");
    }

    fn wait_for_end(&mut self, patience: Duration) -> bool {
        let began = Instant::now();
        while began.elapsed() < patience {
            if !matches!(self.shell.try_wait(), Ok(None)) {
                return true;
            }
            std::thread::sleep(Duration::from_millis(10));
        }
        false
    }
}

impl Drop for Terminal<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            for entry in std::fs::read_dir(self.site.home(self.number)).into_iter().flatten().flatten() {
                if entry.file_name().to_string_lossy().starts_with("node.log.") {
                    let log = std::fs::read_to_string(entry.path()).unwrap_or_default();
                    let tail: Vec<&str> = log.lines().rev().take(25).collect();
                    say(&format!("--- end of {}", entry.path().display()));
                    tail.iter().rev().for_each(|line| say(line));
                }
            }
        }
        // It may have ended by itself.
        let _ = self.input.write_all(b"kill $(jobs -p); wait; exit\n");
        if !self.wait_for_end(STOP_TIME_MAX) {
            // A command hangs. `kv-node cluster` still stops its nodes after the first signal.
            let group = Pid::from_child(&self.shell);
            let _ = kill_process_group(group, Signal::TERM);
            std::thread::sleep(STOP_TIME_MAX);
            let _ = kill_process_group(group, Signal::KILL);
            let _ = self.shell.wait();
        }
    }
}
