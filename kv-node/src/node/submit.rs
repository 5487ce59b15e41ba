//! What commands need of the replicated store beside the data: its feature level, and its clock.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use kv_store::{Index, Op, Outcome};
use tokio::time::{Instant, sleep};

use crate::node::{Node, errors};
use crate::resp::Frame;

/// How long ops wait for the cluster's feature level: a new cluster raises it right after its
/// start.
pub(crate) const LEVEL_TIME_MAX: Duration = Duration::from_secs(2);
pub(crate) const LEVEL_PAUSE: Duration = Duration::from_millis(5);
/// The feature level of the store from which a transaction says how the memory limit applies to it.
pub(crate) const LEVEL_OF_WHOLE_UNITS: u16 = 4;

const TOO_NEW: &str = "ERR this command is not available until the rolling upgrade is complete: 'kv-node status' shows \
     which node is not upgraded yet; nothing was written";

impl Node {
    /// Replicates ops in this order, which were checked against the users of this version. Returns
    /// an outcome or an error reply for each. The outcome is [`Outcome::OtherRules`] if others were
    /// in force: then this is that of all later ones too.
    pub(crate) async fn submit(&self, mut ops: Vec<Bytes>, users: Index) -> Vec<Result<Outcome, Frame>> {
        if ops.is_empty() {
            return Vec::new();
        }
        let levels: Vec<u16> = ops.iter().map(|op| Op::level_of(op)).collect();
        let needed = levels.iter().copied().max().unwrap_or(1);
        let present = if needed > self.level.load(Relaxed) { self.wait_for_level(needed).await } else { needed };
        let mut levels_left = levels.iter();
        ops.retain(|_| levels_left.next().is_some_and(|level| *level <= present));
        if users != Index::ZERO {
            ops.iter_mut().for_each(|op| *op = Op::encode_under(users, op).into());
        }
        let mut outcomes = self.backend.submit(ops).await.into_iter();
        let outcome = |level| {
            if level > present {
                return Err(Frame::error(TOO_NEW));
            }
            let outcome = outcomes.next().expect("one outcome for each op");
            outcome.map_err(|error| errors::write_error(self, error))
        };
        levels.into_iter().map(outcome).collect()
    }

    /// Advances the replicated clock. Only an entry can say that time has passed, and this one
    /// changes nothing else.
    pub(crate) async fn advance_clock(&self, users: Index) -> Result<(), Frame> {
        let op = Op::Get { key: b"" }.encode().expect("within all limits");
        self.submit(vec![op.into()], users).await.remove(0).map(drop)
    }

    /// Whether the cluster's store has this feature level.
    pub(crate) fn has_level(&self, needed: u16) -> bool {
        self.level.load(Relaxed) >= needed || self.read_level() >= needed
    }

    fn read_level(&self) -> u16 {
        let present = self.backend.level();
        self.level.fetch_max(present, Relaxed);
        present
    }

    /// The feature level of the cluster's store, as soon as it is the needed one or a moment has
    /// passed.
    async fn wait_for_level(&self, needed: u16) -> u16 {
        let until = Instant::now() + LEVEL_TIME_MAX;
        loop {
            let present = self.read_level();
            if present >= needed || Instant::now() >= until {
                return present;
            }
            sleep(LEVEL_PAUSE).await;
        }
    }
}
