//! A connection between two nodes that can be cut: a relay on loopback, one for each direction in
//! which nodes connect.
//!
//! When it is cut, it closes all connections through it, and closes new ones at once.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

pub struct Relay {
    from: usize,
    to: usize,
    port: u16,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    cut: bool,
    faults: Arc<Mutex<Faults>>,
    streams: Vec<TcpStream>,
}

/// What happens to the bytes of open connections.
#[derive(Default)]
struct Faults {
    is_slow: bool,
    refused_text: Option<&'static str>,
    refusals_count: usize,
}

impl Relay {
    /// Relays what node `from` sends to node `to`, which listens on `target`.
    pub fn start(from: usize, to: usize, target: u16) -> Relay {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let port = listener.local_addr().expect("a bound address").port();
        let state = Arc::new(Mutex::new(State::default()));
        let shared = state.clone();
        thread::spawn(move || {
            for incoming in listener.incoming().map_while(Result::ok) {
                join(incoming, target, &shared);
            }
        });
        Relay { from, to, port, state }
    }

    pub fn port(&self) -> u16 {
        self.port
    }

    pub fn joins(&self, one: usize, other: usize) -> bool {
        (self.from, self.to) == (one, other) || (self.from, self.to) == (other, one)
    }

    pub fn is_from(&self, node: usize) -> bool {
        self.from == node
    }

    pub fn cut(&self) {
        self.state.lock().expect("no panic under the lock").cut = true;
        self.reset();
    }

    /// Closes the present connections.
    pub fn reset(&self) {
        let mut state = self.state.lock().expect("no panic under the lock");
        for stream in state.streams.drain(..) {
            // The peer may have closed it already.
            let _ = stream.shutdown(Shutdown::Both);
        }
    }

    /// From now on it passes a megabyte a second.
    pub fn slow_down(&self) {
        self.with_faults(|faults| faults.is_slow = true);
    }

    /// From now on it closes a connection instead of passing on a small message with this text.
    pub fn refuse(&self, text: Option<&'static str>) {
        self.with_faults(|faults| faults.refused_text = text);
    }

    pub fn refusals_count(&self) -> usize {
        self.with_faults(|faults| faults.refusals_count)
    }

    fn with_faults<T>(&self, work: impl FnOnce(&mut Faults) -> T) -> T {
        let state = self.state.lock().expect("no panic under the lock");
        work(&mut state.faults.lock().expect("no panic under the lock"))
    }

    pub fn heal(&self) {
        self.state.lock().expect("no panic under the lock").cut = false;
    }
}

fn join(incoming: TcpStream, target: u16, state: &Mutex<State>) {
    let mut state = state.lock().expect("no panic under the lock");
    if state.cut {
        return;
    }
    let Ok(outgoing) = TcpStream::connect(("127.0.0.1", target)) else { return };
    for (from, to) in [(&incoming, &outgoing), (&outgoing, &incoming)] {
        // Otherwise the relay would delay small packets, and slow down the cluster.
        to.set_nodelay(true).expect("an open socket");
        let (from, to) = (from.try_clone().expect("a handle"), to.try_clone().expect("a handle"));
        let faults = state.faults.clone();
        thread::spawn(move || copy(from, to, &faults));
    }
    state.streams.extend([incoming, outgoing]);
}

fn copy(mut from: TcpStream, mut to: TcpStream, faults: &Mutex<Faults>) {
    let mut buffer = vec![0; 64 << 10];
    while let Ok(count @ 1..) = from.read(&mut buffer) {
        let mut faults = faults.lock().expect("no panic under the lock");
        if faults.refused_text.is_some_and(|text| String::from_utf8_lossy(&buffer[..count]).contains(text)) {
            faults.refusals_count += 1;
            break;
        }
        let is_slow = faults.is_slow;
        drop(faults);
        if is_slow {
            thread::sleep(Duration::from_micros(count as u64));
        }
        if to.write_all(&buffer[..count]).is_err() {
            break;
        }
    }
    let _ = from.shutdown(Shutdown::Both);
    let _ = to.shutdown(Shutdown::Both);
}
