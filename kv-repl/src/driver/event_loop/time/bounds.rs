//! Bounds on the true time, from the clocks of the voters.
//!
//! A round trip bounds the clock of a peer: it shows at least what the reply says, and at most a
//! round trip more. So a delayed message gives wide bounds, never wrong ones. Bounds advance with
//! the monotonic clock and widen by its drift, so a voter that is away still counts.
//!
//! Every majority has a right clock. So the true time is no earlier than what a majority has
//! reached, and no later than what a majority has not passed:
//!
//! | voters | all clocks are known | one is not | two are not |
//! |---|---|---|---|
//! | 1 | its clock | | |
//! | 2 | between the two | any time | |
//! | 3 | the middle one | between the two known | any time |
//!
//! Earlier results and those of other voters hold the true time too, and narrow these bounds.
//!
//! All times are in microseconds. `now` is of the monotonic clock.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use crate::driver::state::step::FAR_MS;
use crate::types::{Configuration, Member};

/// A monotonic clock gains or loses at most one part in so many.
const DRIFT_ONE_IN: u64 = 5000;
/// This node's clock counts as right if it is within the bounds, and so close to both.
const AGREEMENT: u64 = 50_000;
pub(super) const FAR: u64 = FAR_MS * 1000;

/// The earliest and the latest that a time can be when the monotonic clock is `at`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Bounds {
    pub(super) at: u64,
    pub(super) earliest: u64,
    pub(super) latest: u64,
}

impl Bounds {
    pub(super) const UNKNOWN: Bounds = Bounds { at: 0, earliest: 0, latest: u64::MAX };

    /// For a time that was between `earliest` and `latest` at some moment from `since` to `now`.
    pub(super) fn measured(since: u64, now: u64, earliest: u64, latest: u64) -> Bounds {
        Bounds { earliest, ..Bounds { at: since, earliest, latest }.aged(now) }
    }

    pub(super) fn is_bounded(self) -> bool {
        self.latest != u64::MAX
    }

    /// Whether a time at the same moment is far outside of them.
    pub(super) fn is_far_from(self, time: u64) -> bool {
        time.saturating_add(FAR) < self.earliest || self.latest.saturating_add(FAR) < time
    }

    /// The bounds at a later moment.
    pub(super) fn aged(self, now: u64) -> Bounds {
        let passed = now.saturating_sub(self.at);
        let drift = passed.div_ceil(DRIFT_ONE_IN);
        let earliest = self.earliest.saturating_add(passed - drift);
        Bounds { at: now, earliest, latest: self.latest.saturating_add(passed + drift) }
    }

    /// What is within both these and the `newer` bounds; `None` if they contradict each other.
    fn and(self, newer: Bounds) -> Option<Bounds> {
        let older = self.aged(newer.at);
        let earliest = older.earliest.max(newer.earliest);
        let latest = older.latest.min(newer.latest);
        (earliest <= latest).then_some(Bounds { at: newer.at, earliest, latest })
    }
}

/// What a node knows of the clock of a peer.
struct Heard {
    /// When it asked the last question that was answered.
    asked_at: u64,
    clock: Bounds,
}

/// What a node knows of the true time.
pub(super) struct Clocks {
    heard: BTreeMap<Member, Heard>,
    known: Bounds,
    /// When a majority of the clocks was set ahead, and what they showed before. The earliest bound
    /// follows them at double speed, so a mistake that is soon corrected expires little.
    catch_up: Option<(u64, u64)>,
    /// How far this node's clock is ahead of the true time; negative if it is behind.
    ahead: i64,
    /// The last reading of this node's clock.
    own: Bounds,
    /// When that clock was set, unless a majority has answered a later question.
    set_at: Option<u64>,
}

impl Default for Clocks {
    fn default() -> Clocks {
        let known = Bounds::UNKNOWN;
        Clocks { heard: BTreeMap::new(), known, catch_up: None, ahead: 0, own: known, set_at: None }
    }
}

impl Clocks {
    /// Notes the result of a round trip: the clock of the peer, and its bounds on the true time.
    pub(super) fn hear(&mut self, peer: Member, asked_at: u64, clock: Bounds, time: Bounds) {
        let clock = self.heard.get(&peer).and_then(|before| before.clock.and(clock)).unwrap_or(clock);
        self.heard.insert(peer, Heard { asked_at, clock });
        self.known = self.known.and(time).unwrap_or(self.known);
    }

    pub(super) fn has_measured(&self, peer: Member) -> bool {
        self.heard.contains_key(&peer)
    }

    /// Forgets the clocks of other nodes than these.
    pub(super) fn retain(&mut self, is_kept: impl Fn(Member) -> bool) {
        self.heard.retain(|member, _| is_kept(*member));
    }

    /// The narrowest bounds on the true time, as of the last update or round trip.
    pub(super) fn known(&self) -> Bounds {
        self.known
    }

    pub(super) fn ahead_ms(&self) -> i64 {
        self.ahead / 1000
    }

    /// Whether this node's clock is far from its last reading. A long pause looks the same.
    pub(super) fn was_own_set(&self, clock: u64) -> bool {
        self.own.is_far_from(clock)
    }

    /// Whether this node's clock was set, and the clocks of a majority may have been set with it.
    pub(super) fn is_in_doubt(&self) -> bool {
        self.set_at.is_some()
    }

    /// The time has reached this committed stamp, so it need not catch up from further behind.
    pub(super) fn see_applied(&mut self, now: u64, stamp: u64) {
        if let Some(catch_up) = self.catch_up.as_mut().filter(|catch_up| reached(**catch_up, now) < stamp) {
            *catch_up = (now, stamp);
        }
    }

    /// Takes a reading of the clock of this node. Returns the bounds by which to stamp entries.
    pub(super) fn update(&mut self, me: Member, own: Bounds, configuration: &Configuration) -> Bounds {
        let now = own.at;
        self.watch_own(me, own, configuration);

        let before = self.known.aged(now);
        let majority = self.of_majority(me, own, configuration);
        if majority.earliest > before.latest {
            self.catch_up.get_or_insert((now, before.latest));
        }
        let known = before.and(majority).unwrap_or(majority);
        self.known = known;
        let behind = known.earliest.saturating_sub(own.latest);
        self.ahead = (own.earliest.saturating_sub(known.latest) as i64).saturating_sub_unsigned(behind);
        // With right clocks, a slow network or a busy machine is no reason to extend TTLs.
        let is_near = own.earliest.abs_diff(known.earliest).max(own.earliest.abs_diff(known.latest)) <= AGREEMENT;
        let mut bounds = if self.ahead == 0 && is_near { known.and(own).unwrap_or(own) } else { known };
        if let Some(catch_up) = self.catch_up {
            let reached = reached(catch_up, now);
            self.catch_up = self.catch_up.filter(|_| reached < bounds.earliest);
            bounds.earliest = bounds.earliest.min(reached);
        }
        bounds
    }

    fn watch_own(&mut self, me: Member, own: Bounds, configuration: &Configuration) {
        if std::mem::replace(&mut self.own, own).aged(own.at).is_far_from(own.earliest) && self.known.is_bounded() {
            self.set_at = Some(own.at);
        }
        // An answer that was on its way may show a clock as it was before.
        let asked_at = |voter| if voter == me { own.at } else { self.heard.get(&voter).map_or(0, |one| one.asked_at) };
        self.set_at = self.set_at.filter(|set_at| configuration.reached(asked_at) < *set_at);
    }

    fn of_majority(&self, me: Member, own: Bounds, configuration: &Configuration) -> Bounds {
        let now = own.at;
        // A node that catches up passes through old configurations, such as the single voter that a
        // restored cluster began with. It learns the time from the voters.
        if !configuration.is_voter(me) {
            return Bounds { at: now, ..Bounds::UNKNOWN };
        }
        let clock_of = |member: Member| match self.heard.get(&member) {
            _ if member == me => own,
            None => Bounds::UNKNOWN,
            Some(heard) => heard.clock.aged(now),
        };
        let earliest = configuration.reached(|voter| clock_of(voter).earliest);
        let Reverse(latest) = configuration.reached(|voter| Reverse(clock_of(voter).latest));
        Bounds { at: now, earliest, latest }
    }
}

/// How far a time has come that catches up at double speed, from a moment and its value then.
fn reached((since, from): (u64, u64), now: u64) -> u64 {
    from.saturating_add(now.saturating_sub(since) * 2)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{Incarnation, NodeId};

    const HOUR: i64 = 3_600_000;
    /// What a right clock shows when a test begins.
    const BEGIN: i64 = 1000 * HOUR;

    fn member(id: u64) -> Member {
        Member::new(NodeId::new(id), Incarnation::new(id))
    }

    /// Node 1 of a cluster. Times are in milliseconds, and relative to the true time.
    struct Node {
        clocks: Clocks,
        configuration: Configuration,
        now: i64,
        ahead: i64,
    }

    impl Node {
        fn of(voters: u64, ahead: i64) -> Node {
            let configuration = Configuration::new((1..=voters).map(member).collect());
            Node { clocks: Clocks::default(), configuration, now: 10_000, ahead }
        }

        /// A reading of a clock that is ahead by so much, and arrives now with this delay.
        fn reading(&self, ahead: i64, delay: i64) -> Bounds {
            let [since, now, told] =
                [self.now - delay, self.now, BEGIN + self.now - delay + ahead].map(|ms| ms as u64 * 1000);
            Bounds::measured(since, now, told, told)
        }

        fn hear(&mut self, id: u64, ahead: i64, delay: i64) {
            let clock = self.reading(ahead, delay);
            let asked_at = clock.at.saturating_sub(delay.unsigned_abs() * 1000);
            self.clocks.hear(member(id), asked_at, clock, Bounds { at: clock.at, ..Bounds::UNKNOWN });
        }

        /// The bounds after so much time; `None` if there is no upper one.
        fn after(&mut self, ms: i64) -> Option<(i64, i64)> {
            self.now += ms;
            let bounds = self.clocks.update(member(1), self.reading(self.ahead, 0), &self.configuration);
            let relative = |time: u64| (time / 1000) as i64 - BEGIN - self.now;
            bounds.is_bounded().then(|| (relative(bounds.earliest), relative(bounds.latest)))
        }
    }

    /// The table at the head of this file.
    #[test]
    fn the_true_time_is_where_every_majority_allows_it() {
        let h = HOUR;
        for (voters, clocks, expected) in [
            (1, &[5 * h][..], Some((5 * h, 5 * h))),
            (2, &[5 * h, 0], Some((0, 5 * h))),
            (2, &[0], None),
            (3, &[5 * h, 0, 1], Some((1, 1))),
            (3, &[-5 * h, 0, 1], Some((0, 0))),
            (3, &[-h, 0], Some((-h, 0))),
            (3, &[5 * h], None),
            (5, &[5 * h, 7 * h, 0, 1, 2], Some((2, 2))),
            (5, &[5 * h, 1, 0], Some((0, 5 * h))),
        ] {
            let mut node = Node::of(voters, clocks[0]);
            (2..).zip(&clocks[1..]).for_each(|(id, ahead)| node.hear(id, *ahead, 0));
            assert_eq!(node.after(0), expected, "{clocks:?} of {voters}");
        }
    }

    #[test]
    fn a_delay_widens_the_bounds_and_does_not_move_them() {
        let mut node = Node::of(3, 0);
        [2, 3].into_iter().for_each(|id| node.hear(id, 0, 700));
        assert_eq!(node.after(0), Some((-700, 0)));
        node.hear(2, 0, 30);
        assert_eq!(node.after(0), Some((0, 0)), "its own clock agrees");
        [2, 3].into_iter().for_each(|id| node.hear(id, 0, 3000));
        assert_eq!(node.after(0), Some((0, 0)), "the best round trip counts");
    }

    #[test]
    fn what_was_known_outlasts_a_voter() {
        let mut node = Node::of(3, -HOUR);
        [2, 3].into_iter().for_each(|id| node.hear(id, 0, 0));
        assert_eq!((node.after(0), node.clocks.ahead_ms()), (Some((0, 0)), -HOUR));
        node.configuration = Configuration::new(vec![member(1), member(2)]);
        assert_eq!(node.after(10_000), Some((-2, 2)), "only drift widens the bounds");
    }

    #[test]
    fn a_new_process_learns_the_time_from_a_peer() {
        let mut node = Node::of(3, HOUR);
        node.clocks.hear(member(2), 0, node.reading(0, 0), node.reading(0, 0));
        assert_eq!((node.after(0), node.clocks.ahead_ms()), (Some((0, 0)), HOUR));
    }

    #[test]
    fn a_node_that_does_not_vote_takes_no_clock_for_the_majority() {
        let mut node = Node::of(1, 0);
        node.configuration = Configuration::new(vec![member(2)]).with_learner(member(1));
        node.hear(2, HOUR, 0);
        assert_eq!((node.after(0), node.clocks.known().is_bounded()), (None, false));
    }

    #[test]
    fn a_clock_that_was_set_stays_in_doubt_until_a_later_question_is_answered() {
        let mut node = Node::of(3, 0);
        node.hear(2, 0, 0);
        node.after(100);
        node.ahead = HOUR;
        node.after(100);
        node.after(1);

        node.hear(2, 0, 5);
        node.after(0);
        assert!(node.clocks.is_in_doubt());
        node.hear(2, HOUR, 0);
        node.after(0);
        assert!(!node.clocks.is_in_doubt());
    }

    #[test]
    fn a_majority_that_is_set_ahead_is_followed_at_double_speed() {
        let mut node = Node::of(1, 0);
        node.after(0);
        node.ahead = 100_000;
        assert_eq!(node.after(0), Some((0, 100_000)));
        assert_eq!(node.after(60_000), Some((60_000, 100_000)));
        assert_eq!(node.after(60_000), Some((100_000, 100_000)));
    }
}
