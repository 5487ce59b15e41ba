//! How far the move of a shard is. Only its leader knows this.

use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    pub step: Step,
    /// How many of the shard's keys this step has passed.
    pub percent: u8,
    pub keys_copied: u64,
    pub bytes_sent: u64,
    /// Keys in which the comparison found a difference. They were copied again.
    pub keys_repaired: u64,
    /// How long the requests for the slots waited, at the end.
    pub paused_ms: Option<u64>,
    /// What it waits for, or why the last attempt has failed.
    pub obstacle: Option<String>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Step {
    #[default]
    Starting,
    Copying,
    Comparing,
    Switching,
}

impl Step {
    pub fn name(self) -> &'static str {
        match self {
            Step::Starting => "starting",
            Step::Copying => "copying",
            Step::Comparing => "comparing",
            Step::Switching => "switching",
        }
    }
}
