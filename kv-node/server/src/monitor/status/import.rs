//! What a node shows of an unfinished import.

use kv_node_rdb::position::{POSITION_KEY, Position, Stage};
use kv_node_util::units::{show_bytes, show_seconds};
use kv_store::Space;
use serde::{Deserialize, Serialize};

use crate::node::Node;
use crate::replication::backend::wall_clock_ms;

/// All values of [`ImportStatus::state`].
pub(crate) const STATES: [&str; 5] = ["loading", "following", "copying", "finishing", "failed"];
/// A running importer writes its position much more often.
const IDLE_S_MAX: u64 = 60;

/// An unfinished `kv-node import`, in
/// [`NodeStatus::import`](crate::monitor::status::NodeStatus::import).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ImportStatus {
    /// `loading`, `following`, `copying`, `finishing` or `failed`.
    pub state: String,
    /// How far it was behind the replication stream of Redis at its last report.
    pub lag_bytes: Option<u64>,
    /// The seconds since that report, by the clocks of importer and node.
    pub idle_s: Option<u64>,
}

impl ImportStatus {
    pub(crate) fn of(node: &Node) -> Option<ImportStatus> {
        let stored = node.backend.with_state(|state| Some(state.get_in(Space::SYSTEM, POSITION_KEY)?.value_bytes()));
        let unknown = || Position { stage: Stage::Loading, ..Position::default() };
        let Position { stage, sent_ms, lag_bytes, .. } = Position::decode(&stored?).unwrap_or_else(unknown);
        let state = match stage {
            _ if stage.is_loading() => "loading",
            Stage::Copying { .. } => "copying",
            Stage::Releasing => "finishing",
            Stage::Failed => "failed",
            _ => "following",
        };
        let idle_s = sent_ms.map(|sent_ms| wall_clock_ms().saturating_sub(sent_ms) / 1000);
        Some(ImportStatus { state: state.to_owned(), lag_bytes, idle_s })
    }

    pub(crate) fn is_abandoned(&self) -> bool {
        self.state == "failed" || self.idle_s.is_some_and(|idle_s| idle_s > IDLE_S_MAX)
    }

    /// The message of its condition.
    pub(crate) fn message(&self) -> String {
        let lag = self.lag_bytes.map(|bytes| format!(", lag {}", show_bytes(bytes))).unwrap_or_default();
        let expiry = if self.state == "copying" { "" } else { " Keys may not expire until it ends." };
        match self.idle_s.filter(|_| self.is_abandoned()) {
            None => format!("an import is unfinished ({}{lag}).{expiry}", self.state),
            Some(idle_s) => format!(
                "an import has stopped {} ago ({}{lag}).{expiry} Run it again, or end it with kv-node import --finish",
                show_seconds(idle_s),
                self.state
            ),
        }
    }
}
