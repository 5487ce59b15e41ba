//! A server with the protocol of S3, which `.ci/setup` installs, behind a relay that can answer in
//! its place.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex};
use std::thread;

use crate::cluster::http::{exchange, parse};
use crate::cluster::{free_port, missing, require};

/// What a client gets.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Mode {
    #[default]
    Works,
    /// An error for each request.
    Refuses,
    /// No answer.
    Hangs,
}

/// The server. It listens on loopback only, and forgets everything when it ends.
pub(crate) struct Server {
    child: Child,
    port: u16,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    mode: Mode,
    streams: Vec<TcpStream>,
}

impl Server {
    /// Starts the server with a bucket `archive`; `None` if it is not installed here.
    pub(crate) fn start() -> Server {
        let libraries = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/data/archive/site-packages");
        require(&["python3"]);
        if !libraries.join("moto").exists() {
            missing("moto");
        }
        let target = free_port();
        let mut command = Command::new("python3");
        command.args(["-m", "moto.server", "-H", "127.0.0.1", "-p", &target.to_string()]);
        command.env("PYTHONPATH", libraries).env("PYTHONDONTWRITEBYTECODE", "1");
        let child = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped()).spawn().expect("it runs");
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let port = listener.local_addr().expect("a bound address").port();
        let mut server = Server { child, port, state: Arc::default() };
        let mut lines = BufReader::new(server.child.stderr.take().expect("piped"));
        let mut line = String::new();
        while !line.contains("Running on") {
            line.clear();
            assert!(lines.read_line(&mut line).expect("text") > 0, "the server for S3 has ended");
        }
        // It blocks if nobody reads its lines.
        thread::spawn(move || std::io::copy(&mut lines, &mut std::io::sink()));
        let state = server.state.clone();
        thread::spawn(move || {
            for incoming in listener.incoming().map_while(Result::ok) {
                join(incoming, target, &state);
            }
        });
        let bucket = "PUT /archive HTTP/1.1\r\nHost: localhost\r\nContent-Length: 0\r\nConnection: close\r\n\r\n";
        assert_eq!(parse(&exchange(target, bucket)).0, 200, "the bucket is made");
        server
    }

    /// What a program needs to know to use the server.
    pub(crate) fn variables(&self) -> Vec<(String, String)> {
        let address = format!("http://127.0.0.1:{}", self.port);
        let variables = [
            ("AWS_ENDPOINT_URL", &*address),
            ("AWS_ACCESS_KEY_ID", "tester"),
            ("AWS_SECRET_ACCESS_KEY", SECRET),
            ("AWS_REGION", "us-east-1"),
        ];
        variables.map(|(name, value)| (name.to_owned(), value.to_owned())).to_vec()
    }

    /// Changes what clients get, and ends their connections.
    pub(crate) fn set(&self, mode: Mode) {
        let mut state = self.state.lock().expect("no panic under the lock");
        state.mode = mode;
        for stream in state.streams.drain(..) {
            // The client may have closed it already.
            let _ = stream.shutdown(Shutdown::Both);
        }
    }
}

/// The key with which clients sign. It must not appear in any log.
pub(crate) const SECRET: &str = "a-key-that-no-log-may-show";

impl Drop for Server {
    fn drop(&mut self) {
        // It may have ended by itself.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn join(mut incoming: TcpStream, target: u16, state: &Mutex<State>) {
    let mut state = state.lock().expect("no panic under the lock");
    match state.mode {
        Mode::Works => {
            let Ok(outgoing) = TcpStream::connect(("127.0.0.1", target)) else { return };
            for (from, to) in [(&incoming, &outgoing), (&outgoing, &incoming)] {
                let (from, to) = (from.try_clone().expect("a handle"), to.try_clone().expect("a handle"));
                thread::spawn(move || copy(from, to));
            }
            state.streams.push(outgoing);
        }
        Mode::Refuses => {
            let _ = incoming.write_all(b"HTTP/1.1 503 Slow Down\r\nContent-Length: 0\r\nConnection: close\r\n\r\n");
            // Closing at once could destroy the answer.
            let rest = incoming.try_clone().expect("a handle");
            thread::spawn(move || copy(rest, std::io::sink()));
            let _ = incoming.shutdown(Shutdown::Write);
        }
        Mode::Hangs => {}
    }
    state.streams.push(incoming);
}

fn copy(mut from: TcpStream, mut to: impl Write) {
    let mut buffer = vec![0; 64 << 10];
    while let Ok(count @ 1..) = from.read(&mut buffer) {
        if to.write_all(&buffer[..count]).is_err() {
            break;
        }
    }
    let _ = from.shutdown(Shutdown::Both);
}
