//! The units in `deploy/systemd`.

use std::io::ErrorKind;
use std::os::unix::net::UnixDatagram;
use std::path::Path;
use std::process::{Command, Stdio};

use rustix::process::Signal;

use super::{STOP_SECONDS, read, seconds};
use crate::cluster::{PATIENCE, Process, free_port, kv_node, require};

/// The lines of a unit.
struct Unit(String);

impl Unit {
    fn all(&self, name: &str) -> Vec<&str> {
        self.0.lines().filter_map(|line| line.strip_prefix(name)?.strip_prefix('=')).collect()
    }

    fn get(&self, name: &str) -> &str {
        let all = self.all(name);
        let [value] = all[..] else { panic!("{name} is set {} times", all.len()) };
        value
    }
}

/// A node, and the socket at which systemd would hear of it.
struct Service {
    child: Process,
    messages: UnixDatagram,
}

impl Service {
    /// Starts the node as the unit says, but with this file of settings.
    fn start(unit: &Unit, config: &Path, dir: &Path) -> Service {
        let socket = dir.join("notify");
        let messages = UnixDatagram::bind(&socket).expect("a socket");
        messages.set_read_timeout(Some(PATIENCE)).expect("it can be set");
        let mut words = unit.get("ExecStart").split(' ').map(str::to_owned);
        assert!(words.next().expect("a program").ends_with("/kv-node"));
        let words: Vec<String> = words.collect();
        assert_eq!(words[words.len() - 2..], ["--config", "/etc/kv/kv-node.toml"]);
        let mut command = Command::new(kv_node());
        command.args(&words[..words.len() - 1]).arg(config).stdin(Stdio::null()).stdout(Stdio::null());
        command.stderr(std::fs::File::create(dir.join("log")).expect("a file"));
        let watchdog = seconds(unit.get("WatchdogSec")) * 1_000_000;
        command.env("NOTIFY_SOCKET", &socket).env("WATCHDOG_USEC", watchdog.to_string());
        Service { child: Process::start(&mut command), messages }
    }

    /// Waits for a message with this line, and returns the lines before it.
    fn expect(&self, line: &str) -> Vec<String> {
        let (mut before, mut buffer) = (Vec::new(), [0; 4096]);
        loop {
            let bytes = match self.messages.recv(&mut buffer) {
                Ok(bytes) => bytes,
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                Err(error) => panic!("no {line}, only {before:?}: {error}"),
            };
            let lines: Vec<String> = String::from_utf8_lossy(&buffer[..bytes]).lines().map(str::to_owned).collect();
            if lines.iter().any(|found| found == line) {
                return before;
            }
            before.extend(lines);
        }
    }
}

fn ping(port: u16, password: &str) -> redis::RedisResult<()> {
    let client = redis::Client::open(format!("redis://:{password}@127.0.0.1:{port}/"))?;
    redis::cmd("PING").exec(&mut client.get_connection()?)
}

#[test]
fn systemd_hears_when_the_node_is_ready_reloads_and_stops() {
    let unit = Unit(read("systemd/kv-node.service"));
    assert_eq!(unit.get("Type"), "notify");
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("temporary directory");
    let (port, peer_port, password) = (free_port(), free_port(), dir.path().join("password"));
    std::fs::write(&password, "first").expect("written");
    std::fs::write(dir.path().join("cluster.key"), "5a".repeat(32)).expect("written");
    // The other node does not run: `systemctl start` must return, so that it can be started next.
    let settings = format!(
        "id = 1\ndir = '{0}/node'\nlisten = '127.0.0.1:{port}'\npeer-listen = '127.0.0.1:{peer_port}'\n\
         peers = ['1=127.0.0.1:{peer_port}', '2=127.0.0.1:1']\npassword-file = '{0}/password'\n\
         cluster-key-file = '{0}/cluster.key'\n",
        dir.path().display()
    );
    let config = dir.path().join("kv-node.toml");
    std::fs::write(&config, settings).expect("written");

    let mut service = Service::start(&unit, &config, dir.path());
    let before = service.expect("READY=1");
    assert!(before.iter().any(|line| line == "STATUS=loading data from disk"), "{before:?}");
    ping(port, "first").expect("clients can connect to a node that is ready");
    service.expect("WATCHDOG=1");

    assert!(unit.get("ExecReload").contains("kill -HUP $MAINPID"));
    std::fs::write(&password, "second").expect("written");
    service.child.signal(Signal::HUP);
    service.expect("RELOADING=1");
    service.expect("READY=1");
    ping(port, "second").expect("the password in force is that of the file");
    assert!(ping(port, "first").is_err());

    service.child.signal(Signal::TERM);
    service.expect("STOPPING=1");
    let status = service.child.await_exit();
    assert!(status.success(), "{status}");
}

#[test]
fn the_unit_gives_a_node_time_and_files() {
    let unit = Unit(read("systemd/kv-node.service"));
    assert!(seconds(unit.get("TimeoutStopSec")) > STOP_SECONDS);
    assert_eq!(unit.get("TimeoutStartSec"), "infinity", "large data takes long to read");
    // Beside clients, a node needs files for its log, for checkpoints and for other nodes.
    let files: usize = unit.get("LimitNOFILE").parse().expect("a number");
    assert!(files > kv_node::CLIENTS_COUNT_MAX + 1000, "fewer clients could connect than by default");
}

#[test]
fn no_unit_allows_a_core_dump() {
    for name in ["kv-node.service", "kv-node@.service", "kv-node-proxy.service"] {
        // One value sets the hard limit too, so the process cannot raise it.
        assert_eq!(Unit(read(&format!("systemd/{name}"))).get("LimitCORE"), "0", "{name}");
    }
}

#[test]
fn the_unit_lets_a_node_write_where_the_example_does() {
    let unit = Unit(read("systemd/kv-node.service"));
    let example = read("../docs/kv-node.toml");
    assert!(example.contains(&format!("dir = \"/var/lib/{}\"", unit.get("StateDirectory"))));
    assert!(example.contains(&format!("unix-socket = \"/run/{}/", unit.get("RuntimeDirectory"))));
}

#[test]
fn the_unit_for_shards_differs_only_in_its_paths() {
    let [plain, of_shard] = ["kv-node.service", "kv-node@.service"].map(|name| read(&format!("systemd/{name}")));
    assert_eq!(plain.lines().count(), of_shard.lines().count());
    let different = of_shard.lines().zip(plain.lines()).skip(1).filter(|(one, other)| one != other);
    let names: Vec<&str> = different.filter_map(|(line, _)| Some(line.split_once('=')?.0)).collect();
    assert_eq!(names, ["Description", "ExecStart", "EnvironmentFile", "StateDirectory", "RuntimeDirectory"]);
}

/// `systemd-analyze` knows every setting of the units, and each has a valid value.
#[test]
fn systemd_accepts_the_units() {
    require(&["systemd-analyze"]);
    let dir = tempfile::tempdir().expect("temporary directory");
    // It looks for the program, which is installed elsewhere.
    let program = kv_node().display().to_string();
    let paths = ["kv-node.service", "kv-node@.service", "kv-node-proxy.service", "kv-node-proxy.socket"].map(|name| {
        let path = dir.path().join(name);
        let unit = read(&format!("systemd/{name}")).replace("/usr/local/bin/kv-node", &program);
        std::fs::write(&path, unit).expect("written");
        path
    });
    let output = Command::new("systemd-analyze").arg("verify").args(paths).output().expect("it runs");
    // It only remarks on settings that it does not know, and succeeds.
    let remarks = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && remarks.is_empty(), "{remarks}");
}
