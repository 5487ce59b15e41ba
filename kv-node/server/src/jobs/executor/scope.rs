//! Carries out the action of one request on a draft.

use std::time::{Duration, Instant};

use bytes::Bytes;
use kv_node_resp::Frame;
use kv_store::{Outcome, Space};
use tokio::runtime::Handle;

use super::draft::Draft;
use crate::command::spec::{CommandError, Flags, Request};
use crate::command::{CountedView, Derive, Read, Report, Scope, SessionAction, Write};
use crate::jobs::Work;
use crate::node::Node;
use crate::replication::errors;

/// After waiting this long for other nodes, a job does without them, because all other jobs wait
/// too.
const WAIT_TIME_MAX: Duration = Duration::from_millis(500);

/// A limit of the server has refused a command, with this error.
pub(super) struct Limit(pub(super) Frame);

/// The scope of a request in a job.
pub(super) struct OnDraft<'a> {
    pub(super) node: &'a Node,
    pub(super) draft: &'a mut Draft,
    pub(super) space: Space,
    pub(super) request: Request<'a>,
}

impl Scope for OnDraft<'_> {
    type Output = Result<Option<Frame>, Limit>;

    const IS_JOB: bool = true;

    fn reply(&mut self, reply: Frame) -> Self::Output {
        Ok(Some(reply))
    }

    fn report(&mut self, report: Report) -> Self::Output {
        self.reply(report())
    }

    fn write(&mut self, write: Write) -> Self::Output {
        self.apply(write.op).map(write.reply).map(Some)
    }

    fn read(&mut self, read: Read) -> Self::Output {
        if self.draft.traces_reads && self.request.has_flag(Flags::READONLY) {
            self.request.keys().iter().flatten().for_each(|key| self.draft.traced_reads.add(key));
        }
        Ok(Some(self.look(read)))
    }

    fn derive(&mut self, derive: Derive, _: impl FnOnce() -> Work) -> Self::Output {
        let (ops, reply) = (derive.write)(self.look(derive.read)).map_err(|error| Limit(error.into_frame()))?;
        for op in ops {
            self.apply(op)?;
            // Small ops can store a lot. The caller sees the excess and discards the job.
            if self.draft.excess().is_some() {
                break;
            }
        }
        Ok(Some(reply))
    }

    fn execute(&mut self, _: Work) -> Self::Output {
        Ok(None)
    }

    fn session(&mut self, _: SessionAction) -> Self::Output {
        Ok(None)
    }

    fn refuse(&mut self, error: CommandError) -> Self::Output {
        if error.is_limit() { Err(Limit(error.into_frame())) } else { self.reply(error.into_frame()) }
    }
}

impl OnDraft<'_> {
    fn apply(&mut self, op: Bytes) -> Result<Outcome, Limit> {
        let request = self.request;
        let outcome = match request.only_key() {
            Some(key) => self.draft.apply(op, self.space, || [key.clone()]),
            None => self.draft.apply(op, self.space, || request.keys().unwrap_or_default()),
        };

        match outcome {
            limit @ (Outcome::OutOfMemory | Outcome::SpaceFull(_) | Outcome::TooLarge | Outcome::Invalid) => {
                Err(Limit(errors::reply_to_write(limit)))
            }
            outcome => Ok(outcome),
        }
    }

    fn look(&mut self, mut read: Read) -> Frame {
        let draft = &mut *self.draft;
        let request = self.request;
        // A read that can be logged looks only at the keys that its request names.
        if let Some(key) = request.only_key().filter(|_| read.can_be_logged()) {
            draft.read(read.space, key.clone());
        } else if let Some(keys) = read.keys(request) {
            keys.into_iter().for_each(|key| draft.read(read.space, key));
        } else {
            draft.read_all(read.space);
        }
        for key in read.system_keys(request, draft.state()) {
            draft.read(Space::SYSTEM, key.into());
        }
        if let Some(preparation) = read.preparation.take().filter(|_| draft.waited < WAIT_TIME_MAX) {
            let started = Instant::now();
            Handle::current().block_on(preparation);
            draft.waited += started.elapsed();
        }
        read.run(&CountedView::new(draft.state(), self.node))
    }
}
