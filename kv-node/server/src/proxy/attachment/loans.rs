//! The budget for the input that proxies send ahead of their sessions.
//!
//! A session may have to buffer the whole window of its link to get to an acknowledgment. So a
//! window beyond the smallest size is a loan from this budget. The links that want one get equal
//! parts. No link waits for a loan: without one, its pipeline only runs in shorter batches.

use std::sync::Arc;

use parking_lot::Mutex;

/// The budget of a node with much memory. Replication takes 8 MiB of its writes at a time.
const BUDGET_BYTES_MAX: u64 = 16 << 20;

/// The loans of all links.
pub(crate) struct Loans {
    budget_bytes: u64,
    totals: Mutex<Totals>,
}

#[derive(Default)]
struct Totals {
    lent_bytes: u64,
    /// How many links want a loan.
    borrowers_count: u64,
}

impl Loans {
    /// The budget follows the memory limit of a request, and so that of a container.
    pub(crate) fn new(request_bytes_max: usize) -> Loans {
        Loans { budget_bytes: (request_bytes_max as u64 / 16).min(BUDGET_BYTES_MAX), totals: Mutex::default() }
    }
}

/// What one link has borrowed, until it is dropped.
pub(crate) struct Loan {
    all: Arc<Loans>,
    bytes: u64,
    is_borrower: bool,
}

impl Loan {
    pub(crate) fn new(all: &Arc<Loans>) -> Loan {
        Loan { all: Arc::clone(all), bytes: 0, is_borrower: false }
    }

    /// Whether it neither has nor wants a part of the budget.
    pub(crate) fn is_settled(&self) -> bool {
        self.bytes == 0 && !self.is_borrower
    }

    /// Takes as much of `wanted_bytes` as its part and the budget allow, and returns what it has
    /// then. It gives back none of the `used_bytes`.
    pub(crate) fn renew(&mut self, used_bytes: u64, wanted_bytes: u64) -> u64 {
        // Links with short requests touch nothing shared.
        if wanted_bytes == 0 && self.is_settled() {
            return 0;
        }

        let mut totals = self.all.totals.lock();
        totals.lent_bytes -= self.bytes;
        totals.borrowers_count -= u64::from(self.is_borrower);

        let part_bytes = self.all.budget_bytes / (totals.borrowers_count + 1);
        let free_bytes = self.all.budget_bytes - totals.lent_bytes;
        self.bytes = wanted_bytes.min(part_bytes).min(free_bytes).max(used_bytes.min(self.bytes));
        self.is_borrower = wanted_bytes > 0;

        totals.lent_bytes += self.bytes;
        totals.borrowers_count += u64::from(self.is_borrower);
        self.bytes
    }
}

impl Drop for Loan {
    fn drop(&mut self) {
        self.renew(0, 0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn borrowers_get_equal_parts_once_the_first_has_used_its_loan() {
        let all = Arc::new(Loans::new(16 * 100));
        let [mut first, mut second] = [(); 2].map(|()| Loan::new(&all));
        assert_eq!(first.renew(0, 1000), 100);
        assert_eq!(second.renew(0, 1000), 0);

        assert_eq!(first.renew(80, 1000), 80);
        assert_eq!(second.renew(0, 1000), 20);
        assert_eq!(first.renew(0, 1000), 50);
        assert_eq!(second.renew(0, 1000), 50);

        drop(first);
        assert_eq!(second.renew(0, 1000), 100);
    }
}
