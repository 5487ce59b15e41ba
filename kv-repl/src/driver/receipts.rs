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
//!
//! A request may also come from outside the cluster. Then no node waits for its receipts, and each
//! [keeps their notes](super::kept_notes) for a while.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use bytes::{Buf, BufMut, Bytes};
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio::sync::mpsc::error::TryRecvError;

use crate::driver::kept_notes::{Executed, KeptNotes};
use crate::driver::ownership::Ownership;
use crate::planted::{Mistake, rule};
use crate::types::{Entry, Index, NodeId, Term, kind};

/// Stands for the node in the id of a request from outside the cluster. No node has this id.
const OUTSIDE: NodeId = NodeId::new(0);

/// Names the receipts of one request to the leader of one term. Send it with the request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ReceiptId {
    term: Term,
    node: NodeId,
    /// The nonce of the process, so that it takes no receipt of an earlier one; or the owner.
    nonce: u64,
    number: u64,
}

impl ReceiptId {
    /// The length of the encoding.
    pub const BYTES: usize = 32;

    /// The id of a request from outside the cluster. Its owner must have the results of all its
    /// requests with lower numbers: see [`notes_of`](crate::unstable::notes_of).
    pub fn of_owner(term: Term, owner: u64, number: u64) -> ReceiptId {
        ReceiptId { term, node: OUTSIDE, nonce: owner, number }
    }

    /// The owner, if the request is from outside the cluster.
    pub fn owner(self) -> Option<u64> {
        (self.node == OUTSIDE).then_some(self.nonce)
    }

    /// The term whose leader may execute the request.
    pub fn term(self) -> Term {
        self.term
    }

    /// The node that waits for the receipts.
    pub(crate) fn node(self) -> NodeId {
        self.node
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
pub enum Receipt {
    /// A command was executed for the request, and this is the note of its receipt.
    Executed(Bytes),
    /// The term has ended. No further command was executed for the request, and none will be.
    TermEnded,
    /// This node cannot tell any more: it has stopped, has diverged, or has received a checkpoint.
    /// Or a command has failed, so its note, which was written before, may be wrong.
    Unknown,
}

/// The receipts of one request: see
/// [`Replica::expect_receipts`](crate::unstable::ReplicaExt::expect_receipts).
#[derive(Debug)]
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

/// What has become of the command in an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Execution {
    /// The state machine has got no command.
    None,
    Succeeded,
    Failed,
}

/// Finds the receipts for this process, and the notes to keep, among the entries that it applies.
pub(crate) struct ReceiptReader<O> {
    expected: Arc<Expected>,
    kept: Arc<Mutex<KeptNotes<O>>>,
    me: NodeId,
    /// The term of the last entry.
    term: Term,
    has_term_changed: bool,
    /// The receipt in the last entry.
    open: Option<(ReceiptId, Bytes)>,
    /// Receipts whose commands were executed, and that have not been delivered. That of a failed
    /// command has no note.
    executed: Vec<(ReceiptId, Option<Bytes>)>,
    /// The commands for owners that have not been delivered.
    of_owners: Vec<Executed<O>>,
    /// Whether it has seen an entry since its start, or since it has skipped some.
    has_begun: bool,
    /// It has seen the receipts of all commands after this entry. `None` once that is delivered.
    complete_after: Option<Index>,
}

impl<O> ReceiptReader<O> {
    pub(crate) fn new(expected: Arc<Expected>, kept: Arc<Mutex<KeptNotes<O>>>, me: NodeId, nonce: u64) -> Self {
        expected.0.lock().nonce = nonce;
        ReceiptReader {
            expected,
            kept,
            me,
            term: Term::ZERO,
            has_term_changed: false,
            open: None,
            executed: Vec::new(),
            of_owners: Vec::new(),
            has_begun: false,
            complete_after: None,
        }
    }

    /// This entry was applied.
    pub(crate) fn see(&mut self, entry: &Entry, execution: Execution) {
        if !self.has_begun {
            self.has_begun = true;
            // It has not seen whether a first command has a receipt.
            self.complete_after = Some(if execution == Execution::None { entry.index().prev() } else { entry.index() });
        }

        // An entry of the same term at the next index is the one that its leader put there.
        let is_its_command = execution != Execution::None && entry.term() == self.term;
        if let Some((id, note)) = self.open.take()
            && rule(Mistake::ReceiptAlone, is_its_command)
        {
            // The note was written before the command ran, and assumes its success.
            let is_true = rule(Mistake::ReceiptOfFailedCommand, execution != Execution::Failed);
            let note = is_true.then_some(note);
            match id.owner() {
                Some(owner) => {
                    self.of_owners.push(Executed::with_receipt((owner, id.number), entry.index(), note.as_deref()));
                }
                None => self.executed.push((id, note)),
            }
        }
        self.has_term_changed |= entry.term() != self.term;
        self.term = entry.term();
        if entry.kind() == kind::RECEIPT {
            let payload = entry.payload();
            let id =
                payload.first_chunk().map(ReceiptId::from_bytes).filter(|id| id.node == self.me || id.node == OUTSIDE);
            self.open = id.map(|id| (id, payload.slice(ReceiptId::BYTES..)));
        }
    }

    /// The last entry had an owned command with this outcome, which keeps so many bytes alive.
    pub(crate) fn keep_outcome(&mut self, index: Index, ownership: Ownership, outcome: Option<(O, u64)>) {
        self.of_owners.push(Executed::owned(ownership, index, outcome));
    }

    /// Tells the requests what the entries since the last call have shown. Call it before the
    /// entries count as applied, so that a barrier also waits for their receipts.
    pub(crate) fn deliver(&mut self) {
        if !self.of_owners.is_empty() || self.complete_after.is_some() {
            let mut kept = self.kept.lock();
            if let Some(last) = self.complete_after.take() {
                kept.begin_after(last);
            }
            kept.add(self.of_owners.drain(..), Instant::now());
        }
        if self.executed.is_empty() && !self.has_term_changed {
            return;
        }

        let mut all = self.expected.0.lock();
        // A receiver may be about to be dropped; ignore the errors.
        for (id, note) in self.executed.drain(..) {
            let Some((_, request)) = all.requests.get(&id.number).filter(|(expected, _)| *expected == id) else {
                continue;
            };
            match note {
                Some(note) => drop(request.send(Receipt::Executed(note))),
                None => drop(all.requests.remove(&id.number)),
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
        self.executed.clear();
        self.of_owners.clear();
        self.has_begun = false;
        self.complete_after = None;
        self.expected.forget();
        self.kept.lock().clear();
    }
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;

    use super::*;
    use crate::driver::kept_notes::{Codec, Note};
    use crate::planted::assert_found;
    use crate::types::{EntryId, Kind};

    const ME: NodeId = NodeId::new(2);

    fn no_notes() -> Arc<Mutex<KeptNotes<()>>> {
        Arc::new(Mutex::new(KeptNotes::new(Codec { copy: |()| Some(()), encode: |(), _| false, decode: |_| None })))
    }

    /// What a request in term 3 learns from entries, each with its term, its kind, and what has
    /// become of its command.
    fn learned(nonce: u64, entries: &[(u64, Kind, Execution)]) -> Vec<Receipt> {
        let expected = Arc::new(Expected::default());
        let mut reader = ReceiptReader::new(expected.clone(), no_notes(), ME, 7);
        let mut receipts = expected.add(ME, NodeId::new(1), Term::new(3)).expect("the term has not ended");
        let payload = [&ReceiptId { nonce, ..receipts.id() }.to_bytes()[..], b"note"].concat();
        for (index, (term, kind, execution)) in (1..).zip(entries) {
            let id = EntryId::new(Term::new(*term), Index::new(index));
            reader.see(&Entry::encode(&mut BytesMut::new(), id, 0, *kind, &payload), *execution);
            reader.deliver();
        }
        std::iter::from_fn(|| receipts.arriving.try_recv().ok()).collect()
    }

    #[test]
    fn a_receipt_counts_only_with_its_command() {
        assert_found(Mistake::ReceiptAlone, "Executed", || {
            let (receipt, executed) = ((3, kind::RECEIPT, Execution::None), Receipt::Executed("note".into()));
            assert_eq!(learned(7, &[receipt]), []);
            assert_eq!(learned(7, &[receipt, (3, kind::COMMAND, Execution::None)]), []);
            assert_eq!(learned(7, &[receipt, (4, kind::COMMAND, Execution::Succeeded)]), [Receipt::TermEnded]);
            let whole = [receipt, (3, kind::COMMAND, Execution::Succeeded), (4, kind::NOOP, Execution::None)];
            assert_eq!(learned(7, &whole), [executed, Receipt::TermEnded]);
            assert_eq!(learned(8, &whole), [Receipt::TermEnded], "it is for another process");
        });
    }

    #[test]
    fn nothing_counts_from_the_receipt_of_a_failed_command_on() {
        assert_found(Mistake::ReceiptOfFailedCommand, "TermEnded", || {
            let receipt = (3, kind::RECEIPT, Execution::None);
            let [good, bad] = [Execution::Succeeded, Execution::Failed].map(|execution| (3, kind::COMMAND, execution));
            let entries = [receipt, good, receipt, bad, receipt, good, (4, kind::NOOP, Execution::None)];
            assert_eq!(learned(7, &entries), [Receipt::Executed("note".into())]);
        });
    }

    /// The notes that are kept for a request from outside, after a first entry and these.
    fn kept(entries: &[(u64, Kind, Execution)]) -> Option<Vec<Note<()>>> {
        let kept = no_notes();
        let mut reader = ReceiptReader::new(Arc::default(), Arc::clone(&kept), ME, 7);
        let notes_after = |last| kept.lock().after(9, Index::new(last), Instant::now());
        let payload = [&ReceiptId::of_owner(Term::new(3), 9, 0).to_bytes()[..], b"note"].concat();
        for (index, (term, kind, execution)) in
            (1..).zip([&[(3, kind::COMMAND, Execution::Succeeded)], entries].concat())
        {
            let id = EntryId::new(Term::new(term), Index::new(index));
            reader.see(&Entry::encode(&mut BytesMut::new(), id, 0, kind, &payload), execution);
        }
        reader.deliver();
        assert_eq!(notes_after(0), None, "the first entry may have had a receipt");

        let notes = notes_after(1);
        reader.skip();
        assert_eq!(notes_after(99), None);
        notes
    }

    #[test]
    fn a_note_is_kept_only_if_its_command_has_succeeded() {
        let receipt = (3, kind::RECEIPT, Execution::None);
        assert_found(Mistake::ReceiptAlone, "note", || {
            assert_eq!(kept(&[receipt, (4, kind::NOOP, Execution::None)]), Some(Vec::new()));
            assert_eq!(
                kept(&[receipt, (3, kind::COMMAND, Execution::Succeeded)]),
                Some(vec![Note::Receipt("note".into())])
            );
        });
        assert_found(Mistake::ReceiptOfFailedCommand, "note", || {
            assert_eq!(kept(&[receipt, (3, kind::COMMAND, Execution::Failed)]), None);
        });
    }

    #[test]
    fn a_request_that_may_have_missed_entries_learns_nothing() {
        let expected = Arc::new(Expected::default());
        let mut reader = ReceiptReader::new(expected.clone(), no_notes(), ME, 7);
        let mut receipts = expected.add(ME, NodeId::new(1), Term::new(3)).expect("the term has not ended");
        reader.skip();
        let later = EntryId::new(Term::new(4), Index::new(9));
        reader.see(&Entry::encode(&mut BytesMut::new(), later, 0, kind::NOOP, b""), Execution::None);
        reader.deliver();
        assert_eq!(receipts.try_next(), Some(Receipt::Unknown));
        assert!(expected.add(ME, NodeId::new(1), Term::new(3)).is_none());
    }
}
