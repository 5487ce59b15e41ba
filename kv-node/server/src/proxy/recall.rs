//! Gets from another member what this node lacks to resume the client of a proxy.
//!
//! Recent notes and messages are in no checkpoint. So a node that has just loaded one, after a
//! restart or to catch up, lacks those before it. All members keep the same ones, so the first
//! complete answer counts.
//!
//! ```text
//! answer          := 1  body  |  0 (the member lacks some too)  |  no bytes (it cannot tell now)
//! call for notes  := 29  owner:u64  last:u64
//! its body        := bytes(note)...
//! note            := that of a receipt  |  8 x 255  request:u64  label:14 x u8  whole outcome
//! ```

use std::time::Duration;

use bytes::{BufMut, Bytes};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use kv_node_proxy::frame::{Fields, Malformed, put_bytes};
use kv_repl::unstable::{Note, notes_of};
use kv_store::unstable::description::whole_outcome;
use kv_store::{Index, Outcome};
use tokio::time::timeout;

use crate::node::calls;
use crate::planted::{self, Mistake};
use crate::replication::Replication;
use crate::replication::backend::CallRefused;

/// Most recalls that a node makes or answers at a time. Thousands of clients may resume at once,
/// and an answer may be large.
pub(crate) const RECALLS_COUNT_MAX: usize = 16;
const CALL_TIME_MAX: Duration = Duration::from_secs(2);
const INCOMPLETE: u8 = 0;
const COMPLETE: u8 = 1;
/// The note of a receipt begins with the number of a request, which is lower.
const OUTCOME_MARK: [u8; 8] = [u8::MAX; 8];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RecallError {
    /// No reachable member has all of it.
    Missing,
    /// A member that may have it has not answered. The caller can retry.
    Unanswered,
}

impl Replication {
    /// Sends a call to all other members, and returns the body of the first complete answer.
    pub(crate) async fn recall(&self, call: Bytes) -> Result<Bytes, RecallError> {
        if planted::is(Mistake::ClosedWithoutRecall) {
            return Err(RecallError::Missing);
        }

        let _permit = self.recall_permits.acquire().await.expect("it is never closed");
        let ask = |id| timeout(CALL_TIME_MAX, self.backend.call_node(id, call.clone()));
        let mut answers: FuturesUnordered<_> = self.backend.status().peers.iter().map(|peer| ask(peer.id)).collect();

        // If no member is reachable, this node may be the one that is cut off.
        let mut is_missing = answers.is_empty();
        let mut is_unanswered = false;
        while let Some(answer) = answers.next().await {
            match answer {
                Ok(Ok(answer)) if answer.first() == Some(&COMPLETE) => return Ok(answer.slice(1..)),
                Ok(Ok(answer)) if answer.first() == Some(&INCOMPLETE) => is_missing = true,
                Ok(Err(CallRefused::NotSent)) => {}
                _ => is_unanswered = true,
            }
        }
        Err(if is_missing && !is_unanswered { RecallError::Missing } else { RecallError::Unanswered })
    }

    /// Answers a [recall](Self::recall), once this node has applied all that the caller has.
    /// `write_body` returns `None` if something is missing here too.
    pub(crate) async fn answer_recall(&self, write_body: impl FnOnce(&mut Vec<u8>) -> Option<()>) -> Bytes {
        let Ok(_permit) = self.recall_permits.try_acquire() else { return Bytes::new() };
        if self.backend.barrier().await.is_err() {
            return Bytes::new();
        }

        let mut answer = vec![COMPLETE];
        match write_body(&mut answer) {
            Some(()) => answer.into(),
            None => Bytes::from_static(&[INCOMPLETE]),
        }
    }

    /// The notes of an owner's commands after the entry `last`, from this node or another member.
    /// No further command may be under way for the owner.
    pub(crate) async fn notes_after(&self, owner: u64, last: Index) -> Result<Vec<Note<Outcome>>, RecallError> {
        if let Some(notes) = self.backend.replica().and_then(|replica| notes_of(replica, owner, last)) {
            return Ok(notes);
        }

        let mut call = vec![calls::KEPT_NOTES];
        call.put_u64_le(owner);
        call.put_u64_le(last.get());
        let body = self.recall(call.into()).await?;
        let next_note = |fields: &mut Fields<'_>| decode_note(body.slice_ref(fields.bytes()?)).ok_or(Malformed);
        Fields(&body).all(next_note).map_err(|_| RecallError::Missing)
    }

    pub(crate) async fn answer_about_notes(&self, call: &[u8]) -> Bytes {
        self.answer_recall(|body| {
            let mut fields = Fields(call);
            let owner = fields.number().ok()?;
            let last = Index::new(fields.number().ok()?);

            for note in notes_of(self.backend.replica()?, owner, last)? {
                put_bytes(body, &encode_note(note));
            }
            Some(())
        })
        .await
    }
}

fn encode_note(note: Note<Outcome>) -> Bytes {
    match note {
        Note::Receipt(note) => note,
        Note::Outcome { request, label, outcome } => {
            let mut bytes = [&OUTCOME_MARK[..], &request.to_le_bytes(), &label].concat();
            whole_outcome::encode(&outcome, &mut bytes);
            bytes.into()
        }
    }
}

fn decode_note(note: Bytes) -> Option<Note<Outcome>> {
    let Some(rest) = note.strip_prefix(&OUTCOME_MARK) else { return Some(Note::Receipt(note)) };
    let (request, rest) = rest.split_first_chunk()?;
    let (label, rest) = rest.split_first_chunk()?;
    let outcome = whole_outcome::decode(&note.slice_ref(rest))?;
    Some(Note::Outcome { request: u64::from_le_bytes(*request), label: *label, outcome })
}
