//! The counters of a proxy, and their page for Prometheus.

use std::fmt::Write;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

/// Why the proxy has closed the connection of a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// No leader has served it in time.
    NoLeader,
    /// Its link broke while its token did not allow resuming.
    NotResumable,
    /// A node has refused it.
    Refused,
    /// It left while its requests waited for a leader.
    Abandoned,
    /// It did not read its replies or messages.
    SlowClient,
    /// Its relay has panicked, for example at a broken invariant.
    InternalError,
}

const CAUSES: [Cause; 6] =
    [Cause::NoLeader, Cause::NotResumable, Cause::Refused, Cause::Abandoned, Cause::SlowClient, Cause::InternalError];

impl Cause {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Cause::NoLeader => "no_leader",
            Cause::NotResumable => "not_resumable",
            Cause::Refused => "refused",
            Cause::Abandoned => "abandoned",
            Cause::SlowClient => "slow_client",
            Cause::InternalError => "internal_error",
        }
    }
}

#[derive(Default)]
pub(crate) struct Metrics {
    open_clients: AtomicU64,
    accepted_clients: AtomicU64,
    pub(crate) refused_clients: AtomicU64,
    pub(crate) resumes: AtomicU64,
    closed: [AtomicU64; CAUSES.len()],
}

/// Counts a client as open until it is dropped.
pub(crate) struct OpenClient<'a>(&'a Metrics);

impl Drop for OpenClient<'_> {
    fn drop(&mut self) {
        self.0.open_clients.fetch_sub(1, Relaxed);
    }
}

impl Metrics {
    pub(crate) fn count_client(&self) -> OpenClient<'_> {
        self.accepted_clients.fetch_add(1, Relaxed);
        self.open_clients.fetch_add(1, Relaxed);
        OpenClient(self)
    }

    pub(crate) fn count_closed(&self, cause: Cause) {
        self.closed[cause as usize].fetch_add(1, Relaxed);
    }

    /// All metrics, in the text format of Prometheus.
    pub(crate) fn page(&self, is_ready: bool, buffered_bytes: usize) -> String {
        let mut page = String::new();
        let mut add = |name: &str, help: &str, samples: &[(String, u64)]| {
            let kind = if name.ends_with("_total") { "counter" } else { "gauge" };
            // Writing to a string cannot fail.
            let _ = writeln!(page, "# HELP kv_proxy_{name} {help}\n# TYPE kv_proxy_{name} {kind}");
            for (labels, value) in samples {
                let _ = writeln!(page, "kv_proxy_{name}{labels} {value}");
            }
        };

        for (name, help, value) in [
            ("ready", "Whether a new client would be served.", is_ready.into()),
            ("clients", "Open connections of clients.", self.open_clients.load(Relaxed)),
            ("clients_accepted_total", "Connections that were accepted.", self.accepted_clients.load(Relaxed)),
            (
                "clients_refused_total",
                "Connections beyond --max-clients, here or on the leader.",
                self.refused_clients.load(Relaxed),
            ),
            ("resumes_total", "Connections that went on over a new link.", self.resumes.load(Relaxed)),
            ("buffered_bytes", "Memory of the buffers of all clients.", buffered_bytes as u64),
        ] {
            add(name, help, &[(String::new(), value)]);
        }
        let closed =
            CAUSES.map(|cause| (format!("{{cause=\"{}\"}}", cause.name()), self.closed[cause as usize].load(Relaxed)));
        add("clients_closed_total", "Connections that the proxy could not keep open.", &closed);
        page
    }
}
