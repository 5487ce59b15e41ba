//! An import in the background, and a relay that holds it at a chosen request.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex};

use rustix::process::Signal;
use tempfile::NamedTempFile;

use crate::cluster::{PATIENCE, Process, eventually, kv_node};

/// A `kv-node import` in the background. Dropping it kills it.
pub(crate) struct Importer {
    child: Process,
    log: NamedTempFile,
}

impl Importer {
    pub(crate) fn start(address: &str, arguments: &[&str]) -> Importer {
        let log = NamedTempFile::new_in(env!("CARGO_TARGET_TMPDIR")).expect("a file");
        let output = || File::options().append(true).open(log.path()).expect("opened");
        let mut command = Command::new(kv_node());
        command.args(["import", "--addr", address]).args(arguments);
        Importer { child: Process::start(command.stdin(Stdio::null()).stdout(output()).stderr(output())), log }
    }

    pub(super) fn signal(&self, signal: Signal) {
        self.child.signal(signal);
    }

    pub(super) fn has_ended(&mut self) -> bool {
        self.child.exit_status().is_some()
    }

    /// Waits for its end, and returns its exit code.
    pub(super) fn await_end(&mut self) -> Option<i32> {
        self.child.await_exit().code()
    }

    pub(super) fn printed(&self) -> String {
        fs::read_to_string(self.log.path()).expect("text")
    }

    pub(crate) fn await_text(&mut self, text: &str) {
        eventually(text, || {
            let has_ended = self.has_ended();
            let printed = self.printed();
            assert!(printed.contains(text) || !has_ended, "the import has ended without {text:?}");
            if printed.contains(text) { Ok(()) } else { Err(printed) }
        });
    }
}

/// Ends the writer also if the test fails.
pub(super) struct Stop<'a>(pub(super) &'a AtomicBool);

impl Drop for Stop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Relaxed);
    }
}

/// Passes connections on to a Redis.
pub(super) struct Tap {
    port: u16,
    trap: Arc<Mutex<Option<Trap>>>,
}

/// A text, and where to tell that a request has it.
type Trap = (&'static str, Sender<Held>);
/// The request waits until this is dropped.
pub(super) type Held = Sender<()>;

impl Tap {
    pub(super) fn to(redis_port: u16) -> Tap {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let tap = Tap { port: listener.local_addr().expect("bound").port(), trap: Arc::default() };
        let trap = Arc::downgrade(&tap.trap);
        std::thread::spawn(move || {
            while let (Ok((near, _)), Some(trap)) = (listener.accept(), trap.upgrade()) {
                let Ok(far) = TcpStream::connect(("127.0.0.1", redis_port)) else { continue };
                let [near_out, far_in] = [&near, &far].map(|stream| stream.try_clone().expect("a descriptor"));
                let trap = Arc::downgrade(&trap);
                std::thread::spawn(move || pass(far_in, near_out, |_| {}));
                std::thread::spawn(move || {
                    pass(near, far, |bytes| trap.upgrade().iter().for_each(|trap| hold(trap, bytes)))
                });
            }
        });
        tap
    }

    pub(super) fn url(&self) -> String {
        format!("redis://127.0.0.1:{}", self.port)
    }

    /// Starts an import, and waits until it sends a request with this text.
    pub(super) fn hold_at(&self, text: &'static str, start: impl FnOnce() -> Importer) -> (Importer, Held) {
        let (tell, told): (_, Receiver<Held>) = channel();
        *self.trap.lock().expect("no panic") = Some((text, tell));
        let importer = start();
        let held = told.recv_timeout(PATIENCE).unwrap_or_else(|_| panic!("it does not send {text}"));
        (importer, held)
    }
}

impl Drop for Tap {
    fn drop(&mut self) {
        // The listener ends with its next connection.
        self.trap = Arc::default();
        drop(TcpStream::connect(("127.0.0.1", self.port)));
    }
}

fn pass(mut from: TcpStream, mut to: TcpStream, look: impl Fn(&[u8])) {
    let (mut buffer, _) = (vec![0; 1 << 16], to.set_nodelay(true));
    while let Ok(count @ 1..) = from.read(&mut buffer) {
        look(&buffer[..count]);
        if to.write_all(&buffer[..count]).is_err() {
            break;
        }
    }
    // It may have been closed by its other end.
    let _ = to.shutdown(Shutdown::Write);
}

fn hold(trap: &Mutex<Option<Trap>>, bytes: &[u8]) {
    let has_text = |(text, _): &mut Trap| bytes.windows(text.len()).any(|window| window == text.as_bytes());
    let Some((_, tell)) = trap.lock().expect("no panic").take_if(has_text) else { return };
    let (held, released) = channel();
    if tell.send(held).is_ok() {
        released.recv().expect_err("nothing is sent");
    }
}
