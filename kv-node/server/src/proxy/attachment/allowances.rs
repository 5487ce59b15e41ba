//! Bounds the writes that the clients of proxies have under way, by the memory of their results.
//!
//! Every node keeps the results of a client's last submission, within a limit. So a link may submit
//! only a few writes at a time, and more with a *grant* from a budget that is well below that
//! limit. The rest of its pipeline waits until the proxy has the replies so far.
//!
//! ```text
//! none --> running --replies sent--> sent --acknowledged, or after 1 to 2 s--> none
//!             ^-----further writes----'
//! ```
//!
//! No link waits for another. A grant is at most a quarter of what is free, so busy links soon have
//! equal ones. The grants of a proxy that acknowledges nothing lapse.

use std::mem;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::time::Instant;

/// The budget is one of so many parts of what a node keeps. The others are for results that are
/// larger than expected, or no longer needed.
const BUDGET_PARTS_COUNT: usize = 8;
const GRANT_PARTS_COUNT: usize = 4;
/// What a link may use without a grant. Short pipelines therefore touch nothing shared.
const BASE_BYTES_MAX: usize = 512;
/// The memory that is expected for the result of a command, until it has had a larger one.
const SMALL_BYTES: usize = 16;

/// The grants of all links.
#[derive(Debug, Default)]
pub(crate) struct Grants(Mutex<Totals>);

#[derive(Debug, Default)]
struct Totals {
    running_bytes: usize,
    /// The grants whose replies were sent in this second, and in the one before.
    sent_bytes: [usize; 2],
    /// The number of this second, from the first grant on.
    second: u64,
    began: Option<Instant>,
}

/// What one link may submit.
#[derive(Debug)]
pub(crate) struct Allowance {
    all: Arc<Grants>,
    budget_bytes: usize,
    grant: Grant,
    has_client_closed: bool,
    /// The recent size of the results of each command that has had a large one, by its number.
    sizes: Vec<(u16, usize)>,
}

#[derive(Debug, Default)]
enum Grant {
    #[default]
    None,
    Running {
        bytes: usize,
    },
    /// It ends when the proxy has so many frames, unless it has further writes.
    Sent {
        bytes: usize,
        second: u64,
        frames_count: Option<u64>,
    },
}

impl Allowance {
    /// For a link of a node that keeps so many bytes of results.
    pub(crate) fn new(all: &Arc<Grants>, kept_bytes_max: usize) -> Allowance {
        let budget_bytes = kept_bytes_max / BUDGET_PARTS_COUNT;
        Allowance {
            all: Arc::clone(all),
            budget_bytes,
            grant: Grant::None,
            has_client_closed: false,
            sizes: Vec::new(),
        }
    }

    /// The memory that the nodes will probably keep for one call of a command.
    pub(crate) fn expected_bytes(&self, command: u16) -> usize {
        self.sizes.iter().find(|(known, _)| *known == command).map_or(SMALL_BYTES, |(_, bytes)| *bytes)
    }

    /// The nodes keep so many bytes for a call of this command.
    pub(crate) fn note_result(&mut self, command: u16, bytes: usize) {
        match self.sizes.iter_mut().find(|(known, _)| *known == command) {
            Some((_, mean_bytes)) => *mean_bytes = (3 * *mean_bytes + bytes) / 4,
            None if bytes > SMALL_BYTES => self.sizes.push((command, bytes)),
            None => {}
        }
    }

    /// Whether the link may have results of `needed_bytes` under way. If that takes a larger grant,
    /// it asks for `wanted_bytes` at once.
    pub(crate) fn covers(&mut self, needed_bytes: usize, wanted_bytes: usize) -> bool {
        let base_bytes = BASE_BYTES_MAX.min(self.budget_bytes / 16);
        let granted_bytes = if let Grant::Running { bytes } = self.grant { bytes } else { 0 };
        if needed_bytes <= base_bytes + granted_bytes || self.has_client_closed {
            return true;
        }

        let mut totals = self.all.0.lock();
        totals.take_back(mem::take(&mut self.grant));
        let part_bytes = self.budget_bytes.saturating_sub(totals.bytes()) / GRANT_PARTS_COUNT;
        // The writes that it has admitted keep their grant.
        let bytes = wanted_bytes.min(part_bytes).max(granted_bytes);
        totals.running_bytes += bytes;
        self.grant = Grant::Running { bytes };
        needed_bytes <= base_bytes + bytes
    }

    /// Replies leave with the frame that makes `frames_count`. That is `None` if admitted writes
    /// are still to run. Returns whether the proxy must acknowledge the frame at once, because
    /// other links may need the grant.
    pub(crate) fn note_replies(&mut self, frames_count: Option<u64>) -> bool {
        let Grant::Running { bytes } = self.grant else { return false };

        let mut totals = self.all.0.lock();
        totals.take_back(mem::take(&mut self.grant));
        totals.sent_bytes[0] += bytes;
        self.grant = Grant::Sent { bytes, second: totals.second, frames_count };
        totals.bytes() > self.budget_bytes / 2
    }

    /// The writes that were still to run go on. Their grant counts again, even if it has lapsed.
    pub(crate) fn go_on(&mut self) {
        let Grant::Sent { bytes, frames_count: None, .. } = self.grant else { return };

        let mut totals = self.all.0.lock();
        totals.take_back(mem::replace(&mut self.grant, Grant::Running { bytes }));
        totals.running_bytes += bytes;
    }

    /// The client has closed its side, so it will not resume. Its writes must not be split further:
    /// the replies to a part would reset its connection, and the rest would never run.
    pub(crate) fn note_close(&mut self) {
        self.has_client_closed = true;
    }

    /// The proxy has so many frames.
    pub(crate) fn note_acknowledgment(&mut self, count: u64) {
        if matches!(self.grant, Grant::Sent { frames_count: Some(last), .. } if last <= count) {
            self.give_back();
        }
    }

    fn give_back(&mut self) {
        if !matches!(self.grant, Grant::None) {
            self.all.0.lock().take_back(mem::take(&mut self.grant));
        }
    }
}

impl Drop for Allowance {
    fn drop(&mut self) {
        self.give_back();
    }
}

impl Totals {
    fn bytes(&self) -> usize {
        self.running_bytes + self.sent_bytes[0] + self.sent_bytes[1]
    }

    /// Ends a grant, and all that have lapsed.
    fn take_back(&mut self, grant: Grant) {
        let now = self.began.get_or_insert_with(Instant::now).elapsed().as_secs();
        match now - mem::replace(&mut self.second, now) {
            0 => {}
            1 => self.sent_bytes = [0, self.sent_bytes[0]],
            _ => self.sent_bytes = [0, 0],
        }

        match grant {
            Grant::None => {}
            Grant::Running { bytes } => self.running_bytes -= bytes,
            Grant::Sent { bytes, second, .. } => {
                if let Some(sent_bytes) = self.sent_bytes.get_mut((now - second) as usize) {
                    *sent_bytes -= bytes;
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::time::advance;

    use super::*;

    const BUDGET_BYTES: usize = 1 << 20;

    fn links(count: usize) -> Vec<Allowance> {
        let all = Arc::default();
        (0..count).map(|_| Allowance::new(&all, BUDGET_PARTS_COUNT * BUDGET_BYTES)).collect()
    }

    /// Takes the largest grant, and sends the replies in the first frame.
    fn submit(link: &mut Allowance) -> usize {
        assert!(!link.covers(BUDGET_BYTES, BUDGET_BYTES));
        let Grant::Running { bytes } = link.grant else { unreachable!("it has asked for a grant") };
        link.note_replies(Some(1));
        bytes
    }

    #[tokio::test(start_paused = true)]
    async fn busy_links_get_equal_parts_of_the_budget() {
        let mut links = links(100);
        let mut grants = Vec::new();
        for _ in 0..200 {
            grants = links.iter_mut().map(submit).collect();
            assert!(grants.iter().sum::<usize>() <= BUDGET_BYTES);
        }
        assert!(grants.iter().all(|bytes| (BUDGET_BYTES / 200..BUDGET_BYTES / 50).contains(bytes)), "{grants:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_silent_proxy_stops_no_other_link_and_its_grants_lapse() {
        let mut silent = links(100);
        let mut other = silent.pop().expect("there are links");
        for link in &mut silent {
            submit(link);
        }
        assert!(other.covers(BASE_BYTES_MAX, BUDGET_BYTES));
        assert_eq!(submit(&mut other), 0);

        advance(Duration::from_secs(2)).await;
        assert_eq!(submit(&mut other), BUDGET_BYTES / GRANT_PARTS_COUNT);
        drop(silent);
        assert_eq!(submit(&mut other), BUDGET_BYTES / GRANT_PARTS_COUNT);
    }

    #[tokio::test(start_paused = true)]
    async fn an_acknowledgment_ends_a_grant_and_is_asked_for_only_if_the_budget_is_short() {
        let mut links = links(3);
        let mut asks = |link: &mut Allowance| link.covers(1000, BUDGET_BYTES) && link.note_replies(Some(5));
        assert_eq!(links.iter_mut().map(&mut asks).collect::<Vec<_>>(), [false, false, true]);

        advance(Duration::from_secs(1)).await;
        for (count, expected) in [(4, true), (5, false)] {
            links[0].note_acknowledgment(count);
            assert_eq!(asks(&mut links[2]), expected);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_grant_lasts_until_its_last_write_unless_the_proxy_is_silent() {
        let mut link = links(1).remove(0);
        let granted_bytes = |link: &Allowance| {
            let mut totals = link.all.0.lock();
            totals.take_back(Grant::None);
            totals.bytes()
        };
        assert!(link.covers(1000, 1000));
        link.note_replies(None);
        link.note_acknowledgment(1);
        assert_eq!(granted_bytes(&link), 1000);

        advance(Duration::from_secs(2)).await;
        assert_eq!(granted_bytes(&link), 0);
        link.go_on();
        assert_eq!(granted_bytes(&link), 1000);
    }
}
