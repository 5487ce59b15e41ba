//! Checks whether a history of client operations is linearizable: as if one object had executed
//! them one at a time (Herlihy and Wing 1990).
//!
//! ```text
//!  client 1   |--- set 1 -----------|
//!  client 2        |-- get: 1 --|         |--- get: 0 ---|     not linearizable: 1 has been seen before
//!  client 3     |-- set 2 ----- unknown ------------------ ...
//! ```
//!
//! Every operation takes effect at one moment between its call and its return. The search tries the
//! orders that this allows (Wing and Gong 1993). It tries the same set of completed operations with
//! the same state only once (Lowe 2017).
//!
//! An operation without a known outcome takes effect at any moment after its call, or never. Such
//! operations stay possible until the end, and a crash leaves many of them. So the search also
//! skips an attempt if an earlier one reached the same state with the same returned operations and
//! a part of its unknown ones: everything that can follow now could follow then.
//!
//! These rules shorten the search further:
//!
//! - A read that fits now takes effect now. Leaving it out at a later place changes nothing there.
//! - If answers tell their [time](Model::time), the earliest comes first.
//! - Of several unknown operations with the same input, only the one that was called first is
//!   tried.
//! - An unknown operation that makes no difference to the operations right after it is left out.
//!
//! Check independent objects, such as the keys of a store, each by itself. A history is
//! linearizable if the history of every object is (Herlihy and Wing, theorem 1), and the search is
//! much shorter.

use std::collections::HashMap;
use std::fmt;
use std::hash::Hash;

/// The object that clients use, as a sequential program.
///
/// This register returns the value that it had before:
///
/// ```
/// use kv_repl::testing::linearizability::Model;
///
/// struct Register;
///
/// impl Model for Register {
///     type Input = Option<u8>; // `None` only reads
///     type Output = u8;
///     type State = u8;
///
///     fn apply(before: &u8, input: &Option<u8>) -> (u8, u8) {
///         (input.unwrap_or(*before), *before)
///     }
///     fn is_read(input: &Option<u8>) -> bool {
///         input.is_none()
///     }
/// }
/// assert_eq!(Register::apply(&3, &Some(4)), (4, 3));
/// ```
pub trait Model {
    /// An operation that a client can ask for.
    type Input: fmt::Debug + PartialEq;
    /// The answer to the client.
    type Output: PartialEq + fmt::Debug;
    /// The state of the object.
    type State: Clone + Eq + Hash + Default;

    /// Executes an operation. Returns the new state and the answer.
    fn apply(state: &Self::State, input: &Self::Input) -> (Self::State, Self::Output);

    /// The state after an operation that had this answer; `None` if it cannot have it in this
    /// state. By default, `apply` must return the same answer.
    ///
    /// Override it if the input alone does not determine the effect, and the answer tells the rest,
    /// such as the time at which a key was set that expires. Then `apply` is only used for
    /// operations without an answer, and its state stands for everything that they may have done.
    fn explain(state: &Self::State, input: &Self::Input, output: &Self::Output) -> Option<Self::State> {
        let (state, answer) = Self::apply(state, input);
        (answer == *output).then_some(state)
    }

    /// The time at which the operation took effect, if the answer tells it. It must be of one clock
    /// that never goes back.
    fn time(_output: &Self::Output) -> Option<u64> {
        None
    }

    /// Whether this operation never changes the object. The default, false, is always correct, but
    /// true makes the search much shorter.
    fn is_read(_input: &Self::Input) -> bool {
        false
    }
}

/// An operation of a client. All times are of the same clock, in any unit.
///
/// ```
#[doc = include_str!("../doc/counter.md")]
/// let answered = Operation { called: 0, returned: Some((9, 1)), input: 1 };
/// let lost = Operation { called: 3, returned: None, input: 1 }; // its client gave up
/// let read = |output| Operation { called: 20, returned: Some((21, output)), input: 0 };
/// assert!(check::<Counter>(&[answered.clone(), lost.clone(), read(1)]).is_ok(), "it was lost");
/// assert!(check::<Counter>(&[answered, lost, read(2)]).is_ok(), "it took effect");
/// ```
#[derive(Clone, Debug)]
pub struct Operation<I, O> {
    /// When it was called.
    pub called: u64,
    /// When it returned, and the answer. `None` if the client does not know the outcome.
    pub returned: Option<(u64, O)>,
    /// The operation.
    pub input: I,
}

/// No order of the operations explains what the clients saw.
///
/// ```
#[doc = include_str!("../doc/counter.md")]
/// let add = |called, output| Operation { called, returned: Some((called + 1, output)), input: 1 };
/// let contradiction = check::<Counter>(&[add(0, 1), add(5, 2), add(9, 2)]).unwrap_err();
/// assert_eq!((contradiction.explained, contradiction.unexplained), (vec![0, 1], vec![2]));
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Contradiction {
    /// The longest valid order that was found, as positions in the history.
    pub explained: Vec<usize>,
    /// The operations that could come next. None of them fits.
    pub unexplained: Vec<usize>,
}

impl fmt::Display for Contradiction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "not linearizable: after operations {:?}, in this order, none of ", self.explained)?;
        write!(f, "{:?} can follow", self.unexplained)
    }
}

impl std::error::Error for Contradiction {}

/// Checks the history of one object. The operations may come in any order.
///
/// ```
/// use kv_repl::testing::linearizability::{Model, Operation, check};
///
/// struct Counter;
///
/// impl Model for Counter {
///     type Input = u64;
///     type Output = u64;
///     type State = u64;
///
///     fn apply(state: &u64, add: &u64) -> (u64, u64) {
///         (state + add, state + add)
///     }
/// }
///
/// let operation = |called, returned, output| Operation { called, returned: Some((returned, output)), input: 1 };
/// assert!(check::<Counter>(&[operation(0, 9, 2), operation(1, 5, 1)]).is_ok());
/// assert!(check::<Counter>(&[operation(0, 4, 2), operation(5, 9, 1)]).is_err());
/// ```
///
/// # Errors
///
/// The [`Contradiction`].
pub fn check<M: Model>(history: &[Operation<M::Input, M::Output>]) -> Result<(), Contradiction> {
    let mut by_call: Vec<usize> = (0..history.len()).collect();
    by_call.sort_by_key(|at| history[*at].called);
    let mut search = Search::<M> { history, by_call, seen: HashMap::new() };
    let nothing = M::State::default();
    let mut path = vec![search.step(Done::none(history.len()), nothing.clone(), Vec::new(), nothing)];
    let mut longest = Contradiction { explained: Vec::new(), unexplained: search.positions(&path[0].candidates) };
    while let Some(step) = path.last_mut() {
        if search.is_complete(&step.done) {
            return Ok(());
        }
        let Some(next) = step.candidates.pop() else {
            path.pop();
            continue;
        };
        step.taken = next;
        let Some(step) = search.take(step, next) else { continue };
        let explained: Vec<usize> = path.iter().map(|step| step.taken).collect();
        if explained.len() > longest.explained.len() {
            let (explained, unexplained) = (search.positions(&explained), search.positions(&step.candidates));
            longest = Contradiction { explained, unexplained };
        }
        path.push(step);
    }
    Err(longest)
}

/// The operations that have taken effect in an attempt.
#[derive(Clone)]
struct Done {
    returned: Places,
    unknown: Places,
}

/// A set of places in the order of calls.
#[derive(Clone, PartialEq, Eq, Hash)]
struct Places(Vec<u64>);

impl Places {
    fn none(count: usize) -> Places {
        Places(vec![0; count.div_ceil(64)])
    }

    fn has(&self, place: usize) -> bool {
        self.0[place / 64] & (1 << (place % 64)) != 0
    }

    fn insert(&mut self, place: usize) {
        self.0[place / 64] |= 1 << (place % 64);
    }

    fn is_within(&self, other: &Places) -> bool {
        self.0.iter().zip(&other.0).all(|(own, other)| own & !other == 0)
    }
}

impl Done {
    fn none(count: usize) -> Done {
        Done { returned: Places::none(count), unknown: Places::none(count) }
    }

    fn has(&self, place: usize) -> bool {
        self.returned.has(place) || self.unknown.has(place)
    }
}

/// A step of an attempt: the operations so far, the state after them, and the candidates for the
/// next one. Places are positions in the order of calls.
struct SearchFrame<M: Model> {
    done: Done,
    state: M::State,
    candidates: Vec<usize>,
    /// The candidate that is being tried.
    taken: usize,
    /// The unknown operations that took effect after the last one that returned, and the state
    /// before them.
    recent: Vec<usize>,
    state_before: M::State,
}

struct Search<'a, M: Model> {
    history: &'a [Operation<M::Input, M::Output>],
    /// Positions in the history.
    by_call: Vec<usize>,
    /// The attempts so far: returned operations and state -> the sets of unknown operations that
    /// they had used.
    seen: HashMap<(Places, M::State), Vec<Places>>,
}

impl<M: Model> Search<'_, M> {
    fn at(&self, place: usize) -> &Operation<M::Input, M::Output> {
        &self.history[self.by_call[place]]
    }

    fn positions(&self, places: &[usize]) -> Vec<usize> {
        places.iter().map(|place| self.by_call[*place]).collect()
    }

    /// The next step. Its candidates are the remaining operations that were called before any of
    /// them returned.
    fn step(&self, done: Done, state: M::State, recent: Vec<usize>, state_before: M::State) -> SearchFrame<M> {
        let mut first_return = u64::MAX;
        let mut candidates = Vec::new();
        for place in (0..self.history.len()).filter(|place| !done.has(*place)) {
            let operation = self.at(place);
            if operation.called > first_return {
                break;
            }
            match &operation.returned {
                // A read may still tell something about the state, such as its time.
                Some((_, output))
                    if M::is_read(&operation.input)
                        && M::explain(&state, &operation.input, output).as_ref() == Some(&state) =>
                {
                    return SearchFrame { done, state, candidates: vec![place], taken: 0, recent, state_before };
                }
                Some((at, _)) => first_return = first_return.min(*at),
                None if candidates.iter().any(|other| self.is_same_unknown(*other, operation)) => continue,
                None => {}
            }
            candidates.push(place);
        }
        if let Some(earliest) = candidates.iter().filter_map(|place| self.time(*place)).min() {
            candidates.retain(|place| self.time(*place).is_none_or(|time| time == earliest));
        }
        // The last candidate is tried first: the oldest operation that returned. Unknown ones come
        // last.
        candidates.reverse();
        candidates.sort_by_key(|place| self.at(*place).returned.is_some());
        SearchFrame { done, state, candidates, taken: 0, recent, state_before }
    }

    fn time(&self, place: usize) -> Option<u64> {
        self.at(place).returned.as_ref().and_then(|(_, output)| M::time(output))
    }

    /// The state after the operation at `place`. `None` if the client saw another answer.
    fn effect(&self, state: &M::State, place: usize) -> Option<M::State> {
        let operation = self.at(place);
        match &operation.returned {
            Some((_, output)) => M::explain(state, &operation.input, output),
            None => Some(M::apply(state, &operation.input).0),
        }
    }

    /// Whether the operation at `place` has no known outcome either, and the same input.
    fn is_same_unknown(&self, place: usize, operation: &Operation<M::Input, M::Output>) -> bool {
        let other = self.at(place);
        other.returned.is_none() && other.input == operation.input
    }

    /// Lets an operation take effect. `None` if the client saw another answer, or an earlier
    /// attempt covers this one.
    fn take(&mut self, step: &SearchFrame<M>, place: usize) -> Option<SearchFrame<M>> {
        let state = self.effect(&step.state, place)?;
        let is_returned = self.at(place).returned.is_some();
        let mut done = step.done.clone();
        if is_returned {
            done.returned.insert(place)
        } else {
            done.unknown.insert(place)
        }
        if step.recent.iter().any(|unknown| self.leaves_no_trace(step, *unknown, place, &state)) {
            return None;
        }
        let seen = self.seen.entry((done.returned.clone(), state.clone())).or_default();
        if seen.iter().any(|unknown| unknown.is_within(&done.unknown)) {
            return None;
        }
        seen.push(done.unknown.clone());
        let recent = if is_returned { Vec::new() } else { step.recent.iter().copied().chain([place]).collect() };
        let state_before = if is_returned { state.clone() } else { step.state_before.clone() };
        Some(self.step(done, state, recent, state_before))
    }

    /// Whether state and answer after the operation at `place` would be the same without this
    /// recent unknown operation.
    fn leaves_no_trace(&self, step: &SearchFrame<M>, unknown: usize, place: usize, after: &M::State) -> bool {
        let others = step.recent.iter().filter(|other| **other != unknown);
        let before = others.fold(step.state_before.clone(), |state, at| M::apply(&state, &self.at(*at).input).0);
        self.effect(&before, place).as_ref() == Some(after)
    }

    /// Whether all operations that returned have taken effect.
    fn is_complete(&self, done: &Done) -> bool {
        (0..self.history.len()).all(|place| done.has(place) || self.at(place).returned.is_none())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// A register with three operations.
    struct Register;

    #[derive(Clone, Debug, PartialEq)]
    enum Input {
        Get,
        Set(u8),
        /// Sets the second if it holds the first.
        Swap(u8, u8),
    }

    impl Model for Register {
        type Input = Input;
        /// What it held before.
        type Output = u8;
        type State = u8;

        fn apply(state: &u8, input: &Input) -> (u8, u8) {
            match input {
                Input::Get => (*state, *state),
                Input::Set(new) => (*new, *state),
                Input::Swap(old, new) => (if state == old { *new } else { *state }, *state),
            }
        }

        fn is_read(input: &Input) -> bool {
            matches!(input, Input::Get)
        }
    }

    type Seen = Operation<Input, u8>;

    fn seen(called: u64, returned: u64, input: Input, output: u8) -> Seen {
        Operation { called, returned: Some((returned, output)), input }
    }

    fn lost(called: u64, input: Input) -> Seen {
        Operation { called, returned: None, input }
    }

    fn is_fine(history: &[Seen]) -> bool {
        check::<Register>(history).is_ok()
    }

    #[test]
    fn linearizable_histories_pass() {
        use Input::{Get, Set, Swap};
        assert!(is_fine(&[]));
        assert!(is_fine(&[lost(3, Set(1))]));
        assert!(is_fine(&[seen(0, 9, Set(1), 0), seen(1, 2, Get, 1), seen(3, 4, Get, 1)]), "before its return");
        assert!(is_fine(&[seen(0, 9, Set(1), 0), seen(1, 2, Get, 0), seen(3, 4, Get, 1)]), "in between");
        assert!(is_fine(&[seen(5, 6, Get, 1), lost(0, Set(1)), seen(1, 2, Get, 0)]), "after a while");
        assert!(is_fine(&[lost(0, Set(1)), seen(1, 2, Get, 0), seen(3, 4, Get, 0)]), "or never");
        assert!(is_fine(&[seen(0, 5, Swap(0, 1), 0), seen(0, 5, Swap(0, 2), 1), seen(6, 7, Get, 1)]), "one wins");
        assert!(is_fine(&[seen(0, 5, Set(1), 0), seen(5, 6, Get, 0)]), "at the same moment is not after it");
    }

    #[test]
    fn other_histories_are_refused() {
        use Input::{Get, Set, Swap};
        assert!(!is_fine(&[seen(0, 1, Set(1), 0), seen(2, 3, Get, 0)]), "a stale read");
        assert!(!is_fine(&[seen(0, 9, Set(1), 0), seen(1, 2, Get, 1), seen(3, 4, Get, 0)]), "and back again");
        assert!(
            !is_fine(&[lost(0, Set(1)), seen(1, 2, Get, 1), seen(3, 4, Get, 0)]),
            "an unknown write was seen, and then not"
        );
        assert!(!is_fine(&[seen(0, 5, Swap(0, 1), 0), seen(0, 5, Swap(0, 2), 0)]), "a lost update: both win");
        assert!(!is_fine(&[seen(0, 1, Get, 1), lost(2, Set(1))]), "a read from the future");
        assert!(!is_fine(&[seen(0, 1, Set(1), 0), seen(2, 3, Set(2), 1), seen(4, 5, Get, 1)]), "a lost write");
        let split = [seen(0, 1, Set(1), 0), seen(2, 6, Set(2), 1), seen(3, 4, Get, 2), seen(5, 6, Get, 1)];
        assert!(!is_fine(&split), "two leaders");
        assert!(!is_fine(&[seen(0, 1, Set(7), 0), seen(2, 3, Get, 8)]), "out of nowhere");
    }

    /// A register that loses its value after a while without operations.
    struct Expiring;

    impl Model for Expiring {
        /// `None` only reads.
        type Input = Option<u8>;
        /// What it held before, and the time.
        type Output = (u8, u64);
        /// The value, and the time of the last operation.
        type State = (u8, u64);

        fn apply(state: &(u8, u64), input: &Option<u8>) -> ((u8, u64), (u8, u64)) {
            ((input.unwrap_or(state.0), state.1), *state)
        }

        fn explain(state: &(u8, u64), input: &Option<u8>, output: &(u8, u64)) -> Option<(u8, u64)> {
            let held = if output.1 < state.1 + 10 { state.0 } else { 0 };
            let is_possible = output.0 == held && output.1 >= state.1;
            is_possible.then_some((input.unwrap_or(held), output.1))
        }

        fn time(output: &(u8, u64)) -> Option<u64> {
            Some(output.1)
        }

        fn is_read(input: &Option<u8>) -> bool {
            input.is_none()
        }
    }

    #[test]
    fn answers_with_times_are_in_the_order_of_the_times() {
        let seen =
            |called, returned, input, held, time| Operation { called, returned: Some((returned, (held, time))), input };
        let is_fine = |history: &[_]| check::<Expiring>(history).is_ok();
        let set = seen(0, 9, Some(1), 0, 5);
        assert!(is_fine(&[set.clone(), seen(0, 9, None, 1, 7), seen(0, 9, None, 0, 3)]), "all overlap");
        assert!(is_fine(&[set.clone(), seen(10, 11, None, 1, 14), seen(12, 13, None, 0, 30)]), "it expires");
        assert!(!is_fine(&[set.clone(), seen(10, 11, None, 0, 14)]), "too early");
        assert!(!is_fine(&[set.clone(), seen(10, 11, None, 0, 30), seen(12, 13, None, 1, 14)]), "time goes back");
        let lost = Operation { called: 0, returned: None, input: Some(2) };
        assert!(is_fine(&[set, lost, seen(10, 11, None, 2, 8)]), "the second was set at an unknown time");
    }

    #[test]
    fn a_contradiction_has_the_longest_valid_order() {
        let history = [
            seen(4, 5, Input::Get, 0),
            seen(0, 1, Input::Set(1), 0),
            seen(2, 3, Input::Get, 1),
            seen(4, 6, Input::Get, 2),
        ];
        let contradiction = check::<Register>(&history).unwrap_err();
        assert_eq!(contradiction.explained, [1, 2]);
        assert_eq!(contradiction.unexplained, [3, 0]);
    }

    /// Many operations overlap, and many have no known outcome. The search must not go through all
    /// orders.
    #[test]
    fn a_long_history_is_checked_quickly() {
        let mut history = Vec::new();
        for round in 0..200 {
            let now = round * 10;
            history.push(seen(now, now + 9, Input::Set(round as u8), (round as u8).wrapping_sub(1).min(198)));
            history.extend((0..4).map(|more| seen(now + 1 + more, now + 12, Input::Get, round as u8)));
        }
        history[0] = seen(0, 9, Input::Set(0), 0);
        history.extend((0..10).map(|more| lost(more * 200, Input::Set(250))));
        assert!(is_fine(&history));
        history.push(seen(1990, 1991, Input::Get, 3));
        assert!(!is_fine(&history));
    }

    /// Tries all orders, and all choices of unknown operations that took effect.
    fn brute_force(history: &[Seen], done: &mut Vec<usize>, state: u8) -> bool {
        let is_left = |at: &usize| !done.contains(at);
        let left: Vec<usize> = (0..history.len()).filter(is_left).collect();
        if left.iter().all(|at| history[*at].returned.is_none()) {
            return true;
        }
        left.iter().any(|&next| {
            let is_after = |other: &usize| {
                history[*other].returned.as_ref().is_some_and(|(returned, _)| *returned < history[next].called)
            };
            let (state, output) = Register::apply(&state, &history[next].input);
            let is_seen = history[next].returned.as_ref().is_none_or(|(_, seen)| *seen == output);
            if left.iter().any(is_after) || !is_seen {
                return false;
            }
            done.push(next);
            let is_fine = brute_force(history, done, state);
            done.pop();
            is_fine
        })
    }

    fn operation() -> impl Strategy<Value = Seen> {
        let input = prop_oneof![
            2 => Just(Input::Get),
            2 => (1u8..3).prop_map(Input::Set),
            1 => (0u8..3, 1u8..3).prop_map(|(old, new)| Input::Swap(old, new)),
        ];
        (0u64..12, proptest::option::weighted(0.8, (0u64..6, 0u8..3)), input).prop_map(|(called, returned, input)| {
            Operation { called, returned: returned.map(|(after, output)| (called + after, output)), input }
        })
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(4000))]
        #[test]
        fn agrees_with_brute_force(history in proptest::collection::vec(operation(), 0..7)) {
            prop_assert_eq!(is_fine(&history), brute_force(&history, &mut Vec::new(), 0));
        }
    }

    /// The comparison above is worth something only if the random histories are of both kinds.
    #[test]
    fn random_histories_are_good_and_bad() {
        let mut runner = proptest::test_runner::TestRunner::deterministic();
        let strategy = proptest::collection::vec(operation(), 3..7);
        let good = (0..500).filter(|_| {
            let tree = strategy.new_tree(&mut runner).expect("a history");
            is_fine(&proptest::strategy::ValueTree::current(&tree))
        });
        let good = good.count();
        assert!((50..450).contains(&good), "{good} of 500 are good");
    }
}
