//! How much input a proxy may send on one link.
//!
//! ```text
//! ... received | rest of a long argument | WINDOW_BYTES_MIN | loan |
//!                                                                  ^ limit
//! ```
//!
//! Every link begins with the smallest window, also one that resumes. It asks for a
//! [loan](crate::proxy::attachment::loans) while much input arrives. When that has ended, the node
//! lowers the limit. Input up to the old one may be under way, so the loan returns only when the
//! proxy has acknowledged that frame.

use std::time::Duration;

use tokio::time::Instant;

use crate::proxy::attachment::loans::Loan;

/// The window without a loan. A direct client gets as much with one read.
pub(super) const WINDOW_BYTES_MIN: u64 = 16 << 10;
const WINDOW_BYTES_MAX: u64 = 1 << 20;
/// A link is busy for this time after one read has brought so many bytes.
const BUSY_TIME: Duration = Duration::from_millis(500);
const BUSY_BYTES_MIN: u64 = WINDOW_BYTES_MIN / 2;

pub(super) struct Window {
    /// The end of the input that has arrived.
    received_until: u64,
    /// The limit for the next frame.
    limit: u64,
    /// The highest limit that the proxy may still act on.
    promised_until: u64,
    /// Present from lowering the limit until the proxy has so many frames.
    lowered_at_count: Option<u64>,
    busy_until: Option<Instant>,
    loan: Loan,
}

impl Window {
    /// For a link whose input begins at `offset`.
    pub(super) fn new(offset: u64, loan: Loan) -> Window {
        let limit = offset + WINDOW_BYTES_MIN;
        Window { received_until: offset, limit, promised_until: limit, lowered_at_count: None, busy_until: None, loan }
    }

    pub(super) fn limit(&self) -> u64 {
        self.limit
    }

    /// Whether the proxy may have input that this limit holds back.
    pub(super) fn may_hold_back(&self, sent_limit: u64) -> bool {
        self.is_busy() || self.is_used_up(sent_limit)
    }

    pub(super) fn is_used_up(&self, sent_limit: u64) -> bool {
        self.received_until >= sent_limit
    }

    /// Whether the limit that the proxy knows leaves it at most half of the window.
    pub(super) fn is_outdated(&self, sent_limit: u64) -> bool {
        self.limit > sent_limit && self.limit - sent_limit >= sent_limit.saturating_sub(self.received_until)
    }

    /// Notes the input of one read, and the last acknowledgment in it. Returns whether the proxy
    /// has kept to its limit.
    pub(super) fn note_received(&mut self, bytes: u64, acknowledged_count: u64) -> bool {
        self.received_until += bytes;
        let is_allowed = self.received_until <= self.promised_until;

        if bytes >= BUSY_BYTES_MIN {
            self.busy_until = Some(Instant::now() + BUSY_TIME);
        }
        if self.lowered_at_count.take_if(|count| *count <= acknowledged_count).is_some() {
            self.promised_until = self.limit.max(self.received_until);
        }
        is_allowed
    }

    /// Moves the window behind the input that has arrived, and behind so many further bytes for
    /// which the session has room.
    pub(super) fn advance(&mut self, awaited_bytes: u64) {
        let mut limit = self.received_until + awaited_bytes + WINDOW_BYTES_MIN;
        if !self.is_busy() {
            self.busy_until = None;
        }

        let wanted_bytes = if self.busy_until.is_some() { WINDOW_BYTES_MAX - WINDOW_BYTES_MIN } else { 0 };
        let lent_bytes = self.loan.renew(self.promised_until.saturating_sub(limit), wanted_bytes);
        if self.lowered_at_count.is_none() {
            limit += lent_bytes;
        }
        self.raise_to(limit);
    }

    /// Gives the link the largest window, beyond the budget.
    pub(super) fn overdraw(&mut self) {
        self.raise_to(self.received_until + WINDOW_BYTES_MAX);
    }

    /// Lowers the limit of a link that no longer needs a large window. Returns whether the proxy
    /// must acknowledge the next frame, with which it has `frames_count`.
    pub(super) fn lower_if_unused(&mut self, frames_count: u64) -> bool {
        let smallest = self.received_until + WINDOW_BYTES_MIN;
        let is_large = self.limit > smallest || !self.loan.is_settled();
        if !is_large || self.is_busy() || self.lowered_at_count.is_some() {
            return false;
        }

        self.limit = self.limit.min(smallest);
        self.lowered_at_count = Some(frames_count);
        true
    }

    fn raise_to(&mut self, limit: u64) {
        self.limit = self.limit.max(limit);
        self.promised_until = self.promised_until.max(limit);
    }

    fn is_busy(&self) -> bool {
        self.busy_until.is_some_and(|until| Instant::now() < until)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tokio::time::advance;

    use super::*;
    use crate::proxy::attachment::loans::Loans;

    /// Two links, whose budget is one loan.
    fn windows() -> [Window; 2] {
        let loans = Arc::new(Loans::new(16 * (WINDOW_BYTES_MAX - WINDOW_BYTES_MIN) as usize));
        [(); 2].map(|()| Window::new(0, Loan::new(&loans)))
    }

    /// Returns the size of the window after a read.
    fn receive(window: &mut Window, bytes: u64, acknowledged_count: u64) -> u64 {
        assert!(window.note_received(bytes, acknowledged_count));
        window.advance(0);
        window.limit - window.received_until
    }

    #[tokio::test(start_paused = true)]
    async fn a_loan_returns_when_the_proxy_has_acknowledged_the_lower_limit() {
        let [mut first, mut second] = windows();
        assert_eq!(receive(&mut first, 100, 1), WINDOW_BYTES_MIN);
        assert_eq!(receive(&mut first, WINDOW_BYTES_MIN, 1), WINDOW_BYTES_MAX);
        assert!(!first.lower_if_unused(2));

        advance(BUSY_TIME).await;
        assert!(first.lower_if_unused(2));
        assert_eq!(receive(&mut second, WINDOW_BYTES_MIN, 1), WINDOW_BYTES_MIN);

        assert_eq!(receive(&mut first, 0, 2), WINDOW_BYTES_MIN);
        assert_eq!(receive(&mut second, WINDOW_BYTES_MIN, 1), WINDOW_BYTES_MAX);
        assert!(!first.note_received(WINDOW_BYTES_MIN + 1, 2));
    }

    #[tokio::test(start_paused = true)]
    async fn input_that_was_sent_before_the_lower_limit_arrived_is_valid() {
        let [mut window, _] = windows();
        receive(&mut window, WINDOW_BYTES_MIN, 1);
        advance(BUSY_TIME).await;
        assert!(window.lower_if_unused(2));

        let sent_limit = window.limit();
        assert_eq!(receive(&mut window, WINDOW_BYTES_MAX, 2), WINDOW_BYTES_MAX);
        assert!(window.is_outdated(sent_limit));
    }

    #[tokio::test(start_paused = true)]
    async fn a_long_argument_needs_no_loan() {
        let [mut window, _] = windows();
        window.advance(10 << 20);
        assert_eq!(window.limit(), (10 << 20) + WINDOW_BYTES_MIN);
        assert!(window.loan.is_settled());
    }
}
