//! Limits the bytes of one step: a read, a message, a sync.

/// The first of `items`: as many as have at most `bytes_max` bytes together, but at least one.
///
/// `bytes_of` gives the bytes of an item. Implementations of a log use this for reads with a limit.
pub fn take_within<T>(
    items: impl IntoIterator<Item = T>,
    bytes_max: usize,
    bytes_of: impl Fn(&T) -> usize,
) -> impl Iterator<Item = T> {
    let mut bytes = 0_usize;
    let mut is_first = true;
    items.into_iter().take_while(move |item| {
        bytes = bytes.saturating_add(bytes_of(item));
        std::mem::take(&mut is_first) || bytes <= bytes_max
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(items: &[usize], bytes_max: usize, expected: usize) {
        let taken: Vec<usize> = take_within(items.iter().copied(), bytes_max, |bytes| *bytes).collect();
        assert_eq!(taken, items[..expected], "{items:?} within {bytes_max}");
    }

    #[test]
    fn takes_as_many_items_as_fit() {
        check(&[3, 3, 3], 9, 3);
        check(&[3, 3, 3], 8, 2);
        check(&[3, 3, 3], 6, 2);
        check(&[3, 3, 3], 5, 1);
    }

    #[test]
    fn takes_one_item_that_is_too_large_and_no_second() {
        check(&[10, 1], 5, 1);
        check(&[10, 0], 5, 1);
        check(&[1, 10, 1], 5, 1);
        check(&[0, 10], 5, 1);
        check(&[1, 1], 0, 1);
    }

    #[test]
    fn takes_nothing_from_nothing_and_does_not_overflow() {
        check(&[], 5, 0);
        check(&[usize::MAX, usize::MAX], usize::MAX - 1, 1);
        check(&[1, usize::MAX], usize::MAX, 2);
    }
}
