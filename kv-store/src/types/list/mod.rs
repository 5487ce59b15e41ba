//! Lists, and how they are read.

mod description;
pub(crate) mod op;

use std::ops::Range;

use crate::base::kind::{Kind, WrongType};
use crate::base::ranks::End;
use crate::storage::elements::Elements;
use crate::storage::value::StoredValueRef;

/// The elements of a list, borrowed from a store or a view.
///
/// ```
/// use kv_store::values::End;
/// use kv_store::values::list::{ListOp, ListRef};
/// use kv_store::{Index, Outcome, Store};
///
/// let mut store = Store::new([7; 32]);
/// store.set_level(Store::LEVEL_MAX);
/// let push = ListOp::Push { end: End::Back, values: vec![b"first", b"second"], if_present: false };
/// store.apply(Index::new(1), 0, &push.on(b"jobs").encode()?);
///
/// let pop = ListOp::Pop { end: End::Front, count: 1, others: vec![] };
/// let popped = Outcome::Popped { key: 0, elements: vec!["first".into()], scores: vec![] };
/// assert_eq!(store.apply(Index::new(2), 0, &pop.on(b"jobs").encode()?), popped);
/// assert_eq!(ListRef::of(store.get(b"jobs"))?.get(-1), Some(&b"second"[..]));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Copy, Debug)]
pub struct ListRef<'a>(pub(super) Elements<'a>);

impl<'a> ListRef<'a> {
    /// The list of a pair. An absent key is an empty list.
    ///
    /// # Errors
    ///
    /// The pair has another type.
    pub fn of(stored: Option<StoredValueRef<'a>>) -> Result<ListRef<'a>, WrongType> {
        Elements::of(stored, Kind::List).map(ListRef)
    }

    /// The number of elements.
    pub fn len(self) -> u64 {
        self.0.len()
    }

    /// Whether the key is absent.
    pub fn is_empty(self) -> bool {
        self.len() == 0
    }

    /// The element at an index, in O(log n). A negative one counts from the back.
    pub fn get(self, index: i64) -> Option<&'a [u8]> {
        self.0.nth(self.rank(index)?).map(|(_, value)| value)
    }

    /// The elements of these ranks. [`ranks_between`](crate::values::ranks_between) makes them from
    /// indexes.
    pub fn range(self, ranks: Range<u64>) -> impl DoubleEndedIterator<Item = &'a [u8]> + ExactSizeIterator {
        self.0.range(ranks).map(|(_, value)| value)
    }

    /// All elements with their ranks, beginning at an end.
    pub fn ranked_from(self, end: End) -> impl Iterator<Item = (u64, &'a [u8])> {
        let mut ranked = self.range(0..u64::MAX).enumerate().map(|(rank, value)| (rank as u64, value));
        std::iter::from_fn(move || if end == End::Front { ranked.next() } else { ranked.next_back() })
    }

    fn rank(self, index: i64) -> Option<u64> {
        let rank = if index < 0 { self.len().checked_add_signed(index) } else { Some(index.unsigned_abs()) };
        rank.filter(|rank| *rank < self.len())
    }
}
