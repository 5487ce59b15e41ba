//! Receipts tell a node what became of its request to a leader that never answered.
//!
//! ```text
//!   log:  ... | RECEIPT id, note | COMMAND | ... | first entry of a later term
//!               `-- counts once this is applied    `-- no receipt for id can follow
//! ```
//!
//! An id is valid for one term, and the leader appends a receipt directly before its command. So a
//! node that applies its log sees every command that was executed for the id, and knows when there
//! can be no more. Then it can send the rest of its request to the next leader. This needs no
//! replicated state, but a node that skips entries by a checkpoint learns nothing.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes};
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio::sync::mpsc::error::TryRecvError;

use crate::planted::{self, Mistake};
use crate::types::{Entry, NodeId, Term, kind};

/// Names the receipts of one request to the leader of one term. Send it with the request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[doc(hidden)]
pub struct ReceiptId {
    term: Term,
    node: NodeId,
    /// The nonce of the process, so that it takes no receipt of an earlier one.
    nonce: u64,
    number: u64,
}

impl ReceiptId {
    /// The length of the encoding.
    pub const BYTES: usize = 32;

    /// The term whose leader may execute the request.
    pub fn term(self) -> Term {
        self.term
    }

    /// The encoding: term, node, nonce and number, each a little-endian `u64`.
    pub fn to_bytes(self) -> [u8; Self::BYTES] {
        let mut bytes = [0; Self::BYTES];
        let mut rest = &mut bytes[..];
        [self.term.get(), self.node.get(), self.nonce, self.number].into_iter().for_each(|one| rest.put_u64_le(one));
        bytes
    }

    /// The id with this encoding.
    pub fn from_bytes(bytes: &[u8; Self::BYTES]) -> ReceiptId {
        let mut rest = &bytes[..];
        let [term, node, nonce, number] = [(); 4].map(|()| rest.get_u64_le());
        ReceiptId { term: Term::new(term), node: NodeId::new(node), nonce, number }
    }
}

/// What a node learns from its log about a request to the leader.
#[derive(Clone, Debug, PartialEq, Eq)]
#[doc(hidden)]
pub enum Receipt {
    /// A command was executed for the request, and this is the note of its receipt.
    Executed(Bytes),
    /// The term has ended. No further command was executed for the request, and none will be.
    TermEnded,
    /// This node cannot tell any more: it has stopped, has diverged, or has received a checkpoint.
    Unknown,
}

/// The receipts of one request: see [`Replica::expect_receipts`](crate::Replica::expect_receipts).
#[derive(Debug)]
#[doc(hidden)]
pub struct Receipts {
    id: ReceiptId,
    leader: NodeId,
    arriving: mpsc::UnboundedReceiver<Receipt>,
    expected: Arc<Expected>,
}

impl Receipts {
    /// The id that the leader needs.
    pub fn id(&self) -> ReceiptId {
        self.id
    }

    /// The leader of the id's term.
    pub fn leader(&self) -> NodeId {
        self.leader
    }

    /// Waits for the next receipt. They come in the order of the log. Cancel safe.
    pub async fn next(&mut self) -> Receipt {
        self.arriving.recv().await.unwrap_or(Receipt::Unknown)
    }

    /// The next receipt among the entries that this node has applied, if there is one.
    pub fn try_next(&mut self) -> Option<Receipt> {
        match self.arriving.try_recv() {
            Err(TryRecvError::Empty) => None,
            receipt => Some(receipt.unwrap_or(Receipt::Unknown)),
        }
    }
}

impl Drop for Receipts {
    fn drop(&mut self) {
        self.expected.0.lock().requests.remove(&self.id.number);
    }
}

/// The requests of this process that wait for receipts.
#[derive(Debug, Default)]
pub(crate) struct Expected(Mutex<Requests>);

#[derive(Debug, Default)]
struct Requests {
    nonce: u64,
    last_number: u64,
    /// The term of the last applied entry.
    term: Term,
    requests: BTreeMap<u64, (ReceiptId, mpsc::UnboundedSender<Receipt>)>,
}

impl Expected {
    /// Begins to wait for receipts from `leader`; `None` if its term has ended already.
    pub(crate) fn add(self: &Arc<Self>, me: NodeId, leader: NodeId, term: Term) -> Option<Receipts> {
        let mut all = self.0.lock();
        if term < all.term {
            return None;
        }
        all.last_number += 1;
        let id = ReceiptId { term, node: me, nonce: all.nonce, number: all.last_number };
        let (sender, arriving) = mpsc::unbounded_channel();
        all.requests.insert(id.number, (id, sender));
        Some(Receipts { id, leader, arriving, expected: Arc::clone(self) })
    }

    /// All requests get [`Receipt::Unknown`].
    pub(crate) fn forget(&self) {
        self.0.lock().requests.clear();
    }
}

/// Finds the receipts for this process among the entries that it applies.
pub(crate) struct ReceiptReader {
    expected: Arc<Expected>,
    me: NodeId,
    /// The term of the last entry.
    term: Term,
    has_term_changed: bool,
    /// The receipt in the last entry.
    open: Option<(ReceiptId, Bytes)>,
    /// Receipts whose commands were executed, and that have not been delivered.
    executed: Vec<(ReceiptId, Bytes)>,
}

impl ReceiptReader {
    pub(crate) fn new(expected: Arc<Expected>, me: NodeId, nonce: u64) -> ReceiptReader {
        expected.0.lock().nonce = nonce;
        ReceiptReader { expected, me, term: Term::ZERO, has_term_changed: false, open: None, executed: Vec::new() }
    }

    /// This entry was applied. `is_executed` says whether the state machine got a command.
    pub(crate) fn see(&mut self, entry: &Entry, is_executed: bool) {
        // An entry of the same term at the next index is the one that its leader put there.
        let is_its_command = is_executed && entry.term() == self.term;
        if let Some(receipt) = self.open.take()
            && (is_its_command || planted::is(Mistake::ReceiptAlone))
        {
            self.executed.push(receipt);
        }
        self.has_term_changed |= entry.term() != self.term;
        self.term = entry.term();
        if entry.kind() == kind::RECEIPT {
            let payload = entry.payload();
            let id = payload.first_chunk().map(ReceiptId::from_bytes).filter(|id| id.node == self.me);
            self.open = id.map(|id| (id, payload.slice(ReceiptId::BYTES..)));
        }
    }

    /// Tells the requests what the entries since the last call have shown. Call it before the
    /// entries count as applied, so that a barrier also waits for their receipts.
    pub(crate) fn deliver(&mut self) {
        if self.executed.is_empty() && !self.has_term_changed {
            return;
        }
        let mut all = self.expected.0.lock();
        // A receiver may be about to be dropped; ignore the errors.
        for (id, note) in self.executed.drain(..) {
            if let Some((_, request)) = all.requests.get(&id.number).filter(|(expected, _)| *expected == id) {
                let _ = request.send(Receipt::Executed(note));
            }
        }
        if std::mem::take(&mut self.has_term_changed) {
            all.term = all.term.max(self.term);
            for (_, (_, request)) in all.requests.extract_if(.., |_, (id, _)| id.term < self.term) {
                let _ = request.send(Receipt::TermEnded);
            }
        }
    }

    /// The entries show nothing for certain: the state is wrong, or was replaced.
    pub(crate) fn skip(&mut self) {
        self.open = None;
        self.expected.forget();
    }
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;

    use super::*;
    use crate::planted::assert_found;
    use crate::types::{EntryId, Index, Kind};

    const ME: NodeId = NodeId::new(2);

    /// What a request in term 3 learns from entries, each with its term, its kind, and whether it
    /// is executed.
    fn learned(nonce: u64, entries: &[(u64, Kind, bool)]) -> Vec<Receipt> {
        let expected = Arc::new(Expected::default());
        let mut reader = ReceiptReader::new(expected.clone(), ME, 7);
        let mut receipts = expected.add(ME, NodeId::new(1), Term::new(3)).expect("the term has not ended");
        let payload = [&ReceiptId { nonce, ..receipts.id() }.to_bytes()[..], b"note"].concat();
        for (index, (term, kind, is_executed)) in (1..).zip(entries) {
            let id = EntryId::new(Term::new(*term), Index::new(index));
            reader.see(&Entry::encode(&mut BytesMut::new(), id, 0, *kind, &payload), *is_executed);
            reader.deliver();
        }
        std::iter::from_fn(|| receipts.arriving.try_recv().ok()).collect()
    }

    #[test]
    fn a_receipt_counts_only_with_its_command() {
        assert_found(Mistake::ReceiptAlone, "Executed", || {
            let (receipt, executed) = ((3, kind::RECEIPT, false), Receipt::Executed("note".into()));
            assert_eq!(learned(7, &[receipt]), []);
            assert_eq!(learned(7, &[receipt, (3, kind::COMMAND, false)]), []);
            assert_eq!(learned(7, &[receipt, (4, kind::COMMAND, true)]), [Receipt::TermEnded]);
            let whole = [receipt, (3, kind::COMMAND, true), (4, kind::NOOP, false)];
            assert_eq!(learned(7, &whole), [executed, Receipt::TermEnded]);
            assert_eq!(learned(8, &whole), [Receipt::TermEnded], "it is for another process");
        });
    }

    #[test]
    fn a_request_that_may_have_missed_entries_learns_nothing() {
        let expected = Arc::new(Expected::default());
        let mut reader = ReceiptReader::new(expected.clone(), ME, 7);
        let mut receipts = expected.add(ME, NodeId::new(1), Term::new(3)).expect("the term has not ended");
        reader.skip();
        let later = EntryId::new(Term::new(4), Index::new(9));
        reader.see(&Entry::encode(&mut BytesMut::new(), later, 0, kind::NOOP, b""), false);
        reader.deliver();
        assert_eq!(receipts.try_next(), Some(Receipt::Unknown));
        assert!(expected.add(ME, NodeId::new(1), Term::new(3)).is_none());
    }
}
