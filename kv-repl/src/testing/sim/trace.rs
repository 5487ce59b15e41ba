//! Writes a trace of a run: one line for each event, with its simulated time and node.
//!
//! ```text
//!     3.214567  node 2  from 1: AppendEntries in 5 after 5:17 [5:18] committed 17
//!     3.214567  node 2  2.1 Follower in 5 last 18 durable 17 committed 17 applied 17
//!     3.280003  node 1  the node is no longer the leader term=5
//! ```
//!
//! The lines are `tracing` events, from the simulator and from the nodes' own log messages.

use std::cell::Cell;
use std::fmt::{self, Write as _};
use std::io::Write;
use std::time::Duration;

use parking_lot::Mutex;
use tracing::field::{Field, Visit};
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Level, Metadata, Subscriber, enabled, trace};

use super::{Report, Settings, Simulation, Workload, run};
use crate::driver::peers::connection::PeerEvent;
use crate::testing::summary;

thread_local! {
    /// The simulated time and the node of the present event. A run has only one thread.
    static CONTEXT: Cell<(Duration, Option<usize>)> = const { Cell::new((Duration::ZERO, None)) };
}

/// Runs one seed as [`run`] does, and writes a trace to `output`. It has one line for each message
/// that arrives, new state of a node, fault, client request and log message of a node. A line
/// begins with the simulated time in seconds, and the node.
///
/// # Panics
///
/// If a check fails, as [`run`] does. The trace is complete by then.
pub fn run_traced<W: Workload>(
    workload: W,
    seed: u64,
    settings: &Settings,
    output: impl Write + Send + 'static,
) -> Report {
    traced(Level::TRACE, output, || run(workload, seed, settings))
}

/// Calls a function that runs a [`Cluster`](super::Cluster), and writes the lines of its trace up
/// to a level.
pub fn traced<T>(level: Level, output: impl Write + Send + 'static, run: impl FnOnce() -> T) -> T {
    tracing::subscriber::with_default(Lines { level, output: Mutex::new(output) }, run)
}

/// Sets the time and node of the next lines.
pub(super) fn set_context(now: Duration, node: Option<usize>) {
    CONTEXT.set((now, node));
}

/// Traces a message or a change of connection that reaches a node.
pub(super) fn arrival(now: Duration, node: usize, event: &PeerEvent) {
    set_context(now, Some(node));
    if !enabled!(Level::TRACE) {
        return;
    }
    match event {
        PeerEvent::Message { from, message } => trace!("from {}: {}", from.id, summary(message)),
        PeerEvent::Connected { peer, .. } => trace!("connected to {peer}"),
        PeerEvent::Disconnected { peer } => trace!("disconnected from {peer}"),
        PeerEvent::Unreachable { peer } => trace!("cannot connect to {peer}"),
        _ => {}
    }
}

impl<W: Workload> Simulation<W> {
    /// Traces the state of a node if it has changed.
    pub(super) fn trace_state(&mut self, node: usize) {
        if enabled!(Level::TRACE) {
            let machine = &mut self.machines[node];
            let state = machine.describe();
            if machine.traced != state {
                trace!("{state}");
                machine.traced = state;
            }
        }
    }
}

/// Writes a line for each event. Spans are left out, since the line names the node already.
struct Lines<O> {
    level: Level,
    output: Mutex<O>,
}

impl<O: Write + Send + 'static> Subscriber for Lines<O> {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        let is_ours = metadata.target().starts_with("kv_") || metadata.target().starts_with("simulation");
        is_ours && !metadata.is_span() && *metadata.level() <= self.level
    }

    fn event(&self, event: &Event<'_>) {
        let (at, node) = CONTEXT.get();
        let node = node.map_or(String::new(), |node| format!("node {}", node + 1));
        let mut line = Line(format!("{:>12.6}  {node:6} ", at.as_secs_f64()));
        event.record(&mut line);
        line.0.push('\n');
        // A failed write of the trace must not change the run.
        let _ = self.output.lock().write_all(line.0.as_bytes());
    }

    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}

    fn record_follows_from(&self, _: &Id, _: &Id) {}

    fn enter(&self, _: &Id) {}

    fn exit(&self, _: &Id) {}
}

/// The message of an event, and its other fields as `name=value`.
struct Line(String);

impl Visit for Line {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        let written =
            if field.name() == "message" { write!(self.0, " {value:?}") } else { write!(self.0, " {field}={value:?}") };
        written.expect("writing to a string cannot fail");
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    #[derive(Clone, Default)]
    struct Shared(Arc<Mutex<Vec<u8>>>);

    impl Write for Shared {
        fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
            self.0.lock().extend_from_slice(bytes);
            Ok(bytes.len())
        }

        fn flush(&mut self) -> std::io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn a_line_has_time_node_message_and_fields() {
        let output = Shared::default();
        tracing::subscriber::with_default(Lines { level: Level::TRACE, output: Mutex::new(output.clone()) }, || {
            set_context(Duration::from_micros(3_214_567), Some(1));
            trace!(term = 5, "became leader");
            set_context(Duration::from_secs(12), None);
            trace!("done");
            trace!(target: "other", "not shown");
        });
        let text = String::from_utf8(output.0.lock().clone()).expect("text");
        assert_eq!(text, "    3.214567  node 2  became leader term=5\n   12.000000          done\n");
    }
}
