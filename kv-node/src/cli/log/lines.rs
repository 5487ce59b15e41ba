//! Writes log lines to standard error without ever blocking the node.
//!
//! The program that reads them may end or hang, or its disk may be full. None of that may stop or
//! delay a node, so a separate thread writes the lines. Lines that it cannot write are counted, and
//! the next line that gets through says how many are missing. (The crate tracing-appender does the
//! same, but prints to standard output when its queue is full at exit, and panics if that is
//! closed.)

use std::io::{self, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread;
use std::time::Duration;

use super::LogFormat;

/// Most lines that wait for the thread.
const WAITING_MAX: usize = 4096;
/// How long the program waits at exit for the last lines to be written.
const LAST_WITHIN: Duration = Duration::from_secs(1);

/// The queue of lines. Writing to it never blocks and never fails.
#[derive(Clone, Debug)]
pub(in crate::cli) struct Lines {
    format: LogFormat,
    queue: SyncSender<Message>,
    lost: Arc<AtomicU64>,
}

#[derive(Debug)]
enum Message {
    Line(Vec<u8>),
    /// The thread drops this when it has written all lines before it.
    End(#[expect(dead_code, reason = "the drop is the signal")] SyncSender<()>),
}

impl Lines {
    /// Starts the thread, which writes to `out`.
    pub(super) fn start(out: impl Write + Send + 'static, format: LogFormat) -> io::Result<Lines> {
        let (queue, lines) = sync_channel(WAITING_MAX);
        let lost = Arc::new(AtomicU64::new(0));
        let counter = lost.clone();
        let run = move || write_all(&lines, out, format, &counter);
        thread::Builder::new().name("kv-log-lines".to_owned()).spawn(run)?;
        Ok(Lines { format, queue, lost })
    }

    /// Writes a last line, if one is given, and waits a moment until all lines are written.
    pub(in crate::cli) fn finish(&self, last: Option<String>) {
        if let Some(last) = last {
            self.push(self.format.line(&last).into_bytes());
        }
        let (end, ended) = sync_channel(0);
        if self.queue.try_send(Message::End(end)).is_ok() {
            // Nothing is ever sent: this returns when the thread drops the sender, or after the
            // timeout.
            let _ = ended.recv_timeout(LAST_WITHIN);
        }
    }

    fn push(&self, line: Vec<u8>) {
        if self.queue.try_send(Message::Line(line)).is_err() {
            self.lost.fetch_add(1, Ordering::Relaxed);
        }
    }
}

impl Write for Lines {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.push(line.to_vec());
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn write_all(lines: &Receiver<Message>, mut out: impl Write, format: LogFormat, lost: &AtomicU64) {
    for message in lines {
        let Message::Line(line) = message else { continue };
        let missing = lost.swap(0, Ordering::Relaxed);
        let written = match missing {
            0 => Ok(()),
            count => {
                let text = format!("{count} log lines were dropped: they could not be written");
                out.write_all(format.line(&text).as_bytes())
            }
        };
        if written.and_then(|()| out.write_all(&line)).is_err() {
            lost.fetch_add(missing + 1, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{Sender, channel};
    use std::sync::{Condvar, Mutex};

    use super::*;

    /// Controls how the reader of the log behaves. What it has read is sent to the test.
    #[derive(Default)]
    struct Gate {
        state: Mutex<State>,
        changed: Condvar,
    }

    #[derive(Clone, Copy, Default, PartialEq)]
    enum State {
        #[default]
        Open,
        Broken,
        Stuck,
    }

    struct Out(Arc<Gate>, Sender<String>);

    impl Gate {
        fn set(&self, state: State) {
            *self.state.lock().unwrap() = state;
            self.changed.notify_all();
        }
    }

    impl Write for Out {
        fn write(&mut self, data: &[u8]) -> io::Result<usize> {
            let state = self.0.state.lock().unwrap();
            let state = self.0.changed.wait_while(state, |state| *state == State::Stuck).unwrap();
            if *state == State::Broken {
                return Err(io::ErrorKind::BrokenPipe.into());
            }
            drop(self.1.send(String::from_utf8_lossy(data).into_owned()));
            Ok(data.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    fn start() -> (Lines, Arc<Gate>, Receiver<String>) {
        let (gate, (sender, received)) = (Arc::new(Gate::default()), channel());
        (Lines::start(Out(gate.clone(), sender), LogFormat::Text).expect("a thread"), gate, received)
    }

    #[test]
    fn lines_lost_to_a_broken_pipe_are_counted() {
        let (mut lines, gate, received) = start();
        lines.write_all(b"first\n").expect("always taken");
        lines.finish(None);
        gate.set(State::Broken);
        (0..5).for_each(|_| lines.write_all(b"lost\n").expect("always taken"));
        lines.finish(None);
        gate.set(State::Open);
        lines.finish(Some("last".to_owned()));
        let all: String = received.try_iter().collect();
        assert_eq!(all, "first\n5 log lines were dropped: they could not be written\nlast\n");
    }

    #[test]
    fn a_reader_that_hangs_blocks_no_writer() {
        let (mut lines, gate, received) = start();
        gate.set(State::Stuck);
        let count = WAITING_MAX + 100;
        (0..count).for_each(|_| lines.write_all(b"line\n").expect("always taken"));
        lines.finish(None);
        gate.set(State::Open);
        // Each text is a line, or says how many lines are missing before it.
        let next = || {
            let text = received.recv_timeout(Duration::from_secs(60)).expect("it is written");
            text.split_once(' ').map_or(1, |(number, _)| number.parse::<usize>().expect("how many"))
        };
        let mut accounted = (0..WAITING_MAX).map(|_| next()).sum::<usize>();
        // The queue has room again for one more line. If the missing ones have not been reported
        // yet, it reports them.
        lines.write_all(b"last\n").expect("always taken");
        while accounted < count + 1 {
            accounted += next();
        }
        assert_eq!(accounted, count + 1);
    }
}
